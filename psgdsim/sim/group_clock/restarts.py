"""Checkpoints and restarts on the group clock."""

from __future__ import annotations

import math
from typing import NamedTuple

from psgdsim.base.types import PyTree
from psgdsim.sim.group_clock.cluster import GroupClockCluster
from psgdsim.sim.group_clock.counters import RankCounterSnapshot
from psgdsim.sim.group_clock.faults import just_after
from psgdsim.sim.group_clock.members import GroupMembership, TrainingStopped
from psgdsim.sim.recovery.restart_policy import RestartPolicy, WaitOutcome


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
        policy: decides which steps are saved, and when the run restarts.
        now: the time that the latest wait for workers has reached [s].
    """

    def __init__(self, cluster: GroupClockCluster, members: GroupMembership) -> None:
        self._cluster = cluster
        self._members = members
        self.last = GroupCheckpoint(0, None, 0, cluster.counters.snapshot())
        self.policy = RestartPolicy(cluster.experiment)
        self.now = 0.0

    def record_checkpoint(self, checkpoint: GroupCheckpoint | None, first_end: float, last_end: float) -> None:
        """Record when the first and last worker wrote a checkpoint [s]; `checkpoint` is None if incomplete."""
        self.policy.begin_interval(first_end)
        if checkpoint is not None:
            self.last = checkpoint
            self.policy.has_states &= checkpoint.state is not None
            self.policy.record_checkpoint(checkpoint.step, last_end)

    def restart(self, stopped: TrainingStopped) -> bool:
        """Begin again from the last checkpoint; return False if `max_time` ends the run before that.

        Raises:
            RankFailed: the run cannot restart.
        """
        cluster = self._cluster
        self.now = stopped.time
        self._apply_outages()
        if stopped.is_final or not self.policy.can_restart(self.now):
            raise stopped.error
        self.policy.record_stop(self.now, cluster.counters.last_step)
        cluster.outages.relaunch(self.now)
        cluster.timeline.budget.rewind()
        cluster.counters.rewind(self.last.counters)
        self._members.rewind(self.last.step, self.now)
        ranks = self._wait_for_workers(stopped)
        if ranks:
            self._members.begin(ranks, self.last.step, self.now + self.policy.resume(self.now, self.last.nbytes))
        return bool(ranks)

    def _apply_outages(self) -> None:
        outages = self._cluster.outages
        while outages.peek(just_after(self.now)):
            outages.pop()

    def _wait_for_workers(self, stopped: TrainingStopped) -> set[int]:
        """Wait for enough workers, and return the ready ranks; an empty set if the time is up."""
        outages = self._cluster.outages
        all_ranks = set(range(self._cluster.experiment.world_size))
        while True:
            self._apply_outages()
            gone = {rank for rank, back_at in outages.down_until.items() if back_at == math.inf}
            ready = self._members.eligible(all_ranks.difference(outages.down_until), self.now)
            outcome = self.policy.decide(self.now, ready, self._members.eligible(all_ranks - gone))
            if isinstance(outcome, str):
                stopped.error.add_note(outcome)
                raise stopped.error
            if outcome is not WaitOutcome.WAIT:
                return set(ready.ranks) if outcome is WaitOutcome.RESUME else set()
            limit = min(self.policy.decision_times(self.now, self._members.join_times), default=math.inf)
            change = outages.peek(limit)
            self.now = limit if change is None else change.time
