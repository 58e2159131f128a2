"""Rank settings by one measure at the best value of a tuned key, and test if the seeds support the order."""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any, Final

from psgdsim.base.errors import PsgdsimError, format_list, format_value, name_hint
from psgdsim.base.grouping import group_pairs
from psgdsim.base.parts.aliases import aliased_key
from psgdsim.report.compare.budgets import ComparisonBudget, own_budget, score_within
from psgdsim.report.compare.differences import SEED
from psgdsim.report.compare.groups import STATUS, LabelledRun, LoadedRuns, SeedGroup, group_runs, without_keys
from psgdsim.report.compare.statistics import (
    MEASURES,
    cost_to_target,
    is_significant,
    mean_interval,
    paired_p_value,
    tied_p_value,
    welch_p_value,
)
from psgdsim.report.compare.steps import STEADY_RATE, STEP_MEASURES, is_untrained, ranking_measure
from psgdsim.report.metrics import Quantity, best_value, is_evaluated, is_minimised, metric_value
from psgdsim.report.units import parse_magnitude
from psgdsim.runs.results import StoredRun
from psgdsim.runs.results.provenance import has_fallen_behind
from psgdsim.scenario.reading.keys import schema_at_path
from psgdsim.scenario.reading.spelling import standard_key
from psgdsim.scenario.stored import scenario_data

Measure = Callable[[StoredRun], float]

LEARNING_RATE_KEY: Final = "optimizer.learning_rate"

_MAX_NAMES: Final = 4
_CLEAR_GAP: Final = 2
"""A setting is behind if each of its runs costs this multiple of every run of the best: a t-test of two seeds
misses even a factor of 90, because the spread grows with the cost."""

_TIME: Final = MEASURES["time [s]"]
_SENT: Final = MEASURES["sent [MB]"]


def key_as_swept(name: str, runs: Sequence[LabelledRun]) -> str:
    """Return a key as the runs' settings spell it; the standard spelling if they do not have it."""
    swept = {key: run.result for run in runs for key in run.settings}
    if name in swept:
        return name
    same = (key for key, run in swept.items() if _key_in_run(key, run) == _key_in_run(name, run))
    return next(same, standard_key(name))


def _key_in_run(key: str, run: StoredRun) -> str:
    """Return the standard spelling of a key, whose last word depends on the run's parts."""
    *section, last = standard_key(key).split(".")
    meaning = schema_at_path(tuple(section), scenario_data(run.folder)).meaning_of(last) if section else None
    return ".".join([*section, aliased_key(meaning) or last])


def varying_keys(runs: Sequence[LabelledRun], option: str, text: str | None) -> tuple[str, ...]:
    """Return the comma-separated keys of an option; raise `PsgdsimError` unless the runs differ in each."""
    if not isinstance(text, str | None):
        raise PsgdsimError(f"{option}: expected keys in one text, such as 'world_size,lr'; got {format_value(text)}")
    known = dict.fromkeys(key for run in runs for key in run.settings if key != SEED)
    keys = () if text is None else tuple(key_as_swept(name.strip(), runs) for name in text.split(","))
    for key in keys:
        if key not in known:
            raise PsgdsimError(f"{option}: the runs do not differ in {key!r}; {name_hint(key, known)}")
    return keys


@dataclass(frozen=True)
class GroupRanking:
    """The order of seed groups by one measure.

    Attributes:
        reading: the runs.
        metric: the metric that ranks the runs, by its last value within the budget; None for `fallback_measure`.
        target: rank by the time to this value of the metric instead.
        by_bytes: rank by the bytes until the target, not by the time.
    """

    reading: LoadedRuns
    metric: str | None
    target: float | None = None
    by_bytes: bool = False

    @cached_property
    def fallback_measure(self) -> str:
        """The measure that ranks runs without a metric: a time, or throughput if the amount of work differs."""
        results = [run.result for run in self.reading.runs]
        if all(map(is_untrained, results)):
            return ranking_measure(results)
        summaries = [result.summary for result in results]
        is_timed = all(summary.get("ended_by") in ("max_time", "availability") for summary in summaries)
        return "rows/s" if is_timed or len(set(map(_steps_and_samples, summaries))) > 1 else "time [s]"

    @cached_property
    def metric_sign(self) -> int:
        """1 if smaller values of the metric are better, else -1."""
        if self.metric is None:
            return -1 if self.fallback_measure in ("rows/s", STEADY_RATE) else 1
        return 1 if is_minimised([run.result for run in self.reading.runs], self.metric) else -1

    @cached_property
    def _failure_counts(self) -> dict[frozenset[tuple[str, str]], int]:
        return {frozenset(group.settings.items()): len(group.runs) for group in group_runs(self.reading.unfinished)}

    @cached_property
    def ranked(self) -> list[SeedGroup]:
        """All settings, the best first."""
        return sorted(group_runs(self.reading.runs), key=self._sort_key)

    def measure(self, run: StoredRun) -> float:
        """Return the number that ranks a run; non-finite if the run missed the target or diverged."""
        if self.metric is None:
            return (MEASURES | STEP_MEASURES)[self.fallback_measure](run)
        if self.target is None:
            return self.last_value(run, self.metric)
        return self.sent(run) if self.by_bytes else self.seconds(run)

    def budget(self, run: StoredRun) -> ComparisonBudget | None:
        """Return the budget within which a run's last model ranks it; None if its final model or its time does."""
        if self.metric is None or self.target is not None or not is_evaluated([run], self.metric):
            return None
        return self.reading.budget or own_budget(run)

    def is_untimed(self, group: SeedGroup) -> bool:
        """Whether a setting is ranked by times that its emulation, which fell behind, has not found."""

        def depends_on_time(run: StoredRun) -> bool:
            budget = self.budget(run)
            if budget is not None:
                return budget.quantity == "time"
            return self.metric is None or (self.target is not None and not self.by_bytes)

        return any(has_fallen_behind(run.summary) and depends_on_time(run) for run in group.runs)

    def last_value(self, run: StoredRun, metric: str) -> float:
        """Return a metric of the model that ranks a run."""
        budget = self.budget(run)
        return metric_value(run, metric) if budget is None else score_within(run, metric, budget).value

    def seconds(self, run: StoredRun) -> float:
        """Return the time until the target [s]; infinite if the run missed the target."""
        return self._target_measure("time")(run)

    def sent(self, run: StoredRun) -> float:
        """Return the bytes until the target [MB]; a plan's runs stop there, so bytes in flight count too."""
        if (plan := self.reading.plan) and (plan.metric, plan.target) == (self.metric, self.target):
            return _SENT(run) if math.isfinite(self.seconds(run)) else math.inf
        return self._target_measure("bytes")(run)

    def _target_measure(self, quantity: Quantity) -> Measure:
        assert self.target is not None
        assert self.metric is not None
        return cost_to_target(self.target, quantity, self.metric)

    def num_unfinished(self, group: SeedGroup) -> int:
        """Return how many more runs of a setting failed or have not ended."""
        return self._failure_counts.get(frozenset(without_keys(group.settings, [STATUS]).items()), 0)

    def _signed_measure(self, run: StoredRun) -> float:
        return self.measure(run) * (self.metric_sign if self.target is None else 1)

    def _sort_key(self, group: SeedGroup) -> tuple[float, float, float]:
        """Rank by the fraction of runs with a value, then by mean cost or else best metric value, then by time."""
        time, cost = (mean_interval(list(map(measure, group.runs))) for measure in (_TIME, self._signed_measure))
        if cost.num:
            return -cost.num / (len(group.runs) + self.num_unfinished(group)), cost.mean, time.mean
        closest = mean_interval([self.metric_sign * best_value(run, self.metric) for run in group.runs if self.metric])
        return 0.0, closest.mean if closest.num else math.inf, time.mean

    def best_of(self, keys: Collection[str]) -> list[SeedGroup]:
        """Return each setting at its best values of `keys`, the best setting first."""
        firsts: dict[frozenset[tuple[str, str]], SeedGroup] = {}
        for group in self.ranked:
            firsts.setdefault(frozenset(without_keys(group.settings, keys).items()), group)
        return list(firsts.values())

    def edge_warnings(self, chosen: Sequence[SeedGroup], key: str) -> Iterator[str]:
        """Yield a warning for the settings whose value of a key is the smallest or the largest that was tried."""
        tried = [*self.ranked, *group_runs(self.reading.unfinished)]
        edges: dict[str, list[str]] = {"smallest": [], "largest": []}
        for group in chosen:
            rest = without_keys(group.settings, [key, STATUS])
            same = [other for other in tried if without_keys(other.settings, [key, STATUS]) == rest]
            if all(other in self.ranked and self._sort_key(other) == self._sort_key(group) for other in same):
                continue  # the key has no effect
            values = [parse_magnitude(other.settings.get(key, "")) for other in same]
            value, name = parse_magnitude(group.settings.get(key, "")), SeedGroup(rest, ()).name
            if (
                len({*values}) > 1
                and not any(map(math.isnan, values))
                and value
                and value in (min(values), max(values))
            ):
                text = f"{name} ({group.settings[key]})" if rest else group.settings[key]
                edges["smallest" if value == min(values) else "largest"].append(text)
        for edge, names in edges.items():
            if names:
                yield f"the best {key} is the {edge} one tried, so extend the grid: {format_setting_names(names)}"

    def p_value(self, group: SeedGroup, best: SeedGroup) -> float:
        """Return the p-value of the difference between two settings; NaN if a run has no value."""
        return self._group_p_value(group, best, self.measure)

    def is_behind(self, group: SeedGroup, best: SeedGroup) -> bool:
        """Whether the seeds show that a setting is worse than the best one, by `p_value` or by a wide gap."""
        has_value, best_has_value = ([math.isfinite(self.measure(run)) for run in side.runs] for side in (group, best))
        if min(len(has_value), len(best_has_value)) < 2 or not all(best_has_value):
            return False
        cost = self._cost_lower_bound
        costs, best_costs = (list(map(cost, side.runs)) for side in (group, best))
        if not any(has_value) or min(costs) > _CLEAR_GAP * max(best_costs) > 0:
            return True
        is_worse = mean_interval(costs).mean > mean_interval(best_costs).mean
        return is_worse and is_significant(self._group_p_value(group, best, cost))

    def _group_p_value(self, group: SeedGroup, other: SeedGroup, measure: Measure) -> float:
        """Pair the runs by seed, which decides initial parameters and data order, if both have the same seeds."""
        first, second = (sorted(side.runs, key=lambda run: int(run.summary.get(SEED, 0))) for side in (group, other))
        seeds = [run.summary.get(SEED) for run in first]
        is_paired = seeds == [run.summary.get(SEED) for run in second] and len({*seeds}) == len(seeds)
        values, others = list(map(measure, first)), list(map(measure, second))
        is_accuracy = self.target is None and "accuracy" in (self.metric or "")
        if is_accuracy and (tied := tied_p_value(values, others, is_paired=is_paired)) is not None:
            return tied
        return (paired_p_value if is_paired else welch_p_value)(values, others)

    def _cost_lower_bound(self, run: StoredRun) -> float:
        """Return a run's cost; if the run missed the target, the total time or bytes as a lower bound."""
        cost = self._signed_measure(run)
        if self.target is None or math.isfinite(cost):
            return cost
        return _SENT(run) if self.by_bytes else _TIME(run)


def _steps_and_samples(summary: Mapping[str, Any]) -> tuple[int | None, int | None]:
    """Return a run's step and sample counts; a step that was repeated after a loss counts once."""
    return summary.get("steps"), summary.get("committed_samples", summary.get("samples"))


def split_groups(seed_groups: Sequence[SeedGroup], keys: Sequence[str]) -> dict[str, list[SeedGroup]]:
    """Split groups by their values of `keys`, under labels like `bandwidth=1 Gbit/s`; numbers ascend."""

    def values(group: SeedGroup) -> Mapping[str, str]:
        return {key: group.settings.get(key, "") for key in keys}

    def order(group: SeedGroup) -> list[tuple[float, str]]:
        return [
            (math.inf if math.isnan(size := parse_magnitude(text)) else size, text) for text in values(group).values()
        ]

    ordered = sorted(seed_groups, key=order)
    return group_pairs((SeedGroup(values(group), ()).name if keys else "", group) for group in ordered)


def format_setting_names(names: Sequence[str]) -> str:
    """Return the first few names of settings, which may contain commas, and the number of the others."""
    return format_list(names, _MAX_NAMES, "; ")
