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
from psgdsim.core.fast_paths import CollectivePattern, CollectiveSpec
from psgdsim.core.trace import LATENCY_EVENT
from psgdsim.sim.collectives.analytic import AnalyticCollective, CollectiveMember, SizedSender
from psgdsim.sim.collectives.frames import first_frames, part_frame_sizes, part_lengths, ring_sent_sizes
from psgdsim.sim.collectives.routes import GroupRouteCache
from psgdsim.sim.network.chunked_ring import streams_critical_path
from psgdsim.sim.network.max_min import Floats, Ints
from psgdsim.sim.network.paths import MessageRemainder
from psgdsim.sim.network.ring_model import RingModel, RingRoutes, RingTiming
from psgdsim.sim.ranks.coroutines import wait
from psgdsim.sim.ranks.services import SimContext


class _BaseAnalyticRing(AnalyticCollective):
    """A ring along `ring_routes`; if that is None, the ring uses simulated messages from the start."""

    def __init__(
        self, run: SimContext, routes: GroupRouteCache, exchange: CollectiveSpec, tag: str, hops: RingRoutes | None
    ) -> None:
        super().__init__(run, routes, exchange, tag)
        self.has_fallen_back = hops is None
        self._ring_routes = cast(RingRoutes, hops)

    def uses_link(self, link: int) -> bool:
        return link in self._ring_routes.links

    def _claim_links(self, position: int) -> bool:
        path = self._ring_routes.paths[position]
        return self._network.claims.claim(self, path.links, self._env.now + path.delay)

    def _release_links(self, position: int) -> None:
        self._network.claims.release(self, self._ring_routes.paths[position].links)

    @cached_property
    def _first_frames(self) -> Ints:
        first = next(iter(self.members.values()))
        lengths = part_lengths(first.value.shape[0], self._num_members)
        parts = part_frame_sizes(cast(SizedSender, first.node).frame_sizes, first.value, lengths)
        return first_frames(self.exchange.pattern, parts)


class AnalyticRing(_BaseAnalyticRing):
    """A ring that forwards whole parts."""

    def __init__(
        self, run: SimContext, routes: GroupRouteCache, exchange: CollectiveSpec, tag: str, hops: RingRoutes | None
    ) -> None:
        super().__init__(run, routes, exchange, tag, hops)
        self._num_begun = [0] * self._num_members  # each member's messages before the fallback
        self._num_arrived = [0] * self._num_members

    def _first_frame(self, position: int) -> Ints:
        """Return the sizes of a member's first message."""
        if self.exchange.pattern is not CollectivePattern.RING_ALL_GATHER:
            return cast(Ints, self._first_frames[position])
        if position not in self.members:  # its payload is not in the ring yet
            return np.zeros(2, np.int64)
        member = self.members[position]
        return np.array(cast(SizedSender, member.node).frame_sizes(member.value))

    def _model_and_frames(self) -> tuple[RingModel, Ints]:
        frames = np.array([self._first_frame(position) for position in range(self._num_members)])
        return self._routes.ring_model(self.exchange, self._ring_routes, frames), frames

    def _timing_and_sizes(self) -> tuple[RingTiming, Ints]:
        ring, frames = self._model_and_frames()
        return ring.timing(self._start_times()), ring_sent_sizes(frames, self.exchange.num_phases)

    def _hand_over(self, unfinished: Sequence[CollectiveMember]) -> tuple[RingTiming, Ints]:
        ring, frames = self._model_and_frames()
        state = ring.state_at(self._start_times(), self._env.now)
        self._num_begun = state.num_begun.tolist()
        self._num_arrived = state.num_arrived.tolist()
        for member in unfinished:
            position = member.position
            phase = self._num_arrived[position]
            if phase < self._num_begun[position]:
                nbytes = int(frames[(position - phase) % self._num_members, 0])
                rest = MessageRemainder(float(state.delay[position]), float(state.bits_left[position]))
                self._send_remainder(member, position + 1, self._fallback_tag, nbytes, rest)
        return state.timing, ring_sent_sizes(frames, state.num_begun)

    async def _finish_with_messages(self, member: CollectiveMember) -> None:
        node = member.node
        first = self._num_begun[member.position]
        if first:
            await node.gather(self._await_in_flight(member), self._receive(member, first - 1))
        for phase in range(first, self.exchange.num_phases):
            sizes = self._first_frame((member.position - phase) % self._num_members)
            sending = self._send(member, member.position + 1, self._fallback_tag, sizes)
            await node.gather(sending, self._receive(member, phase))
        # The other patterns end with a kernel.
        if node.thaw is not None and self.exchange.pattern is not CollectivePattern.RING_ALL_GATHER:
            await node.sleep_until(node.thaw)

    async def _receive(self, member: CollectiveMember, phase: int) -> None:
        src = member.position - 1
        if phase >= self._num_arrived[src]:
            await member.node.recv(self.exchange.ranks[src], tag=self._fallback_tag)


class AnalyticChunkedRing(_BaseAnalyticRing):
    """A ring that forwards chunks. The bytes are counted once all members have entered.

    There are too many chunks to simulate. After a fallback, each member therefore sends its remaining data as one long
    message, a *stream*, once all members have entered. The ring ends with the slowest stream, but not before one chunk
    has made all hops.
    """

    def __init__(
        self, run: SimContext, routes: GroupRouteCache, exchange: CollectiveSpec, tag: str, hops: RingRoutes | None
    ) -> None:
        super().__init__(run, routes, exchange, tag, hops)
        self._send_starts: Floats | None = None  # by member [s]; None if the ring fell back before all entered
        self._num_streaming = self._num_members
        self._stream_seconds = np.zeros(self._num_members)  # of each stream
        self._hops_end = 0.0
        self._waiting: dict[int, simpy.Event] = {}

    @cached_property
    def _sent_sizes(self) -> Ints:
        return ring_sent_sizes(self._first_frames, self.exchange.num_phases)

    @cached_property
    def _ring_model(self) -> RingModel:
        return self._routes.ring_model(self.exchange, self._ring_routes, self._first_frames)

    def _timing_and_sizes(self) -> tuple[RingTiming, Ints]:
        starts = self._start_times()
        self._send_starts = starts
        if self._network.slow_start is not None:
            self._send_starts = starts + self._network.slow_start.extra_delays(
                self._ring_routes.paths, self._sent_sizes[:, 0], starts
            )
        for member in self.members.values():
            member.node.log.count_sent(*self._sent_sizes[member.position].tolist())
        timing = self._ring_model.timing(self._send_starts)
        return replace(timing, transfer=timing.transfer + self._send_starts - starts), np.zeros_like(self._sent_sizes)

    @cached_property
    def _uncontended_seconds(self) -> Floats:
        """The time of each member's stream without other traffic [s]."""
        seconds: Floats = self._ring_routes.delay + 8.0 * self._sent_sizes[:, 0] * self._ring_routes.seconds_per_bit
        return seconds

    def _add_events(self, member: CollectiveMember, _sent: Ints, /) -> None:
        super()._add_events(member, self._sent_sizes)

    def _hand_over(self, unfinished: Sequence[CollectiveMember]) -> tuple[RingTiming, Ints] | None:
        if self._send_starts is None:
            return None
        now = self._env.now
        state = self._ring_model.state_at(self._send_starts, now)
        self._num_streaming = len(unfinished)
        for member in unfinished:
            position = member.position
            if state.num_arrived[position] < self.exchange.num_phases:
                delay = max(0.0, float(self._send_starts[position] + self._ring_routes.delay[position]) - now)
                rest = MessageRemainder(delay, float(state.unsent[position]))
                self._send_remainder(member, position + 1, self.tag, int(self._sent_sizes[position, 0]), rest)
        self._hops_end = min(self._end_time, self._last_entry + self._critical_path(self._uncontended_seconds))
        return state.timing, np.zeros_like(self._sent_sizes)

    async def _finish_with_messages(self, member: CollectiveMember) -> None:
        node = member.node
        src = (member.position - 1) % self._num_members
        if self._send_starts is None:
            await self._send_stream(member)
        else:
            await self._await_in_flight(member)
        if self._send_starts is None or self.members[src].in_flight:
            await node.recv(self.exchange.ranks[src], tag=self.tag)
        with node.log.during("transfer"):
            await self._wait_for_all(member)
            await node.pause(self._hops_left, LATENCY_EVENT)

    async def _send_stream(self, member: CollectiveMember) -> None:
        with member.node.log.during("wait"):
            await self._wait_for_all(member)
        start = self._env.now
        await self._send(member, member.position + 1, self.tag, self._sent_sizes[member.position])
        self._stream_seconds[member.position] = self._env.now - start

    @cached_property
    def _hops_left(self) -> float:
        """How much longer a chunk's hops take than the slowest stream, which has just arrived [s]."""
        if self._send_starts is not None:
            return max(0.0, self._hops_end - self._env.now)
        slowest = float(self._stream_seconds.max())
        left = self._critical_path(self._stream_seconds) - slowest
        return left if left > ROUNDING * slowest else 0.0

    def _critical_path(self, seconds: Floats) -> float:
        hosts = [self._run.nodes[rank].host for rank in self.exchange.ranks]
        paths = list(itertools.starmap(self._network.path, itertools.pairwise([*hosts, hosts[0]])))
        model = self._network.model.for_ring(has_tcp=any(path.is_tcp for path in paths))
        delays = np.array([path.delay for path in paths])
        return float(streams_critical_path(self.exchange, model, self._sent_sizes[0], delays, seconds))

    async def _wait_for_all(self, member: CollectiveMember) -> None:
        rank = member.node.rank
        if (peer := self._lost_peer(member.node)) is not None:
            raise PeerLost(rank, peer, self._run.cluster.transport.lost_peers(rank)[peer])
        if len(self._waiting) + 1 == self._num_streaming:
            for event in self._waiting.values():
                event.succeed()
            self._waiting = {}
            return
        waiting = self._waiting
        waiting[member.position] = self._env.event()
        try:
            await wait(waiting[member.position])
        finally:
            waiting.pop(member.position, None)

    def lose_peer(self, position: int, peer: int, cause: str) -> None:
        """Fail a member that waits for a peer that is gone."""
        if position in self._waiting:
            event = self._waiting.pop(position)
            event.fail(PeerLost(self.exchange.ranks[position], peer, cause))
            event.defused = True  # the rank may be cancelled before it sees this
