"""At one learning rate, a strategy that makes more updates from the same samples moves further."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from statistics import fmean
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from psgdsim.base.errors import PsgdsimError
from psgdsim.report.compare.groups import SIZE, Group
from psgdsim.report.compare.ranking import RATE, Ranking, some_settings
from psgdsim.scenario.parts.families import FAMILIES
from psgdsim.scenario.spec import read_spec
from psgdsim.scenario.stored import scenario_data

if TYPE_CHECKING:
    from psgdsim.strategies.capabilities import Steps

_ALIKE: Final = 1.5
"""Factors up to this one, such as those of a few backup workers, are finer than a grid of learning rates."""


class _Setting(NamedTuple):
    """A row of a ranking; `rate` and `num_updates` are None where they are unknown."""

    name: str
    scenario: Mapping[str, Any]
    rate: float | None
    num_updates: float | None

    @classmethod
    def of(cls, group: Group) -> _Setting:
        scenario = scenario_data(group.runs[0].folder)
        known = [num for run in group.runs if (num := updates_per_step(run.summary, scenario))]
        num_updates = fmean(known) if known else None
        return cls(group.name, scenario, (scenario.get("optimizer") or {}).get("learning_rate"), num_updates)

    @property
    def method(self) -> str:
        """The settings for which a learning rate is tuned."""
        return repr([self.scenario.get(key) for key in ("strategy", SIZE)])

    @property
    def conditions(self) -> str:
        """The settings that make a comparison of strategies look fair if they are equal."""
        strategy = self.scenario.get("strategy") or {}
        common = [self.scenario.get(key) for key in ("optimizer", SIZE, "batch_size", "global_batch_size")]
        return repr([*common, strategy.get("full_batch", False), strategy.get("server_optimizer")])


def updates_per_step(summary: Mapping[str, Any], scenario: Mapping[str, Any]) -> float | None:
    """Return a run's `Steps.num_full_updates`. A summary lacks the number if it is 1, and in earlier releases."""
    if "updates_per_step" in summary:
        stored: float | None = summary["updates_per_step"]
        return stored
    histogram = (summary.get("staleness") or {}).get("histogram", {})
    staleness = {float(tau): count for tau, count in histogram.items()}
    # Inner parts, such as codecs, do not change the number, and may need a plugin.
    spec = {key: value for key, value in (scenario.get("strategy") or {}).items() if not isinstance(value, Mapping)}
    part = FAMILIES["strategies"].get(spec.get("kind", ""))
    if part is not None and part.is_built_in:
        with suppress(PsgdsimError, ValueError):
            steps: Steps = read_spec(FAMILIES["strategies"], spec).build().steps
            return steps.num_full_updates(scenario[SIZE], staleness)
    return 1.0


def step_size_warnings(ranking: Ranking, parts: Sequence[Sequence[Group]]) -> Iterator[str]:
    """Yield a warning if a part of a ranking has strategies that move by different amounts at one learning rate."""
    if ranking.metric is None or ranking.reading.plan is not None:  # a plan tunes each method
        return
    settings = {group.runs[0].folder: _Setting.of(group) for group in ranking.ranked}
    rates = defaultdict[str, set[float | None]](set)
    for setting in settings.values():
        rates[setting.method].add(setting.rate)
    advice = [
        f"{setting.rate / factor:.3g} for {setting.name} ({factor:.3g} times as many)"
        for part in parts
        for setting, factor in _factors([settings[group.runs[0].folder] for group in part])
        if factor > _ALIKE and setting.rate and len(rates[setting.method]) == 1
    ]
    if advice:
        yield (
            "at one learning rate, strategies with more updates per sample move further; "
            f"tune {RATE} for each, or set it to {some_settings(advice)}"
        )


def _factors(settings: Sequence[_Setting]) -> list[tuple[_Setting, float]]:
    """Return each setting with its number of updates, relative to the fewest under the same conditions."""
    known = [(setting, setting.num_updates) for setting in settings if setting.num_updates]
    descending = sorted(known, key=lambda pair: -pair[1])
    fewest = {setting.conditions: num for setting, num in descending}
    return [(setting, num / fewest[setting.conditions]) for setting, num in descending]
