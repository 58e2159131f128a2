"""Analytic ring collectives, which forward whole parts or chunks."""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from dataclasses import replace
from functools import cached_property
from typing import cast

import numpy as np
import simpy

from psgdsim.base.errors import PeerLost
from psgdsim.base.units import ROUNDING
from psgdsim.core.fast_paths import Exchange, Pattern
from psgdsim.core.trace import HOPS
from psgdsim.sim.collectives.frames import first_frames, frames_of, part_lengths, sent_around
from psgdsim.sim.collectives.meeting import Meeting, Member, Sender
from psgdsim.sim.collectives.routes import Routes
from psgdsim.sim.network.max_min import Floats, Ints
from psgdsim.sim.network.paths import Rest
from psgdsim.sim.network.ring_in_chunks import chain_of_streams
from psgdsim.sim.network.ring_model import Course, Ring, Ways
from psgdsim.sim.ranks.coroutines import wait
from psgdsim.sim.ranks.services import Run


class _AnyRing(Meeting):
    """A ring along `ring_routes`; if that is None, the ring uses simulated messages from the start."""

    def __init__(self, run: Run, routes: Routes, exchange: Exchange, tag: str, ways: Ways | None) -> None:
        super().__init__(run, routes, exchange, tag)
        self.is_cut = ways is None
        self._ways = cast(Ways, ways)

    def uses(self, link: int) -> bool:
        return link in self._ways.links

    def _claim(self, place: int) -> bool:
        path = self._ways.paths[place]
        return self._network.claims.claim(self, path.links, self._env.now + path.delay)

    def _release(self, place: int) -> None:
        self._network.claims.release(self, self._ways.paths[place].links)

    @cached_property
    def _parts(self) -> Ints:
        first = next(iter(self.members.values()))
        lengths = part_lengths(first.value.shape[0], self._num)
        parts = frames_of(cast(Sender, first.node).frame_sizes, first.value, lengths)
        return first_frames(self.exchange.pattern, parts)


class RingMeeting(_AnyRing):
    """A ring that forwards whole parts."""

    def __init__(self, run: Run, routes: Routes, exchange: Exchange, tag: str, ways: Ways | None) -> None:
        super().__init__(run, routes, exchange, tag, ways)
        self._num_begun = [0] * self._num  # each member's messages before the fallback
        self._num_arrived = [0] * self._num

    def _frame(self, place: int) -> Ints:
        """Return the sizes of a member's first message."""
        if self.exchange.pattern is not Pattern.RING_ALL_GATHER:
            return cast(Ints, self._parts[place])
        if place not in self.members:  # its payload is not in the ring yet
            return np.zeros(2, np.int64)
        member = self.members[place]
        return np.array(cast(Sender, member.node).frame_sizes(member.value))

    def _ring(self) -> tuple[Ring, Ints]:
        frames = np.array([self._frame(place) for place in range(self._num)])
        return self._routes.ring(self.exchange, self._ways, frames), frames

    def _course(self) -> tuple[Course, Ints]:
        ring, frames = self._ring()
        return ring.course(self._starts()), sent_around(frames, self.exchange.num_phases)

    def _hand_over(self, unfinished: Sequence[Member]) -> tuple[Course, Ints]:
        ring, frames = self._ring()
        state = ring.until(self._starts(), self._env.now)
        self._num_begun = state.num_begun.tolist()
        self._num_arrived = state.num_arrived.tolist()
        for member in unfinished:
            place = member.place
            phase = self._num_arrived[place]
            if phase < self._num_begun[place]:
                nbytes = int(frames[(place - phase) % self._num, 0])
                rest = Rest(float(state.delay[place]), float(state.left[place]))
                self._take_over(member, place + 1, self._tag_of_rest, nbytes, rest)
        return state.course, sent_around(frames, state.num_begun)

    async def _send_rest(self, member: Member) -> None:
        node = member.node
        first = self._num_begun[member.place]
        if first:
            await node.gather(self._await_in_flight(member), self._receive(member, first - 1))
        for phase in range(first, self.exchange.num_phases):
            sizes = self._frame((member.place - phase) % self._num)
            sending = self._send(member, member.place + 1, self._tag_of_rest, sizes)
            await node.gather(sending, self._receive(member, phase))
        if node.thaw is not None and self.exchange.pattern is not Pattern.RING_ALL_GATHER:  # a kernel comes last
            await node.sleep_until(node.thaw)

    async def _receive(self, member: Member, phase: int) -> None:
        src = member.place - 1
        if phase >= self._num_arrived[src]:
            await member.node.recv(self.exchange.ranks[src], tag=self._tag_of_rest)


class ChunkedRingMeeting(_AnyRing):
    """A ring that forwards chunks. Its bytes count once all members have entered.

    There are too many chunks to simulate. After a fallback, each member therefore sends its remaining data as one long
    message, a *stream*, once all members have entered. The ring ends with the slowest stream, but not before one chunk
    has made all hops.
    """

    def __init__(self, run: Run, routes: Routes, exchange: Exchange, tag: str, ways: Ways | None) -> None:
        super().__init__(run, routes, exchange, tag, ways)
        self._begins: Floats | None = None  # by member [s]; None if the ring fell back before all entered
        self._full_at = 0.0
        self._num_streaming = self._num
        self._seconds = np.zeros(self._num)  # of each stream
        self._hops_end = 0.0
        self._waiting: dict[int, simpy.Event] = {}

    @cached_property
    def _sent(self) -> Ints:
        return sent_around(self._parts, self.exchange.num_phases)

    @cached_property
    def _ring(self) -> Ring:
        return self._routes.ring(self.exchange, self._ways, self._parts)

    def _course(self) -> tuple[Course, Ints]:
        starts = self._starts()
        self._full_at = self._env.now
        self._begins = starts
        if self._network.slow_start is not None:
            self._begins = starts + self._network.slow_start.waits(self._ways.paths, self._sent[:, 0], starts)
        for member in self.members.values():
            member.node.log.count_sent(*self._sent[member.place].tolist())
        course = self._ring.course(self._begins)
        return replace(course, transfer=course.transfer + self._begins - starts), np.zeros_like(self._sent)

    def _count(self, member: Member, course: Course, sent: Ints) -> None:
        super()._count(member, course, sent)
        if member.node.log.has_timeline:
            self._add_events(member)

    @cached_property
    def _alone(self) -> Floats:
        """The time of each member's stream without other traffic [s]."""
        seconds: Floats = self._ways.delay + 8.0 * self._sent[:, 0] * self._ways.pace
        return seconds

    def _add_events(self, member: Member) -> None:
        log = member.node.log
        place = member.place
        end = min(self._full_at + float(self._alone[place]), self._env.now if self.is_cut else self._end)
        successor = self.exchange.ranks[(place + 1) % self._num]
        log.add_event("send", self.tag, self._full_at, end=end, peer=successor, nbytes=int(self._sent[place, 0]))
        log.add_event("receive", self.tag, self._full_at)

    def _hand_over(self, unfinished: Sequence[Member]) -> tuple[Course, Ints] | None:
        if self._begins is None:
            return None
        now = self._env.now
        state = self._ring.until(self._begins, now)
        self._num_streaming = len(unfinished)
        for member in unfinished:
            place = member.place
            if state.num_arrived[place] < self.exchange.num_phases:
                delay = max(0.0, float(self._begins[place] + self._ways.delay[place]) - now)
                rest = Rest(delay, float(state.unsent[place]))
                self._take_over(member, place + 1, self.tag, int(self._sent[place, 0]), rest)
        self._hops_end = min(self._end, self._full_at + self._chain(self._alone))
        return state.course, np.zeros_like(self._sent)

    async def _send_rest(self, member: Member) -> None:
        node = member.node
        src = (member.place - 1) % self._num
        if self._begins is None:
            await self._stream(member)
        else:
            await self._await_in_flight(member)
        if self._begins is None or self.members[src].in_flight:
            await node.recv(self.exchange.ranks[src], tag=self.tag)
        with node.log.during("transfer"):
            await self._wait_for_all(member)
            await node.pause(self._hops_left, HOPS)

    async def _stream(self, member: Member) -> None:
        with member.node.log.during("wait"):
            await self._wait_for_all(member)
        start = self._env.now
        await self._send(member, member.place + 1, self.tag, self._sent[member.place])
        self._seconds[member.place] = self._env.now - start

    @cached_property
    def _hops_left(self) -> float:
        """How much longer a chunk's hops take than the slowest stream, which has just arrived [s]."""
        if self._begins is not None:
            return max(0.0, self._hops_end - self._env.now)
        slowest = float(self._seconds.max())
        left = self._chain(self._seconds) - slowest
        return left if left > ROUNDING * slowest else 0.0

    def _chain(self, seconds: Floats) -> float:
        hosts = [self._run.nodes[rank].host for rank in self.exchange.ranks]
        delays = np.array([self._network.path(*ends).delay for ends in itertools.pairwise([*hosts, hosts[0]])])
        return float(chain_of_streams(self.exchange, self._network.model, self._sent[0], delays, seconds))

    async def _wait_for_all(self, member: Member) -> None:
        rank = member.node.rank
        if (peer := self._lost_peer(member.node)) is not None:
            raise PeerLost(rank, peer, self._run.cluster.transport.lost_by(rank)[peer])
        if len(self._waiting) + 1 == self._num_streaming:
            for event in self._waiting.values():
                event.succeed()
            self._waiting = {}
            return
        waiting = self._waiting
        waiting[member.place] = self._env.event()
        try:
            await wait(waiting[member.place])
        finally:
            waiting.pop(member.place, None)

    def lose(self, place: int, peer: int, cause: str) -> None:
        """Fail a member that waits for a peer that is gone."""
        if place in self._waiting:
            event = self._waiting.pop(place)
            event.fail(PeerLost(self.exchange.ranks[place], peer, cause))
            event.defused = True  # the rank may be cancelled before it sees this
