"""Checkpoints and restarts on the group clock, by the rules of `recovery.saving` and `recovery.restarts`."""

from __future__ import annotations

import math
from typing import NamedTuple

from psgdsim.base.types import PyTree
from psgdsim.base.units import horizon
from psgdsim.sim.group_clock.cluster import GroupClockCluster
from psgdsim.sim.group_clock.counters import RankCounterSnapshot
from psgdsim.sim.group_clock.faults import just_after
from psgdsim.sim.group_clock.members import GroupMembership, TrainingStopped
from psgdsim.sim.recovery.restart_log import RestartLog, absence_known_at
from psgdsim.sim.recovery.saving import timed_schedule


class GroupCheckpoint(NamedTuple):
    """The first worker's state after a step, the state's size [byte], and a snapshot of the counters."""

    step: int
    state: PyTree
    nbytes: int
    counters: RankCounterSnapshot


class GroupRestartManager:
    """The manager that keeps the last checkpoint, and rolls the run back on a restart.

    Attributes:
        last: the last checkpoint; initially a checkpoint of step 0 without a state.
        due_at: the time after which the next step that ends is saved [s].
        log: the restarts so far.
        now: the time that the latest wait for workers has reached [s].
    """

    def __init__(self, cluster: GroupClockCluster, members: GroupMembership) -> None:
        self._cluster = cluster
        self._members = members
        self._experiment = cluster.experiment
        self._schedule = timed_schedule(cluster.experiment)
        self._interval = self._schedule.checkpoint_seconds or math.inf
        self._saved_at = 0.0  # when the last checkpoint was written or read [s]
        self.last = GroupCheckpoint(0, None, 0, cluster.counters.snapshot())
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

    def record_checkpoint(self, checkpoint: GroupCheckpoint | None, first_end: float, last_end: float) -> None:
        """Record when the first and last worker wrote a checkpoint [s]; `checkpoint` is None if incomplete."""
        self.due_at = first_end + self._interval
        if checkpoint is not None:
            self.last = checkpoint
            self._saved_at = last_end

    def restart(self, stopped: TrainingStopped) -> bool:
        """Begin again from the last checkpoint; return False if `max_time` ends the run before that.

        Raises:
            RankFailed: the run cannot restart.
        """
        cluster = self._cluster
        self.now = stopped.time
        self._apply_outages()
        if stopped.is_final or not self._can_restart:
            raise stopped.error
        self.log.record_stop(self.now, self.last.step, cluster.counters.last_step, self._saved_at)
        cluster.outages.relaunch(self.now)
        cluster.counters.rewind(self.last.counters)
        self._members.rewind(self.last.step, self.now)
        ranks = self._wait_for_workers(stopped)
        if ranks:
            self._resume_training(ranks)
        return bool(ranks)

    @property
    def _can_restart(self) -> bool:
        if self._experiment.may_restart:
            return self.last.state is not None or not self.last.step
        known_at = absence_known_at(self._experiment)
        return known_at is not None and self.now <= known_at

    def _apply_outages(self) -> None:
        outages = self._cluster.outages
        while outages.peek(just_after(self.now)):
            outages.pop()

    def _wait_for_workers(self, stopped: TrainingStopped) -> set[int]:
        """Wait for enough workers, and return the ready ranks; an empty set if the time is up."""
        outages = self._cluster.outages
        all_ranks = set(range(self._experiment.world_size))
        max_time = self._schedule.max_time or math.inf
        while (reason := self.log.no_progress_reason()) is None:
            self._apply_outages()
            self.log.end_wait(self.now)
            if self.now >= max_time and self.last.step:
                return set()
            if ready := self._members.restartable_ranks(all_ranks.difference(outages.down_until), self.now):
                return ready
            gone = {rank for rank, back_at in outages.down_until.items() if back_at == math.inf}
            may_suffice = bool(self._members.restartable_ranks(all_ranks - gone))
            if reason := self.log.give_up_reason(self.now, outages.down_until, gone, may_suffice=may_suffice):
                break
            limit = min([max_time, *(time for time in self._members.join_times if time > self.now)])
            change = outages.peek(limit)
            self.now = limit if change is None else change.time
        stopped.error.add_note(reason)
        raise stopped.error

    def _resume_training(self, ranks: set[int]) -> None:
        settings = self._experiment.scenario.checkpoint
        reading = self.last.nbytes / settings.read_rate if settings is not None and settings.read_rate else 0.0
        self._saved_at = self.now + reading
        self.due_at = self._saved_at + self._interval
        self.log.end_wait(self.now, reading)
        self._members.begin(ranks, self.last.step, self._saved_at)
