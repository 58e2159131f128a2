"""Whether evaluations are frequent enough to rank settings, by the time to a target or the score at a budget.

A run crosses the target or the budget between two evaluations, and the models between these were not scored.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from statistics import fmean
from typing import Final, NamedTuple

from psgdsim.base.errors import format_count
from psgdsim.base.lazy import np
from psgdsim.core.evaluation_grid import is_crossing_resolved
from psgdsim.report.compare.budgets import score_within
from psgdsim.report.compare.groups import SeedGroup
from psgdsim.report.compare.ranking import GroupRanking, format_setting_names
from psgdsim.report.compare.statistics import cost_to_target
from psgdsim.report.metrics import is_evaluated, metric_over
from psgdsim.runs.results import StoredRun
from psgdsim.runs.results.progress import model_period

ADVISED_EVALUATIONS: Final = 20
"""The number of evaluations before the target that a warning asks for."""

_NEARBY: Final = 3
"""The evaluations on each side from which the noise of a score is estimated."""

_MAX_NOISE: Final = 0.2
"""The most noise, as a share of the loss or error rate at the target; a spike of the loss says nothing of its dips."""


class _TargetCrossing(NamedTuple):
    """The step and time [s] of the evaluation that reached the target, and of the last that surely came too early.

    If the run missed the target, the end of the run stands in, as a lower bound. `number` counts the earlier
    evaluations.
    """

    step: int
    time: float
    step_before: int
    time_before: float
    number: int = 0
    period: int = 1

    @property
    def is_coarse(self) -> bool:
        """Whether a model that was not scored may have reached the target more than a tenth earlier."""
        return not is_crossing_resolved(self.step_before + self.period, self.step, self.time_before, self.time)


def other_end(ranking: GroupRanking, run: StoredRun) -> float:
    """Return the other end of the range of a run's measure; the measure itself if the evaluations resolve it."""
    if (budget := ranking.budget(run)) is not None:
        score = score_within(run, str(ranking.metric), budget)
        return score.value if score.next_value is None else score.next_value
    crossing = _target_crossing(ranking, run)
    return crossing.time_before if crossing is not None and crossing.is_coarse else ranking.measure(run)


def has_range(ranking: GroupRanking, group: SeedGroup) -> bool:
    """Whether the evaluations leave the measure of any run of a setting open."""
    measures, other_ends = _range_ends(ranking, group)
    return not np.array_equal(measures, other_ends, equal_nan=True)


def is_unresolved(ranking: GroupRanking, group: SeedGroup, best: SeedGroup) -> bool:
    """Whether a setting may be better than the best one, unnoticed between rare evaluations."""
    if group is best:
        return False
    if ranking.target is None:
        if not (has_range(ranking, group) or has_range(ranking, best)):
            return False
        costs, best_costs = (ranking.metric_sign * _range_ends(ranking, side) for side in (group, best))
        return not np.fmin(*costs).mean() > np.maximum(*best_costs).mean()  # a NaN has no model to rule it out
    crossings, best_crossings = _target_crossings(ranking, group), _target_crossings(ranking, best)
    if not best_crossings or not any(crossing.is_coarse for crossing in crossings):
        return False
    return fmean(crossing.time_before for crossing in crossings) < fmean(crossing.time for crossing in best_crossings)


def _range_ends(ranking: GroupRanking, group: SeedGroup) -> np.ndarray:
    return np.array([(ranking.measure(run), other_end(ranking, run)) for run in group.runs]).T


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
    crossings = [crossing for group in groups for crossing in _target_crossings(ranking, group)]
    steps = [crossing.step for crossing in crossings if crossing.is_coarse]
    first = min(steps or [_steps_within_budget(ranking, run) for group in groups for run in group.runs])
    every = max(1, first // ADVISED_EVALUATIONS)
    interval = format_count(every, "step")
    if ranking.metric != "train_loss" and all("script" in group.runs[0].summary for group in groups):
        return f"let the script call psgdsim.log every {interval}"
    return f"set evaluate.every to '{interval}'"


def _steps_within_budget(ranking: GroupRanking, run: StoredRun) -> int:
    """Return about how many steps a run makes within its budget."""
    budget, metric = ranking.budget(run), str(ranking.metric)
    if budget is None:
        return int(run.summary["steps"])
    spent, steps = (np.append(0, metric_over(run, metric, x)[0]) for x in (budget.quantity, "step"))
    return int(np.interp(budget.amount, spent, steps))


def _target_crossings(ranking: GroupRanking, group: SeedGroup) -> list[_TargetCrossing]:
    return [crossing for run in group.runs if (crossing := _target_crossing(ranking, run)) is not None]


def _target_crossing(ranking: GroupRanking, run: StoredRun) -> _TargetCrossing | None:
    """Return when a run crossed the target; None unless ranking by a target of an evaluated metric."""
    target, metric = ranking.target, ranking.metric
    if target is None or metric is None or not is_evaluated([run], metric):
        return None
    if ranking.reading.plan is not None:  # a plan chooses its evaluations, and has its own warning
        return None
    steps, values = metric_over(run, metric, "step")
    times, _ = metric_over(run, metric, "time")
    reached, period = cost_to_target(target, "step", metric)(run), model_period(run)
    place = len(steps) if math.isinf(reached) else steps.tolist().index(reached)
    is_share = ranking.metric_sign < 0 and 0 <= target <= 1  # as an accuracy is
    max_noise = _MAX_NOISE * (1 - target if is_share else abs(target))
    earliest = min(place, _first_near_miss(steps, ranking.metric_sign * (values - target), period, max_noise))
    if math.isinf(reached):
        seen = run.summary["steps"], run.summary["time_s"] or 0.0
        if earliest == place:
            return _TargetCrossing(*seen, *seen)
    else:
        seen = int(reached), float(times[place])
    before = (int(steps[earliest - 1]), float(times[earliest - 1])) if earliest else (0, 0.0)
    return _TargetCrossing(*seen, *before, place, period)


def _first_near_miss(steps: np.ndarray, shortfalls: np.ndarray, period: int, max_noise: float) -> int:
    """Return the first evaluation just before which noise may have lifted an unscored model to the target.

    The noise is the largest setback between two nearby evaluations. Without such an evaluation, return their number.
    """
    setbacks = np.nan_to_num(np.diff(shortfalls, prepend=np.inf), posinf=0.0).clip(0, max_noise)
    for place in np.flatnonzero(np.diff(steps, prepend=0) > period):
        noise = setbacks[max(0, place - _NEARBY) : place + _NEARBY + 1].max()
        if (shortfalls[max(0, place - 1) : place + 1] <= noise).any():
            return int(place)
    return len(steps)
