"""The fields of an entry in the catalogue of methods."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final, Literal, NamedTuple

from psgdsim.base.parts.aliases import PartPreset

Keys = Mapping[str, Any]
"""The keys of a part, as written in a scenario."""

ALL_REDUCE: Final = {"kind": "all_reduce"}
IDENTITY: Final = {"kind": "identity"}


class MethodColour(NamedTuple):
    """A method's fixed colour in plots.

    Attributes:
        place: the index in the palette.
        spellings: a regular expression for the method in a label, in lower case and with spaces between words.
        priority: the highest wins if a label names several methods. Strategies beat codecs, which beat all-reduce.
    """

    place: int
    spellings: str
    priority: int


class PlanCandidate(NamedTuple):
    """A variant of a method on a plan's shortlist; `more` holds changes other than strategy and codec."""

    method: str
    strategy: Keys = ALL_REDUCE
    codec: Keys = IDENTITY
    detail: str = ""
    is_reserve: bool = False
    more: Mapping[str, Any] = {}

    def varied(self, detail: str, keys: Keys, *, is_reserve: bool = False) -> PlanCandidate:
        """Return the candidate with additional strategy keys."""
        return self._replace(strategy={**self.strategy, **keys}, detail=detail, is_reserve=is_reserve)


class PlanContext(NamedTuple):
    """The facts about a plan's scenario on which the variants of a method depend.

    Attributes:
        own_strategy: the parameters of the scenario's strategy.
        sign_optimizer: the optimizer for a method that steps by signs.
        is_large_model: whether a small model learns on the clock of a large model (`timed_as`).
    """

    world_size: int
    own_strategy: Keys
    sign_optimizer: Keys
    is_large_model: bool


VariantRule = Callable[[PlanCandidate, PlanContext], Iterable[PlanCandidate]]


class PlanSettings(NamedTuple):
    """How `plan` tries a method.

    Attributes:
        variants: makes the method's candidates; by default there is one.
        name: replaces the method's title.
        is_federated: whether the method is tried for federated scenarios, instead of all others.
    """

    variants: VariantRule = lambda candidate, _context: [candidate]
    name: str = ""
    is_federated: bool = False


Placement = Literal["buckets", "one bucket", "shards", "islands", "islands without sum"]
"""How a model lies on the GPUs: whole on each (`buckets`, `one bucket`), sharded over all, or sharded in islands."""


class EstimateSettings(NamedTuple):
    """How `estimate` sets a method up.

    Attributes:
        name: replaces the method's title.
        codec: replaces the method's codec.
        period: the default number of local steps per round; 0 for a method without rounds.
        period_keys: returns the strategy's keys that depend on the period.
        is_exact: whether the method gives the same result as one large GPU, and so can be the baseline.
    """

    placement: Placement
    name: str = ""
    codec: Keys | None = None
    period: int = 0
    period_keys: Callable[[int], Keys] = lambda _period: {}
    is_exact: bool = False


class MethodEntry(NamedTuple):
    """A method of distributed training: a strategy, a codec, or a pair with certain settings.

    Attributes:
        title: the name in papers.
        kind: the strategy or codec that plots label with the title.
        presets: the names for the method in a scenario; a key has several names, between spaces.
        has_title_in_summary: whether a run that matches a preset is named by the title.
        summary_keys: the settings that a run's summary names, in any part that has them.
        library: names the library that ships the strategy `kind`, given the strategy's parameters and the compression.
        strategy: the strategy that plans and estimates start from.
        codec: the codec that plans and estimates start from.
    """

    title: str
    kind: str = ""
    presets: Mapping[str, PartPreset] = {}
    has_title_in_summary: bool = False
    summary_keys: tuple[str, ...] = ()
    colour: MethodColour | None = None
    library: Callable[[Keys, str], str | None] | None = None
    strategy: Keys = ALL_REDUCE
    codec: Keys | None = None
    plan: PlanSettings | None = None
    estimate: EstimateSettings | None = None
