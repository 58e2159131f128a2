"""A rank whose messages are no faster than the scenario's links."""

from __future__ import annotations

import time
from collections import defaultdict, deque
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from psgdsim.base.errors import PeerLost
from psgdsim.base.types import Payload
from psgdsim.core import wire
from psgdsim.real.control import emulation
from psgdsim.real.control.channel import Channel
from psgdsim.real.net.frames import Frame, Sending
from psgdsim.real.worker.paced_node import Answer, PacedNode
from psgdsim.scenario.experiment import Experiment

MAX_MADE_UP: Final = 5e-3
"""A frame's send time is backdated by its sender's wake-up delay, up to this limit [s]."""


class Lane(NamedTuple):
    """A FIFO stream of frames, identified by its sender and by whether the frames are multicast."""

    src: int
    is_group: bool


class ShapedNode(PacedNode):
    """A paced rank whose frames take the time of the scenario's links, too.

    A frame crosses the socket at once. The receiver holds it back, and the sender waits, until it would have arrived.
    """

    def __init__(self, channel: Channel, experiment: Experiment, *arguments: Any, **settings: Any) -> None:
        self._has_bursts = experiment.scenario.network.burst is not None
        self._held: dict[Lane, deque[tuple[wire.Header, Payload]]] = defaultdict(deque)
        self._due: dict[Lane, deque[float]] = defaultdict(deque)  # the emulated arrivals, by `perf_counter` [s]
        self._in_flight: dict[object, Answer] = {}  # by write
        self._group: tuple[int, ...] = ()  # the receivers of the latest multicast
        self._packed_at = 0.0
        self._overslept = 0.0
        super().__init__(channel, experiment, *arguments, **settings)

    async def multicast(self, dsts: Sequence[int], payload: Payload, *, tag: str) -> None:
        """Send one payload to several ranks, at the cost that the topology says."""
        self._group = tuple(map(int, dsts))
        await super().multicast(dsts, payload, tag=tag)

    def _in_order(self, dsts: Sequence[int]) -> Sequence[int]:
        return super()._in_order(dsts) if self._has_bursts else dsts  # as in a simulation

    def _pack(self, payload: Payload, tag: str, group: int = 0) -> Frame:
        # A late notice is an artifact of the emulation, and the delay would accumulate over the hops of a ring.
        self._packed_at = time.perf_counter() - self._overslept
        return super()._pack(payload, tag, group)

    def _begin(self, dst: int, frame: Frame, *, copies: int = 0) -> Sending:
        is_group = copies > 0
        if not is_group and dst in self._mesh.lost:
            raise PeerLost(self.rank, dst, self._mesh.lost[dst])
        dsts = self._group if is_group else (int(dst),)
        work = emulation.Sending(next(self._numbers), dsts, frame.nbytes, is_group)
        answer = self._ask(work, self._packed_at)
        sending = super()._begin(dst, frame, copies=copies)
        self._in_flight[sending.write] = answer
        return sending

    async def _finish(self, sending: Sending) -> None:
        with self.log.during("transfer"):
            _, loss = await self._in_flight.pop(sending.write)
            if loss:
                raise PeerLost(self.rank, sending.dst, loss)
            sending.write.has_begun = True  # it must go even if this is cancelled: the receiver counts frames
            await super()._finish(sending)

    def _handle_notice(self, notice: emulation.Notice, due: float) -> None:
        self._overslept = min(time.perf_counter() - due, MAX_MADE_UP)
        if not isinstance(notice, emulation.Arrived):
            super()._handle_notice(notice, due)
        elif notice.src not in self._mesh.lost and self._mesh.is_attached(self):
            lane = Lane(notice.src, notice.is_group)
            self._due[lane].append(due)
            self._release(lane)

    def deliver(self, header: wire.Header, payload: Payload) -> None:
        """Hold a frame until it is due."""
        if header.src in self._mesh.lost:
            return
        self.log.enter("transfer")
        lane = Lane(header.src, is_group=header.group > 0)
        self._held[lane].append((header, payload))
        self._release(lane)

    def _release(self, lane: Lane) -> None:
        """Deliver the frames that have arrived both over the socket and in the emulation; either may come first."""
        held = self._held[lane]
        due = self._due[lane]
        while held and due:
            late = time.perf_counter() - due.popleft()
            self._lag.note("messages", late, self.now)
            self.log.leave("transfer")
            super().deliver(*held.popleft())

    def lose(self, peer: int, cause: str) -> None:
        """Drop a lost peer and its frames in flight."""
        for lane in (Lane(peer, is_group=False), Lane(peer, is_group=True)):
            dropped = self._held.pop(lane, ())
            self.log.leave_several(len(dropped))
            self._due.pop(lane, None)
        super().lose(peer, cause)
