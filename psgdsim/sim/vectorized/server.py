"""The server of vectorized workers, which receives from or sends to all workers in one operation."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, NamedTuple, Protocol, cast

import numpy as np
import simpy

from psgdsim.base.arrays.per_rank import Each, EngineNotApplicable, PerRank
from psgdsim.base.types import Payload
from psgdsim.core import wire
from psgdsim.core.node import Message, Take, snapshot
from psgdsim.core.trace import RankReport
from psgdsim.sim.network.max_min import Floats
from psgdsim.sim.node.services import NodeContext
from psgdsim.sim.node.sim_node import SimNode
from psgdsim.sim.ranks.coroutines import wait
from psgdsim.sim.values import DigestCache
from psgdsim.sim.vectorized.burst import VectorizedBurst


class _BurstReceiver(Protocol):
    hosts: list[int]

    def on_burst_start(self, src: int, tag: str) -> None: ...
    def on_burst_end(self, burst: VectorizedBurst, src: int, nbytes: int) -> None: ...


class _ReceivedBurst(NamedTuple):
    """The messages of all workers: one payload with a row per worker, and the arrival times [s]."""

    payload: Payload
    arrivals: Floats


class VectorizedServerNode(SimNode):
    """A server in the vectorized engine."""

    def __init__(self, run: NodeContext, rank: int) -> None:
        super().__init__(run, rank)
        self._workers = range(self.world_size)
        self._received: dict[str, _ReceivedBurst] = {}  # by tag
        self._awaited: dict[str, simpy.Event] = {}

    def _check_peer(self, dst: int) -> None:
        if dst in self._workers:
            raise EngineNotApplicable(f"rank {self.rank} sends to rank {dst} alone")
        super()._check_peer(dst)

    async def recv_each(self, srcs: Sequence[int], take: Take, *, tag: str) -> Sequence[Any]:
        """Receive from all workers, and call `take` once for all messages."""
        if srcs != self._workers:
            return await super().recv_each(srcs, take, tag=tag)
        start = self.now
        if tag not in self._received:
            self._awaited[tag] = self._env.event()
            with self.log.during("wait"):
                await wait(self._awaited[tag])
        payload, arrivals = self._received.pop(tag)
        arrived_at = self.now
        num_events = len(self.log.events)
        result = await take(Message(cast(int, PerRank(srcs)), tag, payload))
        if self.now != arrived_at:
            raise EngineNotApplicable(f"rank {self.rank} takes its time for each message")
        self._repeat_events(num_events, np.sort(np.maximum(arrivals, start)).tolist())
        return cast(Sequence[Any], Each(result, len(srcs)))

    def _repeat_events(self, first: int, times: Sequence[float]) -> None:
        """Replicate the events of handling one rank's message for all ranks, at each message's arrival time."""
        done = self.log.events[first:]
        del self.log.events[first:]
        for time in times:
            for event in done:
                self.log.add_event(event.kind, event.name, time, end=time)

    def receive_burst(self, tag: str, burst: VectorizedBurst, starts: Floats, nbytes: int) -> None:
        """Take the messages of `nbytes` each that all workers have sent at the times `starts` [s]."""
        for peer, (start, end) in enumerate(zip(starts.tolist(), burst.ends.tolist(), strict=True)):
            self.log.add_event("receive", tag, start, end=end, peer=peer, nbytes=nbytes)
        if tag in self._received:
            raise EngineNotApplicable(f"messages {tag!r} wait for rank {self.rank}")
        self._received[tag] = _ReceivedBurst(burst.payload, burst.ends)
        arrived = self._awaited.pop(tag, None)
        if arrived is not None:
            arrived.succeed()  # not immediately: the senders continue first

    async def send_each(self, dsts: Sequence[int], payload: Payload, *, tag: str) -> None:
        """Send to all workers."""
        if dsts != self._workers:
            await super().send_each(dsts, payload, tag=tag)
            return
        workers = cast(_BurstReceiver, self._run.nodes[0])
        num = len(dsts)
        start = self.now
        nbytes, tensor_nbytes = self.frame_sizes(payload)
        wire.check_tag(tag)
        self.log.count_sent(num * nbytes, num * tensor_nbytes)
        workers.on_burst_start(self.rank, tag)
        burst = VectorizedBurst(self._env, self._run.cluster.network, snapshot(payload), lambda _: None, lambda _: None)
        with self._transport.busy(), self.log.during("transfer"):
            burst.send([self.host] * num, workers.hosts, nbytes, np.full(num, start))
            await wait(burst.done)
        for dst, end in zip(dsts, burst.ends.tolist(), strict=True):
            self.log.add_event("send", tag, start, end=end, peer=dst, nbytes=nbytes)
        workers.on_burst_end(burst, self.rank, nbytes)

    def reports(self, read: Callable[[Any], Any], digests: DigestCache | None) -> list[RankReport]:
        """Return the report of this rank, in which each worker's part of a burst is a message."""
        [report] = super().reports(read, digests)
        report.unread += self.world_size * len(self._received)
        return [report]
