"""Strategies that share a learning rate but make different numbers of updates, and so have no winner."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from statistics import fmean
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from psgdsim.base.errors import PsgdsimError
from psgdsim.report.compare.groups import WORLD_SIZE, SeedGroup
from psgdsim.report.compare.ranking import LEARNING_RATE_KEY, GroupRanking, format_setting_names
from psgdsim.scenario.parts.families import FAMILIES
from psgdsim.scenario.spec import read_spec
from psgdsim.scenario.stored import scenario_data

if TYPE_CHECKING:
    from psgdsim.strategies.capabilities import Steps

_NEGLIGIBLE_FACTOR: Final = 1.5
"""Factors up to this value, as caused by a few backup workers, are finer than a learning rate grid."""


class _StepSizeSetting(NamedTuple):
    """A row of a ranking; `rate` is None if the scenario has no learning rate."""

    name: str
    scenario: Mapping[str, Any]
    rate: float | None
    num_updates: float

    @classmethod
    def from_group(cls, group: SeedGroup) -> _StepSizeSetting | None:
        """Return the setting of a group, or None if the number of updates per step is unknown."""
        scenario = scenario_data(group.runs[0].folder)
        known = [num for run in group.runs if (num := updates_per_step(run.summary, scenario))]
        rate = (scenario.get("optimizer") or {}).get("learning_rate")
        return cls(group.name, scenario, rate, fmean(known)) if known else None

    @property
    def method(self) -> str:
        """The settings for which a learning rate is tuned."""
        return repr([self.scenario.get(key) for key in ("strategy", WORLD_SIZE)])

    @property
    def conditions(self) -> str:
        """The settings that, when equal, make a comparison of strategies look fair."""
        strategy = self.scenario.get("strategy") or {}
        common = [self.scenario.get(key) for key in ("optimizer", WORLD_SIZE, "batch_size", "global_batch_size")]
        return repr([*common, strategy.get("full_batch", False), self.server_optimizer])

    @property
    def server_optimizer(self) -> Mapping[str, Any] | None:
        """The server's optimizer, or None if the server just adds the mean update."""
        optimizer = (self.scenario.get("strategy") or {}).get("server_optimizer") or {}
        used = {key: value for key, value in optimizer.items() if value}
        return None if used in ({}, {"kind": "sgd", "learning_rate": 1}) else used

    @property
    def is_plain_sgd(self) -> bool:
        """Whether all optimizers are plain SGD; only then does scaling the learning rate equalise runs."""
        optimizers = self.scenario["optimizer"], self.server_optimizer
        return all(optimizer["kind"] == "sgd" for optimizer in optimizers if optimizer)


def updates_per_step(summary: Mapping[str, Any], scenario: Mapping[str, Any]) -> float | None:
    """Return a run's `Steps.num_full_updates`. A summary lacks the number if it is 1."""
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
            return steps.num_full_updates(scenario[WORLD_SIZE], summary.get("steps", 0), staleness)
    return 1.0


class StepSizes:
    """The step sizes of the settings in a ranking."""

    def __init__(self, ranking: GroupRanking, tuned: Collection[str]) -> None:
        is_tuned = LEARNING_RATE_KEY in tuned or ranking.reading.plan is not None  # a plan tunes each method
        groups = [] if ranking.metric is None or is_tuned else ranking.ranked
        self._settings = {
            group.runs[0].folder: setting for group in groups if (setting := _StepSizeSetting.from_group(group))
        }
        self._rates = defaultdict[str, set[float | None]](set)
        for setting in self._settings.values():
            self._rates[setting.method].add(setting.rate)

    def is_untuned(self, group: SeedGroup, best: SeedGroup) -> bool:
        """Whether the order of two settings may only show which of them the one learning rate suits."""
        pair = self._known([group, best])
        return len(pair) == 2 and any(self._has_one_rate(side) for side in pair) and _move_unequally(*pair)

    def warnings(self, parts: Sequence[Sequence[SeedGroup]]) -> Iterator[str]:
        """Yield a warning if a part of the ranking has strategies that move by different amounts at one rate."""
        advice = []
        for rows in map(self._known, parts):
            untuned = sorted(filter(self._has_one_rate, rows), key=_distance_from_synchronous, reverse=True)
            advice += [text for setting in untuned if (text := _update_ratio_text(setting, rows))]
        if advice:
            yield (
                "at one learning rate, strategies with more updates per sample move further, so they are not ranked; "
                f"tune {LEARNING_RATE_KEY} for {format_setting_names(advice)}"
            )

    def _known(self, groups: Sequence[SeedGroup]) -> list[_StepSizeSetting]:
        return [setting for group in groups if (setting := self._settings.get(group.runs[0].folder))]

    def _has_one_rate(self, setting: _StepSizeSetting) -> bool:
        return len(self._rates[setting.method]) == 1


def _move_unequally(setting: _StepSizeSetting, other: _StepSizeSetting) -> bool:
    factor = setting.num_updates / other.num_updates
    is_comparable = bool(setting.rate) and setting.conditions == other.conditions
    return is_comparable and max(factor, 1 / factor) > _NEGLIGIBLE_FACTOR


def _distance_from_synchronous(setting: _StepSizeSetting) -> float:
    return abs(math.log(setting.num_updates))


def _update_ratio_text(setting: _StepSizeSetting, rows: Sequence[_StepSizeSetting]) -> str | None:
    """Describe how a setting differs from the comparable row closest to synchronous SGD; None if negligibly."""
    comparable = [row for row in rows if row.conditions == setting.conditions]
    reference = min(comparable, key=_distance_from_synchronous)
    if not (setting.rate and _move_unequally(setting, reference)):
        return None
    factor = setting.num_updates / reference.num_updates
    even_rate = f", so try {setting.rate / factor:.3g}" if setting.is_plain_sgd else ""
    return f"{setting.name} ({factor:.3g} times as many as {reference.name}{even_rate})"
