"""Checkpoints and restarts on the group clock, by the rules of `recovery.saving` and `recovery.restarts`."""

from __future__ import annotations

import math
from typing import NamedTuple

from psgdsim.base.types import PyTree
from psgdsim.base.units import horizon
from psgdsim.sim.arrays.books import Mark
from psgdsim.sim.arrays.cluster import Cluster
from psgdsim.sim.arrays.faults import just_after
from psgdsim.sim.arrays.members import Members, Stopped
from psgdsim.sim.recovery.restart_log import RestartLog, start_known_at
from psgdsim.sim.recovery.saving import timed_schedule


class Checkpoint(NamedTuple):
    """The first worker's state after a step, its size [byte], and a snapshot of the counters."""

    step: int
    state: PyTree
    nbytes: int
    mark: Mark


class Restarts:
    """The manager that keeps the last checkpoint, and rolls the run back to it.

    Attributes:
        last: that checkpoint; at first, that of step 0 without a state.
        due_at: the time after which the next step that ends is saved [s].
        log: the restarts so far.
        now: the time that the latest wait for workers has reached [s].
    """

    def __init__(self, cluster: Cluster, members: Members) -> None:
        self._cluster = cluster
        self._members = members
        self._experiment = cluster.experiment
        self._schedule = timed_schedule(cluster.experiment)
        self._interval = self._schedule.checkpoint_seconds or math.inf
        self._since = 0.0  # when the last checkpoint was written or read [s]
        self.last = Checkpoint(0, None, 0, cluster.books.mark())
        self.due_at = self._interval
        self.log = RestartLog(cluster.experiment)
        self.now = 0.0

    def is_due(self, step: int, first_end: float) -> bool:
        """Return whether to save after a step, which the first worker ends at a time [s]."""
        schedule = self._schedule
        return step < schedule.last_step and (horizon(first_end) >= self.due_at or schedule.is_checkpoint(step))

    def next_step(self, after: int) -> float:
        """Return the next step that is known to be saved."""
        every = self._schedule.checkpoint_every
        return math.inf if every is None else (after // every + 1) * every

    def keep(self, checkpoint: Checkpoint | None, first_end: float, last_end: float) -> None:
        """Record when the first and last worker wrote a checkpoint [s]; it is None if it stays incomplete."""
        self.due_at = first_end + self._interval
        if checkpoint is not None:
            self.last = checkpoint
            self._since = last_end

    def restart(self, stopped: Stopped) -> bool:
        """Begin again from the last checkpoint; return False if `max_time` ends the run before that.

        Raises:
            RankFailed: the run cannot restart.
        """
        cluster = self._cluster
        self.now = stopped.time
        self._follow_outages()
        if stopped.is_final or not self._is_possible:
            raise stopped.error
        self.log.stop(self.now, self.last.step, cluster.books.last_step, self._since)
        cluster.outages.relaunch(self.now)
        cluster.books.rewind(self.last.mark)
        self._members.rewind(self.last.step, self.now)
        ranks = self._wait(stopped)
        if ranks:
            self._begin(ranks)
        return bool(ranks)

    @property
    def _is_possible(self) -> bool:
        if self._experiment.may_restart:
            return self.last.state is not None or not self.last.step
        known_at = start_known_at(self._experiment)
        return known_at is not None and self.now <= known_at

    def _follow_outages(self) -> None:
        outages = self._cluster.outages
        while outages.peek(just_after(self.now)):
            outages.pop()

    def _wait(self, stopped: Stopped) -> set[int]:
        """Wait for enough workers, and return them; none if the time is up."""
        outages = self._cluster.outages
        everyone = set(range(self._experiment.world_size))
        max_time = self._schedule.max_time or math.inf
        while (why := self.log.futility()) is None:
            self._follow_outages()
            self.log.end_wait(self.now)
            if self.now >= max_time and self.last.step:
                return set()
            if ready := self._members.able(everyone.difference(outages.down), self.now):
                return ready
            gone = {rank for rank, back_at in outages.down.items() if back_at == math.inf}
            may_suffice = bool(self._members.able(everyone - gone))
            if why := self.log.hopelessness(self.now, outages.down, gone, may_suffice=may_suffice):
                break
            limit = min([max_time, *(time for time in self._members.join_times if time > self.now)])
            change = outages.peek(limit)
            self.now = limit if change is None else change.time
        stopped.error.add_note(why)
        raise stopped.error

    def _begin(self, ranks: set[int]) -> None:
        settings = self._experiment.scenario.checkpoint
        reading = self.last.nbytes / settings.read_rate if settings is not None and settings.read_rate else 0.0
        self._since = self.now + reading
        self.due_at = self._since + self._interval
        self.log.end_wait(self.now, reading)
        self._members.begin(ranks, self.last.step, self._since)
