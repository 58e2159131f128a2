"""Whether evaluations are frequent enough to rank settings by the time to a target.

A run reaches its target at some step between two evaluations, and only the second one notices it.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from statistics import fmean
from typing import Final, NamedTuple

from psgdsim.report.compare.groups import Group
from psgdsim.report.compare.ranking import Ranking, some_settings
from psgdsim.report.compare.statistics import until
from psgdsim.report.metrics import is_evaluated, metric_over
from psgdsim.runs.results import StoredRun

COARSE: Final = 0.1
"""Evaluations are rare if they are further apart than one step, and than this fraction of the steps to the target."""

ENOUGH: Final = 20
"""The number of evaluations before the target that a warning asks for."""


class _Arrival(NamedTuple):
    """The step and time [s] of the evaluation that reached the target, and of the previous evaluation.

    A run that missed the target has its end as both: it would have needed at least that long. `number` counts the
    earlier evaluations.
    """

    step: int
    time: float
    step_before: int
    time_before: float
    number: int = 0

    @property
    def is_coarse(self) -> bool:
        return self.step - self.step_before > max(1, COARSE * self.step)


def is_unresolved(ranking: Ranking, group: Group, best: Group) -> bool:
    """Whether a setting may have reached the target before the best one did, unnoticed between rare evaluations."""
    own, of_best = _arrivals(ranking, group), _arrivals(ranking, best)
    if group is best or not of_best or not any(each.is_coarse for each in own):
        return False
    return fmean(each.time_before for each in own) < fmean(each.time for each in of_best)


def rarity_warnings(ranking: Ranking, pairs: Sequence[tuple[Group, Group]]) -> Iterator[str]:
    """Yield a warning if rare evaluations hide the order of settings, or else the spread of their seeds.

    Args:
        ranking: the ranking.
        pairs: each setting with the best one that it is ranked against.
    """
    unresolved = [each for group, best in pairs if is_unresolved(ranking, group, best) for each in (best, group)]
    tied = [group for group, _ in pairs if _are_tied(_arrivals(ranking, group))]
    if unresolved:
        yield f"evaluations are too rare to rank {_names(unresolved)}; {_remedy(ranking, unresolved)}"
    elif tied:
        yield (
            f"evaluations are too rare to tell the seeds apart, so margins and p-values are rough: {_names(tied)}; "
            f"{_remedy(ranking, tied)}"
        )


def _are_tied(arrivals: Sequence[_Arrival]) -> bool:
    """Whether all seeds crossed the target at the same or neighbouring coarse evaluations."""
    if len(arrivals) < 2 or not all(each.is_coarse for each in arrivals):
        return False
    numbers = [each.number for each in arrivals]
    return max(numbers) - min(numbers) <= 1


def _names(found: Sequence[Group]) -> str:
    return some_settings(list(dict.fromkeys(group.name for group in found)))


def _remedy(ranking: Ranking, found: Sequence[Group]) -> str:
    first = min(each.step for group in found for each in _arrivals(ranking, group) if each.is_coarse)
    every = max(1, first // ENOUGH)
    interval = f"{every} {'step' if every == 1 else 'steps'}"
    if ranking.metric != "train_loss" and all("script" in group.runs[0].summary for group in found):
        return f"let the script call psgdsim.log every {interval}"
    return f"set evaluate.every to '{interval}'"


def _arrivals(ranking: Ranking, group: Group) -> list[_Arrival]:
    """Return when each run crossed the target; empty unless a target of an evaluated metric ranks them."""
    target, metric = ranking.target, ranking.metric
    if target is None or metric is None or not is_evaluated(group.runs, metric):
        return []
    if ranking.reading.plan is not None:  # a plan chooses its evaluations, and has its own warning
        return []
    return [_arrival(run, metric, target) for run in group.runs]


def _arrival(run: StoredRun, metric: str, target: float) -> _Arrival:
    reached = until(target, "step", metric)(run)
    if math.isinf(reached):
        end = run.summary["steps"], run.summary["time_s"] or 0.0
        return _Arrival(*end, *end)
    step = int(reached)
    steps, _ = metric_over(run, metric, "step")
    times, _ = metric_over(run, metric, "time")
    place = steps.tolist().index(step)
    if place == 0:
        return _Arrival(step, float(times[0]), 0, 0.0)
    return _Arrival(step, float(times[place]), int(steps[place - 1]), float(times[place - 1]), place)
