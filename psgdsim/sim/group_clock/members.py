"""Membership on the group clock: all workers until one is lost, or the views of a coordinator."""

from __future__ import annotations

import math
from collections.abc import Collection

import numpy as np

from psgdsim.base.errors import RankFailed
from psgdsim.base.types import Payload
from psgdsim.core.trace import VOTE_EVENT
from psgdsim.core.views.history import ViewHistory
from psgdsim.core.views.protocol import CHANGING, COMMITTED, FAILED, MembershipRequest, View
from psgdsim.scenario.cluster.coordinator import vote_latencies
from psgdsim.sim.group_clock.cluster import GroupClockCluster
from psgdsim.sim.group_clock.faults import RankStatusChange, just_after
from psgdsim.sim.group_clock.workers import WorkerClocks
from psgdsim.sim.network.max_min import Floats
from psgdsim.sim.ranks.elastic import initial_quorum
from psgdsim.sim.recovery.restart_policy import RankSet
from psgdsim.strategies.common.elastic.worker import STATE_TAG


class TrainingStopped(Exception):
    """Training has stopped at a time [s], for a loss that the strategy does not survive."""

    def __init__(self, time: float, error: RankFailed, *, is_final: bool = False) -> None:
        super().__init__(time, error)
        self.time = time
        self.error = error
        self.is_final = is_final


class GroupMembership:
    """All workers; the loss of one stops the others at once.

    Attributes:
        workers: the clocks of the workers that currently train.
        history: the views so far; None without a coordinator.
    """

    history: ViewHistory | None = None

    def __init__(self, cluster: GroupClockCluster) -> None:
        self._cluster = cluster
        self._world_size = cluster.experiment.world_size
        self.workers = WorkerClocks(cluster, np.arange(self._world_size), 0.0)
        self._loss: TrainingStopped | None = None

    def _replace_workers(self, ranks: Collection[int], time: float) -> None:
        self.workers.close()
        self.workers = WorkerClocks(self._cluster, np.array(sorted(ranks)), time)

    def begin(self, ranks: set[int], step: int, time: float) -> None:
        """Start the programs of `ranks` after `step`, at `time` [s]."""
        self._loss = None
        self._cluster.outages.incarnations[:] = 1  # they begin together, so their steps have the same numbers
        self._replace_workers(ranks, time)
        self._cluster.begin_step(step + 1, self.workers.ranks, self.workers.step_starts)

    def apply_losses(self, step: int, before: float) -> None:
        """Stop all workers if a rank is lost during `step`, earlier than the time `before` [s]."""
        loss = self._cluster.outages.peek(before)
        if loss is not None and loss.deadline < self.workers.stops[0]:
            self.workers.stops = np.full(self._world_size, loss.deadline)
            self._loss = TrainingStopped(loss.time, RankFailed(f"rank {loss.rank}", f"step {step}", loss.reason))

    def all_reach(self, times: Floats) -> bool:
        """Return whether all required workers reach `times` [s] before being stopped by a fault."""
        return bool((times <= self.workers.stops).all())

    def raise_if_stopped(self, times: Floats, *, is_last: bool) -> None:
        """Raise `TrainingStopped` once no worker can begin a further step; the workers have reached `times` [s]."""
        if self._loss is not None and (is_last or (times > self.workers.stops).all()):
            raise self._loss

    def next_change(self) -> tuple[float, float]:
        """Return the first step after which the members may change without a further fault, and the first time [s]."""
        return (math.inf, math.inf) if self._loss is None else (0, 0.0)

    def is_between_votes(self, _step: int, /) -> bool:
        """Return whether a step had no vote, and further such steps have the same workers until the next fault."""
        return False

    def record_skip(self, step: int, num_steps: int, seconds: float) -> None:
        """Record `num_steps` skipped steps, which repeat the round that ended with `step`."""

    # --- restarts ---------------------------------------------------------------------------------------------

    def rewind(self, step: int, now: float) -> None:
        """Forget all members, because the run goes back to the end of a step."""

    @property
    def join_times(self) -> Collection[float]:
        """The times from which late workers may take part [s]."""
        return ()

    def eligible(self, ranks: set[int], _now: float = math.inf, /) -> RankSet:
        """Return the subset of `ranks` that may restart at a time [s]."""
        return RankSet(ranks, len(ranks) == self._world_size)


class ElasticGroupMembership(GroupMembership):
    """The members of an elastic run. The single program makes requests on behalf of all members."""

    def __init__(self, cluster: GroupClockCluster) -> None:
        super().__init__(cluster)
        self._quorum = initial_quorum(cluster.experiment)
        self.history = self._quorum.history
        self.state_payloads: list[Payload] = []  # the state that the program has sent to a new member
        latencies = vote_latencies(cluster.experiment.scenario, cluster.topology)
        self._vote_latency, self._reply_latency = np.array(latencies).T
        self._revoking_loss: RankStatusChange | None = None
        self._awaiting_state: set[int] = set()  # the members whose copy of the state is yet to arrive
        self._failed_step_starts: Floats | None = None  # when each member began the step that failed [s]
        self._committed_at = 0.0

    def begin(self, ranks: set[int], step: int, time: float) -> None:  # noqa: ARG002 - the first view has the step
        """Start the programs of `ranks` after `step`, at `time` [s]."""
        state = self._quorum.state
        down = self._cluster.outages.down_until
        if not state.members:  # after a restart
            state.admit(ranks, down, {rank for rank, back_at in down.items() if back_at == math.inf})
        self._replace_workers(state.members, time)
        for rank in set(range(self._world_size)).difference(state.members, down):
            self._quorum.on_request(rank, MembershipRequest("regroup", 0))

    def _apply_change(self, change: RankStatusChange) -> None:
        quorum = self._quorum
        state = quorum.state
        if not change.is_loss:
            quorum.on_request(change.rank, MembershipRequest("regroup", 0))
            return
        was_member = change.rank in state.members
        returns = self._cluster.outages.down_until[change.rank] < math.inf
        quorum.record_loss(change.rank, change.reason, returns=returns, at_step=change.at_step or None)
        if not was_member:
            return
        self._revoking_loss = self._revoking_loss or change
        group = state.groups.group_of(change.rank)
        workers = self.workers
        is_out = (workers.ranks >= group.start) & (workers.ranks < group.stop)
        workers.stops = np.where(is_out, np.minimum(workers.stops, change.deadline), workers.stops)
        for rank in set(group).difference([change.rank], state.waiting):
            quorum.on_request(rank, MembershipRequest("regroup", state.view.number))
        if not state.members:
            self._advance_quorum(change.time)

    def _advance_quorum(self, now: float) -> None:
        try:
            self._quorum.resolve_requests(now)
        except RankFailed as error:
            self._loss = TrainingStopped(now, error, is_final=self._quorum.state.has_timed_out(now))

    def apply_losses(self, step: int, before: float) -> None:  # noqa: ARG002 - the coordinator names the step
        """Remove the groups that lose a rank before a time [s]; the other groups continue until the next vote."""
        outages = self._cluster.outages
        while self._loss is None and outages.peek(before):
            self._apply_change(outages.pop())

    def all_reach(self, times: Floats) -> bool:
        """Return whether the members reach `times` [s]; lost members count only if training has stopped."""
        return self._loss is None or bool((times <= self.workers.stops).all())

    # --- requests ---------------------------------------------------------------------------------------------

    @property
    def is_copying(self) -> bool:
        """Whether new members wait for a copy of the state, which is all that the program may send."""
        return bool(self._awaiting_state)

    async def commit(self, step: int, times: Floats) -> tuple[str, Floats]:
        """Vote at `times` [s]; return the verdict, and when each member receives the verdict."""
        workers = self.workers
        is_copy = bool(self.state_payloads)
        if is_copy:
            times = await self._send_state(times)
        votes = await workers.pause(times, self._vote_latency[workers.ranks], VOTE_EVENT)
        now = float(votes.max())
        outages = self._cluster.outages
        while self._revoking_loss is None and outages.peek(now):
            self._apply_change(outages.pop())
        if self._revoking_loss is not None:
            self._abort_step(self._revoking_loss, times, is_copy=is_copy)
            return FAILED, times
        self._awaiting_state = set()
        self._committed_at = now
        is_changing = self._quorum.commit_all(step, now)
        times = await workers.pause(np.full_like(votes, now), self._reply_latency[workers.ranks], VOTE_EVENT)
        if is_copy:
            workers.update_counters(times)
        return CHANGING if is_changing else COMMITTED, times

    async def _send_state(self, times: Floats) -> Floats:
        payloads = self.state_payloads
        self.state_payloads = []
        pairs = self._quorum.state.view.copies
        return await self.workers.run_collective(times, lambda costs: costs.copy_cost(pairs, payloads), STATE_TAG)

    def _abort_step(self, loss: RankStatusChange, times: Floats, *, is_copy: bool) -> None:
        """Stop a step that needs a vote: at the loss, or at the step's start for members still in local steps."""
        workers = self.workers
        began = workers.step_starts
        self._cluster.on_estimate(None)  # the messages of this step would still occupy their links for a while
        self._awaiting_state.difference_update(workers.ranks[times <= loss.deadline].tolist())
        self._failed_step_starts = None if is_copy or began.min() > loss.deadline else began
        workers.stops = np.minimum(workers.stops, loss.deadline)
        workers.update_counters(times)
        workers.step_starts = np.maximum(began, loss.time)

    def regroup(self, step: int) -> View | None:
        """Form and return the next view after a step, as seen by the first worker, with positions for ranks.

        The result is None if `max_time` passes first.
        """
        now = self._request_views(step)
        while self._loss is None and self._quorum.state.is_revoked:
            if self._quorum.is_over:
                return None
            now = self._wait_for_change(now)
        if self._loss is not None:
            raise self._loss
        view = self._quorum.state.view
        self._revoking_loss = None
        self._failed_step_starts = None
        self._awaiting_state = {receiver for _, receiver in view.copies}
        self._replace_workers(view.members, now)
        self._cluster.timeline.step = view.step + 1
        self._cluster.begin_step(view.step + 1, self.workers.ranks, self.workers.step_starts)
        self.apply_losses(step, just_after(now))
        if self._revoking_loss is not None:
            return self.regroup(step)
        return View(view.number, tuple(range(len(view.members))), view.step, ((0, 1),) if view.copies else ())

    def _request_views(self, step: int) -> float:
        """Let each member that is left ask for a view, and return when the last one does [s]."""
        workers = self.workers
        state = self._quorum.state
        outages = self._cluster.outages
        now = 0.0
        while self._loss is None:
            is_member = np.isin(workers.ranks, list(state.members))
            last = max(now, float(workers.step_starts[is_member].max()))
            if (change := outages.peek(last)) is None:
                now = last
                break
            now = change.time
            self.apply_losses(step, just_after(change.deadline))
        else:
            return now
        starts = self._failed_step_starts
        wasted = None if starts is None else max(0.0, now - float(starts[is_member].max()))
        request = MembershipRequest("regroup", state.view.number, step, wasted)
        for rank in workers.ranks[is_member].tolist():
            self._quorum.on_request(rank, request._replace(step=0) if rank in self._awaiting_state else request)
        self._advance_quorum(now)
        return now

    def _wait_for_change(self, now: float) -> float:
        """Advance a pause to the next loss, return or timeout, and return that time [s]."""
        quorum = self._quorum
        assert quorum.paused_until is not None
        outages = self._cluster.outages
        if outages.peek(quorum.paused_until):
            change = outages.pop()
            now = max(now, change.time)
            self._apply_change(change)
        else:
            now = quorum.paused_until
        self._advance_quorum(now)
        return now

    def next_change(self) -> tuple[float, float]:
        """Return the first step after which a new view may begin without a further fault, and the first time [s]."""
        return self._quorum.state.next_change()

    def is_between_votes(self, step: int, /) -> bool:
        """Return whether a step had no vote, and further such steps have the same workers until the next fault."""
        workers = self.workers
        will_stop = (workers.step_starts <= workers.stops) & (workers.stops < math.inf)
        return self._loss is None and self._quorum.state.committed < step and not will_stop.any()

    def record_skip(self, step: int, num_steps: int, seconds: float) -> None:
        """Record `num_steps` skipped steps, which repeat the round that ended with `step`."""
        if self._quorum.state.committed == step:
            self._quorum.commit_all(step + num_steps, self._committed_at + seconds)

    # --- restarts ---------------------------------------------------------------------------------------------

    def rewind(self, step: int, now: float) -> None:
        """Forget all members, because the run goes back to the end of a step."""
        self._quorum = self._quorum.rewind_to(step, now)
        self._loss = None
        self._failed_step_starts = None
        self._awaiting_state = set()

    @property
    def join_times(self) -> Collection[float]:
        """The times from which late workers may take part [s]."""
        return self._quorum.state.from_time.values()

    def eligible(self, ranks: set[int], now: float = math.inf, /) -> RankSet:
        """Return the subset of `ranks` that may restart at `now` [s]."""
        state = self._quorum.state
        eligible = state.eligible(ranks, now)
        return RankSet(eligible, state.are_enough(eligible))
