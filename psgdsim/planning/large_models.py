"""The rules of a plan whose small model learns on the clock of a large one (`timed_as`)."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Final, NamedTuple

from psgdsim.base.errors import ScenarioError
from psgdsim.planning.methods import Variant
from psgdsim.runs.results import RunResult
from psgdsim.scenario import Scenario
from psgdsim.scenario.codec_facts import has_rank
from psgdsim.scenario.script import refuse_script
from psgdsim.scenario.sweep import Setting

MIN_ROUNDS: Final = 100
"""A band comes from runs of at least this many rounds, and of twice as many, because a large run has hundreds."""

PERIODS: Final = (30, 100)
"""The periods of large runs: Charles et al., arXiv 2503.09799, and Douillard et al., arXiv 2501.18512."""

MAX_PERIOD: Final = 128
"""A longer period gets no band, because its runs would take too long."""

_SCALE_RANK: Final = "timed_as.scale_rank"


class Limits(NamedTuple):
    """The limits that a scenario's model puts on the shortlist.

    Attributes:
        periods: those of all local methods, of which the first is tried first; empty for each method's own.
        gains_from_float16: whether that type can make messages smaller.
        chunk: the side of the squares into which DeMo cuts a matrix.
    """

    periods: tuple[int, ...] = ()
    gains_from_float16: bool = True
    chunk: int = 64


def limits_of(base: Scenario) -> Limits:
    """Return the limits of a scenario's shortlist."""
    if base.timed_as is None:
        return Limits()
    # A small model's matrices must fill a chunk, like the large one's.
    return Limits(periods=PERIODS, gains_from_float16=base.timed_as.dtype == "float32", chunk=32)


def check_learns(base: Scenario) -> None:
    """Raise `ScenarioError` if the large model stands in the place of the one that is trained."""
    refuse_script(base)
    if not base.model.build().has_values:
        raise ScenarioError(
            f"model: expected one that learns, with timed_as for the large one; got {base.model.kind!r}"
        )


def compressed_alike(variant: Variant, base: Scenario, read: Callable[[Setting], Scenario | None]) -> Variant:
    """Let the rank of a variant's codec grow with the large model's width, unless the user has decided.

    `read` returns the scenario with some changes, or None if that is not valid.
    """
    if base.timed_as is None:
        return variant
    own = read(variant.setting)
    if own is None or own.timed_as is None or not has_rank(own.codec):
        return variant
    if "scale_rank" in own.timed_as.model_fields_set:
        return variant
    return replace(variant, setting={**variant.setting, _SCALE_RANK: "true"})


def scales_rank(setting: Mapping[str, str]) -> bool:
    """Whether a candidate's changes to the scenario let its rank grow with the width."""
    return _SCALE_RANK in setting


def compression_of(run: RunResult | None) -> tuple[float, ...]:
    """Return how many times a run's codec compresses the small model and the large one; empty unless it has both."""
    if run is None:
        return ()
    large = run.summary.get("timed_as") or {}
    return tuple(large.get("compression", {}).values())
