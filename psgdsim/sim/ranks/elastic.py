"""The coordinator of a simulated run whose workers may leave and join; only votes take time, one round trip."""

from __future__ import annotations

import itertools
import math
from collections.abc import Callable, Collection, Sequence
from functools import partial
from typing import Any

import simpy

from psgdsim.base.errors import RankFailed
from psgdsim.core.trace import VOTE_EVENT
from psgdsim.core.views.history import ViewHistory
from psgdsim.core.views.protocol import MembershipRequest, View, is_from_older_view
from psgdsim.core.views.quorum import Quorum
from psgdsim.core.views.rules import EvictMember, QuorumState
from psgdsim.scenario.cluster.coordinator import vote_latencies
from psgdsim.scenario.cluster.quorum import start_quorum
from psgdsim.scenario.experiment import Experiment
from psgdsim.sim.disturbances.cluster import SimCluster
from psgdsim.sim.disturbances.faults import SimFaultInjector
from psgdsim.sim.ranks.coroutines import wait
from psgdsim.sim.ranks.membership import SimMembership
from psgdsim.sim.ranks.process import RankProcess


def initial_quorum(experiment: Experiment) -> Quorum:
    """Return the quorum with which a simulation begins."""
    elasticity = experiment.strategy.recovery.elasticity
    assert elasticity is not None
    return start_quorum(experiment, elasticity, experiment.faults)


class ElasticMembership(SimMembership):
    """Membership that connects the simulated workers to a `Quorum`; `fail(rank, error)` ends the run.

    Attributes:
        on_leave: called with each rank of a broken group that stops training, so that no barrier waits for the rank.
    """

    is_elastic = True

    def __init__(
        self,
        cluster: SimCluster,
        faults: SimFaultInjector,
        nodes: Sequence[RankProcess],
        fail: Callable[[int, Exception], None],
    ) -> None:
        self._env = cluster.env
        self._transport = cluster.transport
        self._faults = faults
        self._nodes = nodes
        self._fail = fail
        self._quorum = initial_quorum(cluster.experiment)
        self._latencies = vote_latencies(cluster.experiment.scenario, cluster.physical)
        self._steps = cluster.experiment.strategy.steps
        self.on_leave: Callable[[RankProcess], None] = lambda _node: None
        self._leader_rank = 0
        self._answers: dict[tuple[int, str, int], simpy.Event] = {}  # by rank, kind of request, and view
        self._wake_time: float | None = None

    @property
    def _quorum_state(self) -> QuorumState:
        return self._quorum.state

    @property
    def workers(self) -> set[int]:
        """The members of the view whose group has lost no rank."""
        return self._quorum_state.members

    @property
    def counting_ranks(self) -> set[int]:
        """All members, because an elastic strategy is in lock step and has no servers."""
        return self._quorum_state.members

    @property
    def num_expected(self) -> int:
        """The number of ranks that may still end a step in this view."""
        return len(self._quorum_state.members) + len(self._quorum_state.stranded)

    @property
    def leader(self) -> RankProcess:
        """The member that has ended the most steps; in a tie, the member that got there first."""
        return self._nodes[self._leader_rank]

    @property
    def reporter(self) -> RankProcess:
        """The leader, because any particular worker may be absent."""
        return self.leader

    @property
    def view(self) -> View:
        """The latest view."""
        return self._quorum_state.view

    @property
    def history(self) -> ViewHistory:
        """The views so far."""
        return self._quorum.history

    @property
    def is_paused(self) -> bool:
        """Whether training is paused for lack of workers, until a deadline."""
        return self._quorum.paused_until is not None

    @property
    def has_timed_out(self) -> bool:
        """Whether a pause has lasted for `real.join_timeout`."""
        return self._quorum_state.has_timed_out(self._env.now)

    @property
    def is_over(self) -> bool:
        """Whether a member has ended the last step."""
        return self._quorum.is_over

    # --- requests ---------------------------------------------------------------------------------------------

    async def consult(self, node: RankProcess, request: MembershipRequest) -> Any:
        """Pass on a worker's request, and wait for the answer."""
        if request.kind != "commit":
            return await self._submit_request(node, request)
        up, down = self._latencies[node.rank]
        await node.pause(up, VOTE_EVENT)
        verdict = await self._submit_request(node, request)
        await node.pause(down, VOTE_EVENT)
        return verdict

    async def _submit_request(self, node: RankProcess, request: MembershipRequest) -> Any:
        answer = self._env.event()
        self._answers[node.rank, request.kind, request.view] = answer
        if request.kind == "regroup":
            request = request._replace(lost=tuple(self._transport.lost_peers(node.rank)))
        num_before = self.num_expected
        self._quorum.on_request(node.rank, request)
        if self.num_expected < num_before:
            self._replace_leader()
            self.on_leave(node)
        self._apply_decisions()
        if request.is_watch:
            return await wait(answer)
        with node.log.during("wait"):
            value = await wait(answer)
        view = request.view
        if isinstance(value, View):
            view = value.number
            node.log.step = value.step + 1
            self._faults.begin_step(node.rank, value.step + 1)  # a new member has not begun it before
        node.mailbox.drop_stale(partial(is_from_older_view, view))
        return value

    def describe_waits(self, node: RankProcess) -> list[str]:
        """Describe a worker's pending requests to the coordinator."""
        waits = []
        if node.rank in self._quorum_state.votes:
            waits.append("the others' votes")
        if node.rank in self._quorum_state.waiting:
            waits.append("a new view")
        return waits

    def record_crash(self, node: RankProcess, at_step: int | None) -> None:
        """Report a crash; `at_step` is the step at which the worker is expected back."""
        self._quorum.record_loss(node.rank, node.fate, returns=node.is_returning, at_step=at_step)
        self._replace_leader()
        self._apply_decisions()

    def _replace_leader(self) -> None:
        """Choose a new leader if the current leader is no longer a member."""
        if self._leader_rank not in self._quorum_state.members:
            members = [self._nodes[rank] for rank in sorted(self._quorum_state.members)]
            self._leader_rank = max(members, key=lambda node: node.step, default=self.leader).rank

    def end_step(self, node: RankProcess) -> None:
        """Record that a member has ended a step."""
        if node.step > self.leader.step:
            self._leader_rank = node.rank

    def dismiss_waiting(self) -> None:
        """Dismiss the workers that wait to be admitted."""
        self._quorum.end()
        self._apply_decisions()

    def _apply_decisions(self) -> None:
        """Apply every decision that the quorum can make now."""
        try:
            effects = self._quorum.resolve_requests(float(self._env.now))
        except RankFailed as error:
            self._fail(self.leader.rank, error)
            return
        for effect in effects:
            if isinstance(effect, EvictMember):
                # The evicted worker's own program may be running now.
                self._env.call_soon(partial(self._faults.evict, effect.rank, effect.peer))
            else:
                answer = self._answers.pop((effect.rank, effect.request.kind, effect.request.view))
                answer.succeed(effect.value)
        until = self._quorum.paused_until
        if until is not None and until != self._wake_time:
            self._wake_time = until
            self._env.call_first_at(until, self._wake)

    def _wake(self) -> None:
        if self.is_paused:
            self._apply_decisions()

    # --- skipped steps ----------------------------------------------------------------------------------------

    def next_change(self) -> tuple[float, float]:
        """Return the first step after which a new view may begin without a further fault, and the first time [s]."""
        return self._quorum_state.next_change()

    def commit_until(self, step: int, time: float) -> None:
        """Record that all members vote for the rounds up to a step, with the last vote at `time` [s]."""
        before_rounds = (self._steps.repeats_from or 1) - 1
        if (step - before_rounds) % self._steps.period:  # the local steps of islands have no votes
            return
        self._quorum.commit_all(step, time)

    # --- restarts ---------------------------------------------------------------------------------------------

    def rewind(self, step: int) -> None:
        """Forget all members and requests, because the run goes back to the end of a step."""
        self._quorum = self._quorum.rewind_to(step, float(self._env.now))
        self._answers = {}

    @property
    def join_times(self) -> Collection[float]:
        """The times from which late workers may take part [s]."""
        return self._quorum_state.from_time.values()

    def eligible(self, ranks: set[int], now: float = math.inf) -> set[int]:
        """Return the subset of `ranks` that may take part in the next step at time `now` [s]."""
        return self._quorum_state.eligible(ranks, now)

    def are_enough(self, ranks: set[int], _num_left: int) -> bool:
        """Return whether `ranks` may train without the other workers."""
        return self._quorum_state.are_enough(ranks)

    def admit(self, ranks: Collection[int]) -> None:
        """Make the workers that read a checkpoint the members."""
        down = [node.rank for node in self._nodes if not node.is_up]
        self._quorum_state.admit(ranks, down, gone=[rank for rank in down if not self._nodes[rank].is_returning])
        self._leader_rank = min(ranks)

    def checkpoint_source(self, rank: int, saved: Collection[int]) -> int:
        """Return the rank whose saved state a worker reads: `rank`, or its peer in the first complete group."""
        groups = self._quorum_state.groups
        candidates = map(groups.group_of, itertools.chain([rank], range(0, self._quorum_state.size, groups.size)))
        group = next(group for group in candidates if all(member in saved for member in group))
        return group[rank % groups.size]
