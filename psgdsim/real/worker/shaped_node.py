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
from psgdsim.real.control.channel import ControlChannel
from psgdsim.real.net.frames import InFlightFrame, PackedFrame
from psgdsim.real.worker.paced_node import PacedNode, WorkFuture
from psgdsim.scenario.experiment import Experiment

MAX_BACKDATING: Final = 5e-3
"""A frame's send time is backdated by the sender's wake-up delay, up to this limit [s]."""


class FrameLane(NamedTuple):
    """A FIFO stream of frames, identified by the sender and by whether the frames are multicast."""

    src: int
    is_group: bool


class ShapedNode(PacedNode):
    """A paced rank whose frames take the time of the scenario's links, too.

    A frame crosses the socket at once. The receiver holds the frame back, and the sender waits, until the emulated
    arrival time.
    """

    def __init__(self, channel: ControlChannel, experiment: Experiment, *arguments: Any, **settings: Any) -> None:
        self._has_bursts = experiment.scenario.network.burst is not None
        self._held_frames: dict[FrameLane, deque[tuple[wire.FrameHeader, Payload]]] = defaultdict(deque)
        self._due_times: dict[FrameLane, deque[float]] = defaultdict(deque)  # emulated arrivals, by `perf_counter` [s]
        self._in_flight: dict[object, WorkFuture] = {}  # by write
        self._group: tuple[int, ...] = ()  # the receivers of the latest multicast
        self._packed_at = 0.0
        self._wake_up_delay = 0.0
        super().__init__(channel, experiment, *arguments, **settings)

    async def multicast(self, dsts: Sequence[int], payload: Payload, *, tag: str) -> None:
        """Send one payload to several ranks, at the cost that the topology says."""
        self._group = tuple(map(int, dsts))
        await super().multicast(dsts, payload, tag=tag)

    def _copy_order(self, dsts: Sequence[int]) -> Sequence[int]:
        return super()._copy_order(dsts) if self._has_bursts else dsts  # as in a simulation

    def _pack_frame(self, payload: Payload, tag: str, group: int = 0) -> PackedFrame:
        # A late notice is an artifact of the emulation, and the delay would accumulate over the hops of a ring.
        self._packed_at = time.perf_counter() - self._wake_up_delay
        return super()._pack_frame(payload, tag, group)

    def _start_send(self, dst: int, frame: PackedFrame, *, copies: int = 0) -> InFlightFrame:
        is_group = copies > 0
        if not is_group and dst in self._mesh.lost:
            raise PeerLost(self.rank, dst, self._mesh.lost[dst])
        dsts = self._group if is_group else (int(dst),)
        work = emulation.SendStarted(next(self._work_ids), dsts, frame.nbytes, is_group)
        answer = self._submit_work(work, self._packed_at)
        sending = super()._start_send(dst, frame, copies=copies)
        self._in_flight[sending.write] = answer
        return sending

    async def _finish_send(self, sending: InFlightFrame) -> None:
        with self.log.during("transfer"):
            _, loss = await self._in_flight.pop(sending.write)
            if loss:
                raise PeerLost(self.rank, sending.dst, loss)
            sending.write.has_begun = True  # it must go even if this is cancelled: the receiver counts frames
            await super()._finish_send(sending)

    def _handle_notice(self, notice: emulation.Notice, due: float) -> None:
        self._wake_up_delay = min(time.perf_counter() - due, MAX_BACKDATING)
        if not isinstance(notice, emulation.FrameArrived):
            super()._handle_notice(notice, due)
        elif notice.src not in self._mesh.lost and self._mesh.is_attached(self):
            lane = FrameLane(notice.src, notice.is_group)
            self._due_times[lane].append(due)
            self._deliver_due(lane)

    def deliver(self, header: wire.FrameHeader, payload: Payload) -> None:
        """Hold a frame until it is due."""
        if header.src in self._mesh.lost:
            return
        self.log.enter("transfer")
        lane = FrameLane(header.src, is_group=header.group > 0)
        self._held_frames[lane].append((header, payload))
        self._deliver_due(lane)

    def _deliver_due(self, lane: FrameLane) -> None:
        """Deliver the frames that have arrived both over the socket and in the emulation; either may come first."""
        held = self._held_frames[lane]
        due = self._due_times[lane]
        while held and due:
            late = time.perf_counter() - due.popleft()
            self._lag.record_delay("messages", late, self.now)
            self.log.leave("transfer")
            super().deliver(*held.popleft())

    def lose(self, peer: int, cause: str) -> None:
        """Drop a lost peer and its frames in flight."""
        for lane in (FrameLane(peer, is_group=False), FrameLane(peer, is_group=True)):
            dropped = self._held_frames.pop(lane, ())
            self.log.leave_several(len(dropped))
            self._due_times.pop(lane, None)
        super().lose(peer, cause)
