"""Skip rounds on the group clock: a round that takes all workers equally long will repeat unchanged."""

from __future__ import annotations

import math
from collections import Counter
from typing import NamedTuple

from psgdsim.base.units import ROUNDING
from psgdsim.sim.arrays.books import Mark
from psgdsim.sim.arrays.cluster import Cluster
from psgdsim.sim.arrays.members import Members
from psgdsim.sim.arrays.prices.base import Price
from psgdsim.sim.arrays.restarts import Restarts
from psgdsim.sim.arrays.workers import Workers
from psgdsim.sim.network.max_min import Floats
from psgdsim.sim.skipping import ALIKE, MIN_ROUNDS


class _Start(NamedTuple):
    """The beginning of a round, and the step and the time [s] before which nothing will change from then on."""

    workers: Workers
    step: int
    times: Floats
    mark: Mark
    next_step: float
    deadline: float


class Repeats:
    """A detector that skips repeating rounds of `period` steps.

    Attributes:
        performed: the collectives of the current round, which the caller adds.
    """

    def __init__(self, cluster: Cluster, members: Members, restarts: Restarts, period: int) -> None:
        self.performed: Counter[Price] = Counter()
        self._cluster = cluster
        self._members = members
        self._restarts = restarts
        self._period = period
        self._last_length = math.nan
        self._start: _Start | None = None

    def after_round(self, step: int, stop: float = math.inf) -> tuple[int, Counter[Price]]:
        """Skip repetitions of the round that just ended, before step `stop`; return their steps and collectives."""
        start = self._start
        performed = self.performed
        self.performed = Counter()
        workers = self._members.workers
        num = 0
        if start is not None and start.workers is workers and start.step == step - self._period:
            lengths = workers.began - start.times
            num = self._num_alike(start, lengths, stop)
        if not num:
            self._start = _Start(workers, step, workers.began, self._cluster.books.mark(), *self._limits(step))
            return 0, Counter()
        assert start is not None
        skipped = Counter({price: num * count for price, count in performed.items()})
        self._skip(start, num, float(lengths.mean()), skipped)
        return num * self._period, skipped

    def _limits(self, step: int) -> tuple[float, float]:
        cluster = self._cluster
        schedule = cluster.experiment.task.schedule
        is_local = self._period == 1 and self._members.is_between_votes(step)
        join_step, join_time = (math.inf, math.inf) if is_local else self._members.next_change()
        fault_step = cluster.next_fault_step(step)
        next_step = min(schedule.last_step, self._restarts.next_step(step), fault_step - 1, join_step)
        earliest = float(self._members.workers.began.min())
        fault_time = min(cluster.outages.next_time, cluster.slowdowns.next_time(earliest))
        deadline = min(schedule.max_time or math.inf, self._restarts.due_at, cluster.links.at(earliest).end)
        return next_step, min(deadline, fault_time, join_time) * (1 - 3 * ROUNDING)

    def _num_alike(self, start: _Start, lengths: Floats, stop: float) -> int:
        now = float(start.workers.began.max())
        rounding = 1e-13 * now
        shortest = float(lengths.min())
        if shortest <= rounding or lengths.max() - shortest > rounding + ALIKE * shortest:
            return 0
        links = self._cluster.links
        if links.network.slow_start is not None or links.background:  # it may have begun with other windows or backlogs
            is_like_last = math.isclose(shortest, self._last_length, rel_tol=ALIKE, abs_tol=rounding)
            self._last_length = shortest
            if not is_like_last:
                return 0
        by_steps = (min(start.next_step, stop) - 1 - start.step) / self._period - 1
        most = min(by_steps, (start.deadline - now) / float(lengths.max()))
        return int(most) if MIN_ROUNDS <= most < math.inf else 0

    def _skip(self, start: _Start, num: int, seconds: float, skipped: Counter[Price]) -> None:
        now = float(start.workers.began.max())
        for price, count in skipped.items():
            self._cluster.usage.add(price.load, now, now + num * seconds, count)
        self._cluster.books.repeat(start.mark, num, seconds)
        self._members.skip(start.step + self._period, num * self._period, num * seconds)
        start.workers.skip(num * seconds)
