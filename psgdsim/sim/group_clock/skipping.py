"""Skip rounds on the group clock: a round that takes all workers equally long will repeat unchanged."""

from __future__ import annotations

import math
from collections import Counter
from typing import NamedTuple

from psgdsim.base.units import ROUNDING
from psgdsim.sim.group_clock.cluster import GroupClockCluster
from psgdsim.sim.group_clock.costs.base import CollectiveCostModel
from psgdsim.sim.group_clock.counters import RankCounterSnapshot
from psgdsim.sim.group_clock.members import GroupMembership
from psgdsim.sim.group_clock.restarts import GroupRestartManager
from psgdsim.sim.group_clock.workers import WorkerClocks
from psgdsim.sim.network.max_min import Floats
from psgdsim.sim.skipping import MIN_ROUNDS, ROUND_TOLERANCE


class _RoundSnapshot(NamedTuple):
    """The beginning of a round, and the step and the time [s] before which nothing will change from then on."""

    workers: WorkerClocks
    step: int
    times: Floats
    counters: RankCounterSnapshot
    next_step: float
    deadline: float


class RoundSkipper:
    """A detector that skips repeating rounds of `period` steps.

    Attributes:
        collectives: the collectives of the current round, which the caller adds.
    """

    def __init__(
        self, cluster: GroupClockCluster, members: GroupMembership, restarts: GroupRestartManager, period: int
    ) -> None:
        self.collectives: Counter[CollectiveCostModel] = Counter()
        self._cluster = cluster
        self._members = members
        self._restarts = restarts
        self._period = period
        self._last_length = math.nan
        self._start: _RoundSnapshot | None = None

    def after_round(self, step: int, stop: float = math.inf) -> tuple[int, Counter[CollectiveCostModel]]:
        """Skip repetitions of the last round, before step `stop`; return the skipped steps and collectives."""
        start = self._start
        collectives = self.collectives
        self.collectives = Counter()
        workers = self._members.workers
        num = 0
        if start is not None and start.workers is workers and start.step == step - self._period:
            lengths = workers.step_starts - start.times
            num = self._num_skippable(start, lengths, stop)
        if not num:
            self._start = _RoundSnapshot(
                workers, step, workers.step_starts, self._cluster.counters.snapshot(), *self._skip_limits(step)
            )
            return 0, Counter()
        assert start is not None
        skipped = Counter({cost: num * count for cost, count in collectives.items()})
        self._skip(start, num, float(lengths.mean()), skipped)
        return num * self._period, skipped

    def _skip_limits(self, step: int) -> tuple[float, float]:
        cluster = self._cluster
        schedule = cluster.experiment.task.schedule
        is_local = self._period == 1 and self._members.is_between_votes(step)
        join_step, join_time = (math.inf, math.inf) if is_local else self._members.next_change()
        fault_step = cluster.next_fault_step(step)
        next_step = min(schedule.last_step, self._restarts.policy.next_step(step), fault_step - 1, join_step)
        earliest = float(self._members.workers.step_starts.min())
        fault_time = min(cluster.outages.next_time, cluster.slowdowns.next_time(earliest))
        deadline = min(
            schedule.max_time or math.inf, self._restarts.policy.due_at, cluster.links.interval_at(earliest).end
        )
        return next_step, min(deadline, fault_time, join_time) * (1 - 3 * ROUNDING)

    def _num_skippable(self, start: _RoundSnapshot, lengths: Floats, stop: float) -> int:
        now = float(start.workers.step_starts.max())
        rounding = 1e-13 * now
        shortest = float(lengths.min())
        if shortest <= rounding or lengths.max() - shortest > rounding + ROUND_TOLERANCE * shortest:
            return 0
        links = self._cluster.links
        if links.network.slow_start is not None or links.background:  # it may have begun with other windows or backlogs
            is_like_last = math.isclose(shortest, self._last_length, rel_tol=ROUND_TOLERANCE, abs_tol=rounding)
            self._last_length = shortest
            if not is_like_last:
                return 0
        by_steps = (min(start.next_step, stop) - 1 - start.step) / self._period - 1
        max_rounds = min(by_steps, (start.deadline - now) / float(lengths.max()))
        return int(max_rounds) if MIN_ROUNDS <= max_rounds < math.inf else 0

    def _skip(self, start: _RoundSnapshot, num: int, seconds: float, skipped: Counter[CollectiveCostModel]) -> None:
        now = float(start.workers.step_starts.max())
        for cost, count in skipped.items():
            self._cluster.usage.add(cost.load, now, now + num * seconds, count)
        self._cluster.counters.repeat(start.counters, num, seconds)
        self._members.record_skip(start.step + self._period, num * self._period, num * seconds)
        start.workers.advance(num * seconds)
