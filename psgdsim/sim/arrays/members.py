"""Membership on the group clock: all workers until one is lost, or the views of a coordinator."""

from __future__ import annotations

import math
from collections.abc import Collection

import numpy as np

from psgdsim.base.errors import RankFailed
from psgdsim.base.types import Payload
from psgdsim.core.trace import VOTE
from psgdsim.core.views.history import History
from psgdsim.core.views.protocol import CHANGING, COMMITTED, FAILED, Request, View
from psgdsim.scenario.cluster.coordinator import vote_latencies
from psgdsim.sim.arrays.cluster import Cluster
from psgdsim.sim.arrays.faults import Change, just_after
from psgdsim.sim.arrays.workers import Workers
from psgdsim.sim.network.max_min import Floats
from psgdsim.sim.ranks.elastic import first_quorum
from psgdsim.strategies.common.elastic.worker import COPY


class Stopped(Exception):
    """Training has stopped at a time [s], for a loss that the strategy does not survive."""

    def __init__(self, time: float, error: RankFailed, *, is_final: bool = False) -> None:
        super().__init__(time, error)
        self.time = time
        self.error = error
        self.is_final = is_final


class Members:
    """All workers; the loss of one stops the others at once.

    Attributes:
        workers: the clocks of the workers that currently train.
        history: the views so far; None without a coordinator.
    """

    history: History | None = None

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._num = cluster.experiment.world_size
        self.workers = Workers(cluster, np.arange(self._num), 0.0)
        self._loss: Stopped | None = None

    def _replace_workers(self, ranks: Collection[int], time: float) -> None:
        self.workers.disband()
        self.workers = Workers(self._cluster, np.array(sorted(ranks)), time)

    def begin(self, ranks: set[int], step: int, time: float) -> None:
        """Start the programs of `ranks` after `step`, at `time` [s]."""
        self._loss = None
        self._cluster.outages.incarnations[:] = 1  # they begin together, so their steps have the same numbers
        self._replace_workers(ranks, time)
        self._cluster.begin_step(step + 1, self.workers.ranks, self.workers.began)

    def look(self, step: int, before: float) -> None:
        """Stop all workers if a rank is lost during `step`, earlier than the time `before` [s]."""
        loss = self._cluster.outages.peek(before)
        if loss is not None and loss.deadline < self.workers.stops[0]:
            self.workers.stops = np.full(self._num, loss.deadline)
            self._loss = Stopped(loss.time, RankFailed(f"rank {loss.rank}", f"step {step}", loss.fate))

    def have_ended(self, times: Floats) -> bool:
        """Return whether all required workers reach `times` [s] before a fault stops them."""
        return bool((times <= self.workers.stops).all())

    def check(self, times: Floats, *, is_last: bool) -> None:
        """Raise `Stopped` once no worker can begin a further step; they have reached these times [s]."""
        if self._loss is not None and (is_last or (times > self.workers.stops).all()):
            raise self._loss

    def next_change(self) -> tuple[float, float]:
        """Return the first step after which the members may change without a further fault, and the first time [s]."""
        return (math.inf, math.inf) if self._loss is None else (0, 0.0)

    def is_between_votes(self, _step: int, /) -> bool:
        """Return whether a step had no vote, and further such steps have the same workers until the next fault."""
        return False

    def skip(self, step: int, num_steps: int, seconds: float) -> None:
        """Record `num_steps` skipped steps, which repeat the round that ended with `step`."""

    # --- restarts ---------------------------------------------------------------------------------------------

    def rewind(self, step: int, now: float) -> None:
        """Forget all members, because the run goes back to the end of a step."""

    @property
    def join_times(self) -> Collection[float]:
        """The times from which late workers may take part [s]."""
        return ()

    def able(self, ranks: set[int], _now: float = math.inf, /) -> set[int]:
        """Return the subset of `ranks` that can restart together at a time [s]; empty if it is too small."""
        return ranks if len(ranks) == self._num else set()


class Views(Members):
    """The members of an elastic run. The program's requests stand for those of all members."""

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster)
        self._quorum = first_quorum(cluster.experiment)
        self.history = self._quorum.history
        self.copied: list[Payload] = []  # the state that the program has sent to a new member
        self._up, self._down = np.array(vote_latencies(cluster.experiment.scenario, cluster.topology)).T
        self._revoked: Change | None = None
        self._lacking: set[int] = set()  # the members whose copy of the state is yet to arrive
        self._tried: Floats | None = None  # when each member began the step that failed [s]
        self._committed_at = 0.0

    def begin(self, ranks: set[int], step: int, time: float) -> None:  # noqa: ARG002 - the first view has the step
        """Start the programs of `ranks` after `step`, at `time` [s]."""
        state = self._quorum.state
        down = self._cluster.outages.down
        if not state.members:  # after a restart
            state.admit(ranks, down, {rank for rank, back_at in down.items() if back_at == math.inf})
        self._replace_workers(state.members, time)
        for rank in set(range(self._num)).difference(state.members, down):
            self._quorum.on_request(rank, Request("regroup", 0))

    def _apply(self, change: Change) -> None:
        quorum = self._quorum
        state = quorum.state
        if not change.is_loss:
            quorum.on_request(change.rank, Request("regroup", 0))
            return
        was_member = change.rank in state.members
        returns = self._cluster.outages.down[change.rank] < math.inf
        quorum.lose(change.rank, change.fate, returns=returns, at_step=change.at_step or None)
        if not was_member:
            return
        self._revoked = self._revoked or change
        group = state.groups.of(change.rank)
        workers = self.workers
        is_out = (workers.ranks >= group.start) & (workers.ranks < group.stop)
        workers.stops = np.where(is_out, np.minimum(workers.stops, change.deadline), workers.stops)
        for rank in set(group).difference([change.rank], state.waiting):
            quorum.on_request(rank, Request("regroup", state.view.number))
        if not state.members:
            self._settle(change.time)

    def _settle(self, now: float) -> None:
        try:
            self._quorum.settle(now)
        except RankFailed as error:
            self._loss = Stopped(now, error, is_final=self._quorum.state.has_timed_out(now))

    def look(self, step: int, before: float) -> None:  # noqa: ARG002 - the coordinator names the step
        """Remove the groups that lose a rank before a time [s]; the others continue until their next vote."""
        outages = self._cluster.outages
        while self._loss is None and outages.peek(before):
            self._apply(outages.pop())

    def have_ended(self, times: Floats) -> bool:
        """Return whether the members reach `times` [s]; lost members count only if training has stopped."""
        return self._loss is None or bool((times <= self.workers.stops).all())

    # --- requests ---------------------------------------------------------------------------------------------

    @property
    def is_copying(self) -> bool:
        """Whether new members wait for their state, which is all that the program may send."""
        return bool(self._lacking)

    async def commit(self, step: int, times: Floats) -> tuple[str, Floats]:
        """Vote at these times [s]; return the verdict, and when each member has it."""
        workers = self.workers
        is_copy = bool(self.copied)
        if is_copy:
            times = await self._copy(times)
        votes = await workers.pause(times, self._up[workers.ranks], VOTE)
        now = float(votes.max())
        outages = self._cluster.outages
        while self._revoked is None and outages.peek(now):
            self._apply(outages.pop())
        if self._revoked is not None:
            self._give_up(self._revoked, times, is_copy=is_copy)
            return FAILED, times
        self._lacking = set()
        self._committed_at = now
        is_changing = self._quorum.commit_all(step, now)
        times = await workers.pause(np.full_like(votes, now), self._down[workers.ranks], VOTE)
        if is_copy:
            workers.book(times)
        return CHANGING if is_changing else COMMITTED, times

    async def _copy(self, times: Floats) -> Floats:
        payloads = self.copied
        self.copied = []
        pairs = self._quorum.state.view.copies
        return await self.workers.perform(times, lambda catalog: catalog.copies(pairs, payloads), COPY)

    def _give_up(self, loss: Change, times: Floats, *, is_copy: bool) -> None:
        """Stop a step that needs a vote: at the loss, or for members that are still in local steps, at its start."""
        workers = self.workers
        began = workers.began
        self._cluster.on_estimate(None)  # the messages of this step would still occupy their links for a while
        self._lacking.difference_update(workers.ranks[times <= loss.deadline].tolist())
        self._tried = None if is_copy or began.min() > loss.deadline else began
        workers.stops = np.minimum(workers.stops, loss.deadline)
        workers.book(times)
        workers.began = np.maximum(began, loss.time)

    def regroup(self, step: int) -> View:
        """Form the next view after a step; return it as the first worker sees it, with positions for ranks."""
        now = self._ask_all(step)
        while self._loss is None and self._quorum.state.is_revoked:
            now = self._wait(now)
        if self._loss is not None:
            raise self._loss
        view = self._quorum.state.view
        self._revoked = None
        self._tried = None
        self._lacking = {receiver for _, receiver in view.copies}
        self._replace_workers(view.members, now)
        self._cluster.timeline.step = view.step + 1
        self._cluster.begin_step(view.step + 1, self.workers.ranks, self.workers.began)
        self.look(step, just_after(now))
        if self._revoked is not None:
            return self.regroup(step)
        return View(view.number, tuple(range(len(view.members))), view.step, ((0, 1),) if view.copies else ())

    def _ask_all(self, step: int) -> float:
        """Let each member that is left ask for a view, and return when the last one does [s]."""
        workers = self.workers
        state = self._quorum.state
        outages = self._cluster.outages
        now = 0.0
        while self._loss is None:
            is_member = np.isin(workers.ranks, list(state.members))
            last = max(now, float(workers.began[is_member].max()))
            if (change := outages.peek(last)) is None:
                now = last
                break
            now = change.time
            self.look(step, just_after(change.deadline))
        else:
            return now
        wasted = None if self._tried is None else max(0.0, now - float(self._tried[is_member].max()))
        request = Request("regroup", state.view.number, step, wasted)
        for rank in workers.ranks[is_member].tolist():
            self._quorum.on_request(rank, request._replace(step=0) if rank in self._lacking else request)
        self._settle(now)
        return now

    def _wait(self, now: float) -> float:
        """Advance a pause to the next loss, return or timeout, and return that time [s]."""
        quorum = self._quorum
        assert quorum.paused_until is not None
        outages = self._cluster.outages
        if outages.peek(quorum.paused_until):
            change = outages.pop()
            now = max(now, change.time)
            self._apply(change)
        elif quorum.paused_until < math.inf:
            now = quorum.paused_until
        else:
            quorum.set_timeout(self._cluster.experiment.scenario.real.join_timeout)
        self._settle(now)
        return now

    def next_change(self) -> tuple[float, float]:
        """Return the first step after which a new view may begin without a further fault, and the first time [s]."""
        return self._quorum.state.next_change()

    def is_between_votes(self, step: int, /) -> bool:
        """Return whether a step had no vote, and further such steps have the same workers until the next fault."""
        workers = self.workers
        will_stop = (workers.began <= workers.stops) & (workers.stops < math.inf)
        return self._loss is None and self._quorum.state.committed < step and not will_stop.any()

    def skip(self, step: int, num_steps: int, seconds: float) -> None:
        """Record `num_steps` skipped steps, which repeat the round that ended with `step`."""
        if self._quorum.state.committed == step:
            self._quorum.commit_all(step + num_steps, self._committed_at + seconds)

    # --- restarts ---------------------------------------------------------------------------------------------

    def rewind(self, step: int, now: float) -> None:
        """Forget all members, because the run goes back to the end of a step."""
        self._quorum = self._quorum.rewound(step, now)
        self._loss = None
        self._tried = None
        self._lacking = set()

    @property
    def join_times(self) -> Collection[float]:
        """The times from which late workers may take part [s]."""
        return self._quorum.state.from_time.values()

    def able(self, ranks: set[int], now: float = math.inf, /) -> set[int]:
        """Return the subset of `ranks` that can restart together at `now` [s]; empty if it is too small."""
        state = self._quorum.state
        eligible = state.eligible(ranks, now)
        return eligible if state.are_enough(eligible) else set()
