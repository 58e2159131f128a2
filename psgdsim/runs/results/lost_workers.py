"""The summary entry `lost_workers`: each loss of workers, and the rounds run without the lost workers."""

from __future__ import annotations

import math
from bisect import bisect_left
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from itertools import accumulate
from typing import Any, Final

from psgdsim.core.trace import Outcome
from psgdsim.core.views.downtimes import WorkerDowntime
from psgdsim.core.views.history import ViewHistory
from psgdsim.scenario.experiment import Experiment

SUMMARY_KEY: Final = "lost_workers"

LossEntry = dict[str, Any]


def lost_workers(experiment: Experiment, outcome: Outcome, steps: int) -> dict[str, list[LossEntry]]:
    """Return the summary entry for a run of `steps` steps; empty unless the run survived a loss."""
    if not experiment.strategy.recovery.tolerates_loss:
        return {}
    if outcome.membership is None:
        entries = list(_entries_from_downtimes(experiment, outcome, steps))
    else:
        entries = list(_entries_from_views(experiment, outcome.membership, is_completed=outcome.error is None))
    return {SUMMARY_KEY: entries} if entries else {}


def times_entry(downtime: WorkerDowntime) -> LossEntry:
    """Return the part of an entry that `read_downtimes` reads."""
    back = downtime.end if math.isfinite(downtime.end) else None
    return {"ranks": [downtime.rank], "lost_at_s": downtime.start, "back_at_s": back}


def read_downtimes(summary: Mapping[str, Any]) -> list[WorkerDowntime]:
    """Return the downtimes in a summary; an elastic run has views instead."""
    return [
        WorkerDowntime(
            entry["ranks"][0], entry["lost_at_s"], math.inf if entry["back_at_s"] is None else entry["back_at_s"]
        )
        for entry in summary.get(SUMMARY_KEY, ())
        if "lost_at_s" in entry
    ]


def _missed_rounds_entry(ranks: Sequence[int], before: int, last: int, *, is_back: bool) -> LossEntry:
    """Describe ranks that have missed the rounds after `before`, up to `last`."""
    return {"ranks": list(ranks), "after_round": before, "missed_rounds": max(0, last - before), "is_back": is_back}


def _entries_from_views(experiment: Experiment, history: ViewHistory, *, is_completed: bool) -> Iterator[LossEntry]:
    gaps = history.gaps()
    steps = {step for gap in gaps for step in (gap.before, gap.last)}
    last_step = history.last_commit if is_completed else experiment.task.schedule.last_step
    rounds = _rounds_until(experiment, steps, last_step)
    for gap in gaps:
        yield _missed_rounds_entry(gap.ranks, rounds[gap.before], rounds[gap.last], is_back=gap.is_back)


def _rounds_until(experiment: Experiment, steps: Collection[int], last_step: float) -> dict[int, int]:
    """Return the number of votes up to each of `steps`; the run's last step always has a vote."""
    is_local = experiment.strategy.recovery.is_local
    rounds = {0: 0}
    previous = 0
    for step in sorted(steps):
        between = range(previous + 1, step + 1)
        num_votes = sum(number == last_step or not is_local(experiment.task, number) for number in between)
        rounds[step] = rounds[previous] + num_votes
        previous = step
    return rounds


def _entries_from_downtimes(experiment: Experiment, outcome: Outcome, steps: int) -> Iterator[LossEntry]:
    downtimes = [downtime for downtime in outcome.downtimes if downtime.rank < experiment.world_size]
    if not downtimes:
        return
    ranks = experiment.timed_ranks(outcome.reports)
    times = sorted({time for downtime in downtimes for time in (downtime.start, downtime.end)})
    ended = _steps_until((row for row in outcome.rows if row["rank"] in ranks), times) | {math.inf: steps}
    for downtime in sorted(downtimes, key=lambda downtime: (downtime.start, downtime.rank)):
        is_back = math.isfinite(downtime.end)
        entry = _missed_rounds_entry([downtime.rank], ended[downtime.start], ended[downtime.end], is_back=is_back)
        yield entry | times_entry(downtime)


def _steps_until(rows: Iterable[Mapping[str, Any]], times: Sequence[float]) -> dict[float, int]:
    """Return the last step that has ended by each of the ascending `times` [s], in one pass over the rows."""
    latest = [0] * (len(times) + 1)
    for row in rows:
        index = bisect_left(times, row["time"])
        latest[index] = max(latest[index], int(row["step"]))
    return dict(zip(times, accumulate(latest, max), strict=False))
