"""Whether evaluations are frequent enough to rank settings by the time to a target.

A run crosses the target between two evaluations, and only the later evaluation detects the crossing.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from statistics import fmean
from typing import Final, NamedTuple

from psgdsim.base.errors import format_count
from psgdsim.report.compare.groups import SeedGroup
from psgdsim.report.compare.ranking import GroupRanking, format_setting_names
from psgdsim.report.compare.statistics import cost_to_target
from psgdsim.report.metrics import is_evaluated, metric_over
from psgdsim.runs.results import StoredRun

COARSE_FRACTION: Final = 0.1
"""Evaluations are rare if the interval exceeds both one step and this fraction of the steps to target."""

ADVISED_EVALUATIONS: Final = 20
"""The number of evaluations before the target that a warning asks for."""


class _TargetCrossing(NamedTuple):
    """The step and time [s] of the evaluation that reached the target, and of the previous evaluation.

    If the run missed the target, both are the end of the run, which is a lower bound. `number` counts the
    earlier evaluations.
    """

    step: int
    time: float
    step_before: int
    time_before: float
    number: int = 0

    @property
    def is_coarse(self) -> bool:
        return self.step - self.step_before > max(1, COARSE_FRACTION * self.step)


def is_unresolved(ranking: GroupRanking, group: SeedGroup, best: SeedGroup) -> bool:
    """Whether a setting may have reached the target before the best one did, unnoticed between rare evaluations."""
    crossings, best_crossings = _target_crossings(ranking, group), _target_crossings(ranking, best)
    if group is best or not best_crossings or not any(crossing.is_coarse for crossing in crossings):
        return False
    return fmean(crossing.time_before for crossing in crossings) < fmean(crossing.time for crossing in best_crossings)


def resolution_warnings(ranking: GroupRanking, pairs: Sequence[tuple[SeedGroup, SeedGroup]]) -> Iterator[str]:
    """Yield a warning if rare evaluations hide the order of settings, or else the spread across seeds.

    Args:
        ranking: the ranking.
        pairs: each setting paired with the best competing setting.
    """
    unresolved = [side for group, best in pairs if is_unresolved(ranking, group, best) for side in (best, group)]
    tied = [group for group, _ in pairs if _are_tied(_target_crossings(ranking, group))]
    if unresolved:
        yield (
            f"evaluations are too rare to rank {_format_group_names(unresolved)}; "
            f"{_interval_advice(ranking, unresolved)}"
        )
    elif tied:
        yield (
            "evaluations are too rare to tell the seeds apart, so margins and p-values are rough: "
            f"{_format_group_names(tied)}; {_interval_advice(ranking, tied)}"
        )


def _are_tied(arrivals: Sequence[_TargetCrossing]) -> bool:
    """Whether all seeds crossed the target at the same or neighbouring coarse evaluations."""
    if len(arrivals) < 2 or not all(crossing.is_coarse for crossing in arrivals):
        return False
    numbers = [crossing.number for crossing in arrivals]
    return max(numbers) - min(numbers) <= 1


def _format_group_names(groups: Sequence[SeedGroup]) -> str:
    return format_setting_names(list(dict.fromkeys(group.name for group in groups)))


def _interval_advice(ranking: GroupRanking, groups: Sequence[SeedGroup]) -> str:
    first = min(
        crossing.step for group in groups for crossing in _target_crossings(ranking, group) if crossing.is_coarse
    )
    every = max(1, first // ADVISED_EVALUATIONS)
    interval = format_count(every, "step")
    if ranking.metric != "train_loss" and all("script" in group.runs[0].summary for group in groups):
        return f"let the script call psgdsim.log every {interval}"
    return f"set evaluate.every to '{interval}'"


def _target_crossings(ranking: GroupRanking, group: SeedGroup) -> list[_TargetCrossing]:
    """Return when each run crossed the target; empty unless ranking by a target of an evaluated metric."""
    target, metric = ranking.target, ranking.metric
    if target is None or metric is None or not is_evaluated(group.runs, metric):
        return []
    if ranking.reading.plan is not None:  # a plan chooses its evaluations, and has its own warning
        return []
    return [_target_crossing(run, metric, target) for run in group.runs]


def _target_crossing(run: StoredRun, metric: str, target: float) -> _TargetCrossing:
    reached = cost_to_target(target, "step", metric)(run)
    if math.isinf(reached):
        end = run.summary["steps"], run.summary["time_s"] or 0.0
        return _TargetCrossing(*end, *end)
    step = int(reached)
    steps, _ = metric_over(run, metric, "step")
    times, _ = metric_over(run, metric, "time")
    place = steps.tolist().index(step)
    if place == 0:
        return _TargetCrossing(step, float(times[0]), 0, 0.0)
    return _TargetCrossing(step, float(times[place]), int(steps[place - 1]), float(times[place - 1]), place)
