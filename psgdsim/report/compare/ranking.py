"""Rank settings by one measure: each at its best value of a tuned key, and whether the seeds support the order."""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any, Final

from psgdsim.base.errors import PsgdsimError, listed, nearest
from psgdsim.report.compare.differences import SEED
from psgdsim.report.compare.groups import STATUS, Group, Reading, Run, groups, without
from psgdsim.report.compare.statistics import MEASURES, chance, interval, is_significant, paired_chance, until
from psgdsim.report.compare.steps import STEADY_RATE, STEP_MEASURES, is_untrained, ranking_measure
from psgdsim.report.metrics import Quantity, best_value, is_minimised, value_of
from psgdsim.report.units import magnitude
from psgdsim.runs.results import StoredRun
from psgdsim.scenario.reading.spelling import standard_key

Measure = Callable[[StoredRun], float]

RATE: Final = "optimizer.learning_rate"

_MAX_NAMES: Final = 4
_TIME: Final = MEASURES["time [s]"]
_SENT: Final = MEASURES["sent [MB]"]


def key_as_swept(name: str, runs: Sequence[Run]) -> str:
    """Return `name` if the runs' settings use that spelling, else the standard spelling of the key."""
    return name if any(name in run.settings for run in runs) else standard_key(name)


def varying_keys(runs: Sequence[Run], option: str, given: str | None) -> tuple[str, ...]:
    """Return the comma-separated keys of an option; raise `PsgdsimError` unless the runs differ in each."""
    known = dict.fromkeys(key for run in runs for key in run.settings if key != SEED)
    keys = () if given is None else tuple(key_as_swept(name.strip(), runs) for name in given.split(","))
    for key in keys:
        if key not in known:
            raise PsgdsimError(f"{option}: the runs do not differ in {key!r}; {nearest(key, known)}")
    return keys


@dataclass(frozen=True)
class Ranking:
    """The order of seed groups by one measure.

    Attributes:
        reading: the runs.
        metric: the metric whose final value ranks them; None for `without_metric`.
        target: rank by the time to this value of the metric instead.
        by_bytes: rank by the bytes until the target, not by the time.
    """

    reading: Reading
    metric: str | None
    target: float | None = None
    by_bytes: bool = False

    @cached_property
    def without_metric(self) -> str:
        """The measure that ranks runs without a metric: a time, or their throughput if their work differs."""
        results = [run.result for run in self.reading.runs]
        if all(map(is_untrained, results)):
            return ranking_measure(results)
        summaries = [each.summary for each in results]
        is_timed = all(summary.get("ended_by") == "max_time" for summary in summaries)
        return "rows/s" if is_timed or len(set(map(_work, summaries))) > 1 else "time [s]"

    @cached_property
    def _sign(self) -> int:
        """1 if smaller values of the metric are better, else -1."""
        if self.metric is None:
            return -1 if self.without_metric in ("rows/s", STEADY_RATE) else 1
        return 1 if is_minimised([run.result for run in self.reading.runs], self.metric) else -1

    @cached_property
    def _failures(self) -> dict[frozenset[tuple[str, str]], int]:
        return {frozenset(group.settings.items()): len(group.runs) for group in groups(self.reading.unfinished)}

    @cached_property
    def ranked(self) -> list[Group]:
        """All settings, the best first."""
        return sorted(groups(self.reading.runs), key=self._merit)

    def measure(self, run: StoredRun) -> float:
        """Return the number that ranks a run; it is not finite if the run missed the target or diverged."""
        if self.metric is None:
            return (MEASURES | STEP_MEASURES)[self.without_metric](run)
        if self.target is None:
            return value_of(run, self.metric)
        return self.sent(run) if self.by_bytes else self.seconds(run)

    def seconds(self, run: StoredRun) -> float:
        """Return the time until the target [s]; infinite if the run missed it."""
        return self._until("time")(run)

    def sent(self, run: StoredRun) -> float:
        """Return the bytes until the target [MB]; a plan's runs stop there, so bytes in flight count too."""
        if (plan := self.reading.plan) and (plan.metric, plan.target) == (self.metric, self.target):
            return _SENT(run) if math.isfinite(self.seconds(run)) else math.inf
        return self._until("bytes")(run)

    def _until(self, quantity: Quantity) -> Measure:
        assert self.target is not None
        assert self.metric is not None
        return until(self.target, quantity, self.metric)

    def num_unfinished(self, group: Group) -> int:
        """Return how many more runs of a setting failed or have not ended."""
        return self._failures.get(frozenset(without(group.settings, [STATUS]).items()), 0)

    def _cost(self, run: StoredRun) -> float:
        return self.measure(run) * (self._sign if self.target is None else 1)

    def _merit(self, group: Group) -> tuple[float, float, float]:
        """Rank by the fraction of runs that have a value, then by their mean or how close they came, then by time."""
        time, found = (interval(list(map(measure, group.runs))) for measure in (_TIME, self._cost))
        if found.num:
            return -found.num / (len(group.runs) + self.num_unfinished(group)), found.mean, time.mean
        closest = interval([self._sign * best_value(run, self.metric) for run in group.runs if self.metric])
        return 0.0, closest.mean if closest.num else math.inf, time.mean

    def best_of(self, keys: Collection[str]) -> list[Group]:
        """Return each setting at its best values of `keys`, the best setting first."""
        firsts: dict[frozenset[tuple[str, str]], Group] = {}
        for group in self.ranked:
            firsts.setdefault(frozenset(without(group.settings, keys).items()), group)
        return list(firsts.values())

    def edge_warnings(self, chosen: Sequence[Group], key: str) -> Iterator[str]:
        """Yield a warning for the settings whose value of a key is the smallest or the largest that was tried."""
        tried = [*self.ranked, *groups(self.reading.unfinished)]
        edges: dict[str, list[str]] = {"smallest": [], "largest": []}
        for group in chosen:
            rest = without(group.settings, [key, STATUS])
            same = [other for other in tried if without(other.settings, [key, STATUS]) == rest]
            if all(other in self.ranked and self._merit(other) == self._merit(group) for other in same):
                continue  # the key has no effect
            values = [magnitude(other.settings.get(key, "")) for other in same]
            own, name = magnitude(group.settings.get(key, "")), Group(rest, ()).name
            if len({*values}) > 1 and not any(map(math.isnan, values)) and own and own in (min(values), max(values)):
                text = f"{name} ({group.settings[key]})" if rest else group.settings[key]
                edges["smallest" if own == min(values) else "largest"].append(text)
        for edge, names in edges.items():
            if names:
                yield f"the best {key} is the {edge} one tried, so extend the grid: {some_settings(names)}"

    def chance(self, group: Group, best: Group) -> float:
        """Return the p-value of the difference between two settings; NaN if a run has no value."""
        return _chance(group, best, self.measure)

    def is_behind(self, group: Group, best: Group) -> bool:
        """Whether the seeds show that a setting is worse than the best one; by `chance`, wherever that is defined."""
        own, others = ([math.isfinite(self.measure(run)) for run in each.runs] for each in (group, best))
        if min(len(own), len(others)) < 2 or not all(others):
            return False
        cost = self._least_cost
        is_worse = interval(list(map(cost, group.runs))).mean > interval(list(map(cost, best.runs))).mean
        return not any(own) or (is_worse and is_significant(_chance(group, best, cost)))

    def _least_cost(self, run: StoredRun) -> float:
        """Return a run's cost; if the run missed the target, its total time or bytes as a lower bound."""
        cost = self._cost(run)
        if self.target is None or math.isfinite(cost):
            return cost
        return _SENT(run) if self.by_bytes else _TIME(run)


def _work(summary: Mapping[str, Any]) -> tuple[int | None, int | None]:
    """Return a run's steps and their samples; a step that was repeated after a loss counts once."""
    return summary.get("steps"), summary.get("committed_samples", summary.get("samples"))


def _chance(group: Group, other: Group, measure: Measure) -> float:
    """Pair the runs by seed, which decides initial parameters and data order, if both settings have the same seeds."""
    first, second = (sorted(each.runs, key=lambda run: int(run.summary.get(SEED, 0))) for each in (group, other))
    seeds = [run.summary.get(SEED) for run in first]
    is_paired = seeds == [run.summary.get(SEED) for run in second] and len({*seeds}) == len(seeds)
    return (paired_chance if is_paired else chance)(list(map(measure, first)), list(map(measure, second)))


def split(found: Sequence[Group], keys: Sequence[str]) -> dict[str, list[Group]]:
    """Split groups by their values of `keys`, under labels like `bandwidth=1 Gbit/s`; numbers ascend."""

    def values(group: Group) -> Mapping[str, str]:
        return {key: group.settings.get(key, "") for key in keys}

    def order(group: Group) -> list[tuple[float, str]]:
        return [(math.inf if math.isnan(size := magnitude(text)) else size, text) for text in values(group).values()]

    parts: dict[str, list[Group]] = {}
    for group in sorted(found, key=order):
        parts.setdefault(Group(values(group), ()).name if keys else "", []).append(group)
    return parts


def some_settings(names: Sequence[str]) -> str:
    """Return the first few names of settings, which may contain commas, and the number of the others."""
    return listed(names, _MAX_NAMES, "; ")
