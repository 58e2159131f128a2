"""One collective of a group: a single event while undisturbed, and simulated messages afterwards.

Members claim their links on entry. The last member computes each member's finish time, and all sleep until then.
Other traffic on these links, a link change or a fault makes the collective *fall back* to messages. The same model
then gives the progress of each message, and the network carries the remainder. So nothing is estimated, and a fault
that never happens changes nothing.
"""

from __future__ import annotations

import math
from abc import ABC, abstractmethod
from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final, Protocol, cast

import numpy as np
import simpy

from psgdsim.base.errors import ProgramError
from psgdsim.base.lazy import jax
from psgdsim.base.types import Payload
from psgdsim.base.units import ROUNDING
from psgdsim.core.fast_paths import CollectivePattern, CollectiveSpec
from psgdsim.core.node import Message
from psgdsim.sim.clock import ImmediateEvent
from psgdsim.sim.collectives.results import collective_results
from psgdsim.sim.collectives.routes import GroupRouteCache
from psgdsim.sim.network.fluid import TIME_TOLERANCE
from psgdsim.sim.network.max_min import Floats, Ints
from psgdsim.sim.network.paths import MessageRemainder, uncontended_rate
from psgdsim.sim.network.ring_model import RingTiming, transfer_between
from psgdsim.sim.ranks.coroutines import wait
from psgdsim.sim.ranks.frame_sizes import MessageSizes
from psgdsim.sim.ranks.process import RankProcess
from psgdsim.sim.ranks.services import SimContext

FALLBACK_TAG_PREFIX: Final = "rest of "
"""The prefix added to a collective's tag for the messages sent after a fallback."""


class SizedSender(Protocol):
    """A node that can send a message of given sizes without contents."""

    def frame_sizes(self, payload: Payload) -> MessageSizes:
        """Return a payload's frame size and tensor size [byte]."""

    async def send(self, dst: int, payload: Payload, *, tag: str, sizes: MessageSizes | None = None) -> None:
        """Send a message."""


@dataclass(eq=False)
class CollectiveMember:
    """A rank that has entered an analytic collective.

    Attributes:
        node: the rank's node.
        position: the rank's index in the group.
        value: the rank's contribution.
        start: when the rank entered [s].
        waited: the rank's total waiting time in the run up to `start` [s].
        wake: fires when the rank has finished, or when the collective falls back.
        in_flight: after a fallback, the arrival events of the messages that the network has taken over.
        is_done: whether the rank has finished without a fallback.
    """

    node: RankProcess
    position: int
    value: Payload
    start: float
    waited: float
    wake: ImmediateEvent
    in_flight: list[simpy.Event] = field(default_factory=list)
    is_done: bool = False


class AnalyticCollective(ABC):
    """The base class of collectives that are timed by a model instead of simulated messages.

    Attributes:
        members: the members that have entered, by position.
        has_fallen_back: whether the collective continues with simulated messages.
        has_results: false for a first stage, in which each member gets its own value back.
    """

    has_results = True

    def __init__(self, run: SimContext, routes: GroupRouteCache, exchange: CollectiveSpec, tag: str) -> None:
        self.exchange = exchange
        self.tag = tag
        self.members: dict[int, CollectiveMember] = {}
        self.has_fallen_back = False
        self._fallback_tag = FALLBACK_TAG_PREFIX + tag  # one for all phases: a sender's messages keep their order
        self._run = run
        self._env = run.env
        self._routes = routes
        self._network = run.cluster.network
        self._num_members = len(exchange.ranks)
        self._num_done = 0
        self._last_entry = 0.0
        self._end_time = math.inf
        self._hidden: Floats | None = None
        self._results: Sequence[Any] = ()

    @property
    def is_full(self) -> bool:
        """Whether all members have entered."""
        return len(self.members) == self._num_members

    @property
    def is_over(self) -> bool:
        """Whether all members have finished without a fallback."""
        return self._num_done == self._num_members

    def is_over_by(self, time: float) -> bool:
        """Return whether the collective's last message is known to arrive by `time` [s]."""
        return self._end_time <= time * (1 + TIME_TOLERANCE)

    def check_matches(self, node: RankProcess, value: Payload, tag: str) -> None:
        """Raise unless a further member has the tag, shapes and dtypes of the first."""
        first = next(iter(self.members.values()))
        may_differ = self.exchange.pattern in (CollectivePattern.RING_ALL_GATHER, CollectivePattern.ALL_GATHER)
        if tag != self.tag or not (may_differ or _leaf_types(value) == _leaf_types(first.value)):
            raise ProgramError(
                f"rank {node.rank}: collective {_describe_call(tag, value)}: expected the same as on rank "
                f"{first.node.rank}, {_describe_call(self.tag, first.value)}"
            )

    async def participate(self, node: RankProcess, position: int, value: Payload) -> Any:
        """Take part, and return this member's result."""
        if not self.has_fallen_back and (self._lost_peer(node) is not None or not self._claim_links(position)):
            self.fall_back()
        member = CollectiveMember(node, position, value, node.now, node.log.waited, ImmediateEvent(self._env))
        self.members[position] = member
        self._last_entry = node.now
        if self.is_full and self.has_results:
            values = [self.members[index].value for index in range(self._num_members)]
            self._results = await collective_results(self.exchange.pattern, values, node.compute)
        if not self.has_fallen_back:
            await self._wait_for_wake(member)
        if not member.is_done:
            await self._finish_with_messages(member)
        return self._results[position] if self.has_results else value

    def _lost_peer(self, node: RankProcess) -> int | None:
        lost = self._run.cluster.transport.lost_peers(node.rank)
        return min((peer for peer in lost if peer in self.exchange.ranks), default=None)

    # --- as one event -----------------------------------------------------------------------------------------

    async def _wait_for_wake(self, member: CollectiveMember) -> None:
        if self.is_full:
            self._schedule_finishes()
        member.node.log.enter("wait")
        try:
            await wait(member.wake)
        except GeneratorExit:  # its messages in flight outlive it, and the others must wait for the next in vain
            self.fall_back()
            raise
        finally:
            member.node.log.leave("wait")

    def _start_times(self) -> Floats:
        """Return each member's entry time [s]; members that have not entered get a time just after now."""
        starts = np.full(self._num_members, self._env.now * (1 + 1e-9) + 1e-9)
        starts[list(self.members)] = [member.start for member in self.members.values()]
        return starts

    def _schedule_finishes(self) -> None:
        timing, sent = self._timing_and_sizes()
        self._end_time = float(timing.ends.max())
        for position, end in enumerate(timing.ends.tolist()):
            finish = partial(self._finish_member, self.members[position], timing, sent)
            self._env.timeout(max(0.0, end - self._env.now)).callbacks.append(finish)

    def _finish_member(self, member: CollectiveMember, timing: RingTiming, sent: Ints, _timer: simpy.Event) -> None:
        if self.has_fallen_back:
            return
        member.is_done = True
        self._num_done += 1
        self._log_transfer(member, timing, sent)
        self._release_links(member.position)
        if self.is_over:
            self._run.cluster.link_stats.book_traffic(timing.traffic)
        member.wake.fire()

    def _log_transfer(self, member: CollectiveMember, timing: RingTiming, sent: Ints) -> None:
        log = member.node.log
        # The whole collective was logged as a wait, except where the rank has computed beside it.
        transfer = timing.transfer[member.position] - self._hidden_transfer(timing)[member.position]
        log.charge_wait("transfer", min(max(float(transfer), 0.0), log.waited - member.waited))
        log.count_sent(*sent[member.position].tolist())
        if log.has_timeline or log.budget.has_faults:
            self._add_events(member, sent)

    def _hidden_transfer(self, timing: RingTiming) -> Floats:
        """Return each member's transfer time during its computations [s], up to the first member's end."""
        if self._hidden is None:
            starts = self._start_times()
            busy = np.zeros_like(starts)
            for position, member in self.members.items():
                busy[position] = self._env.now - member.start - (member.node.log.waited - member.waited)
            busy[busy < ROUNDING * self._env.now] = 0.0
            self._hidden = transfer_between(starts, starts + busy, timing.gaps()) if busy.any() else busy
        return self._hidden

    def _add_events(self, member: CollectiveMember, sent: Ints, /) -> None:
        """Record a member's part in the form that `TraceEvent` describes."""
        node = member.node
        nbytes = int(sent[member.position, 0])
        successor = self.exchange.ranks[(member.position + 1) % self._num_members]
        path = self._network.path(node.host, self._run.nodes[successor].host)
        end = self._env.now if self.has_fallen_back else self._end_time
        if rate := path.goodput * uncontended_rate(path, self._network.bandwidths):
            end = min(end, self._last_entry + path.delay + 8.0 * nbytes / rate)
        node.log.add_event("send", self.tag, self._last_entry, end=end, peer=successor, nbytes=nbytes)
        node.log.add_event("receive", self.tag, self._last_entry, peer=-1 - self.exchange.ranks[0])

    # --- as messages ------------------------------------------------------------------------------------------

    def fall_back(self) -> None:
        """Account for the traffic so far, and continue with individually simulated messages."""
        if self.has_fallen_back or self.is_over:
            return
        self.has_fallen_back = True
        for position in self.members:
            self._release_links(position)
        unfinished = [member for member in self.members.values() if not member.is_done]
        if unfinished and (so_far := self._hand_over(unfinished)):
            self._run.cluster.link_stats.book_traffic(so_far[0].traffic)
            for member in unfinished:
                self._log_transfer(member, *so_far)
        for member in unfinished:
            member.wake.succeed()

    def _send_remainder(
        self, member: CollectiveMember, dst: int, tag: str, nbytes: int, rest: MessageRemainder
    ) -> None:
        """Let the network carry the rest of a member's message to the position `dst`."""
        rank = self.exchange.ranks[dst % self._num_members]
        message = Message(member.node.rank, tag, None)
        member.in_flight.append(self._run.cluster.transport.send_remainder(rank, message, nbytes, rest))

    async def _await_in_flight(self, member: CollectiveMember) -> None:
        with member.node.log.during("transfer"):
            await member.node.gather(*(_await_event(event) for event in member.in_flight))

    async def _send(self, member: CollectiveMember, dst: int, tag: str, sizes: Ints) -> None:
        rank = self.exchange.ranks[dst % self._num_members]
        await cast(SizedSender, member.node).send(rank, None, tag=tag, sizes=tuple(sizes.tolist()))

    def lose_peer(self, position: int, peer: int, cause: str) -> None:  # noqa: B027 - messages fail by themselves
        """Fail a member that waits for a peer that is gone."""

    # --- for each pattern -------------------------------------------------------------------------------------

    @abstractmethod
    def uses_link(self, link: int) -> bool:
        """Return whether the collective's timing depends on a link."""

    @abstractmethod
    def _claim_links(self, position: int) -> bool:
        """Claim the links of a member that enters; return False if other traffic is in the way."""

    @abstractmethod
    def _release_links(self, position: int) -> None:
        """Release the links of a member."""

    @abstractmethod
    def _timing_and_sizes(self) -> tuple[RingTiming, Ints]:
        """Return the timing, and the sizes that each member counts on finishing; all members have entered."""

    @abstractmethod
    def _hand_over(self, unfinished: Sequence[CollectiveMember]) -> tuple[RingTiming, Ints] | None:
        """Hand messages in flight to the network. Return `_timing_and_sizes` until now; None if nothing was sent."""

    @abstractmethod
    async def _finish_with_messages(self, member: CollectiveMember) -> None:
        """Send and receive a member's remaining messages."""


async def _await_event(event: simpy.Event) -> None:
    await wait(event)


def _leaf_types(value: Payload) -> list[tuple[Any, Any]]:
    return [(leaf.dtype, leaf.shape) for leaf in jax.tree.leaves(value)]


def _describe_call(tag: str, value: Payload) -> str:
    return f"{tag!r} of " + ", ".join(f"{dtype}{list(shape)}" for dtype, shape in _leaf_types(value))
