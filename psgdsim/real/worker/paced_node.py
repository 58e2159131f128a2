"""A rank that is no faster than the scenario's machines and links."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import math
import signal
import time
from collections import defaultdict, deque
from collections.abc import Iterator, Sequence
from functools import partial
from typing import Any, Final

from psgdsim.base.errors import PeerLost
from psgdsim.base.lazy import jax
from psgdsim.core import wire
from psgdsim.core.codec_times import codec_seconds
from psgdsim.core.columns import Activity
from psgdsim.core.node import Kernel
from psgdsim.core.views.protocol import Request, View
from psgdsim.real.control import emulation, messages
from psgdsim.real.control.channel import Channel
from psgdsim.real.net.frames import Frame, Sending
from psgdsim.real.worker.lag import Lag
from psgdsim.real.worker.node import RealNode
from psgdsim.real.worker.views import Consult
from psgdsim.scenario.cluster.coordinator import vote_latencies
from psgdsim.scenario.experiment import Experiment

MAX_MADE_UP: Final = 5e-3
"""A frame's send time is backdated by its sender's wake-up delay, up to this limit [s]."""

TIMER_GRAIN: Final = 1e-3
"""asyncio rounds its timeouts up to a multiple of this [s]."""

Lane = tuple[int, bool]
"""A FIFO stream of frames, identified by its sender and by whether the frames are multicast."""

Answer = asyncio.Future[tuple[float, str]]
"""When some work was due by the monotonic clock [s], and why its receiver is lost, if it is."""


class PacedNode(RealNode):
    """A `RealNode` whose kernels take at least the scenario's times, and which crashes when it is told to."""

    def __init__(self, channel: Channel, experiment: Experiment, *arguments: Any, **settings: Any) -> None:
        self._channel, self._has_codec_rate = channel, experiment.scenario.codec_rate is not None
        self._codec_device = experiment.codec_device
        self._has_server_rate = experiment.scenario.server_rate is not None
        self._fault_steps = {fault.when.at_step for fault in experiment.faults}
        self._numbers = itertools.count()
        self._answers: dict[int, Answer] = {}
        self._device_lock = asyncio.Lock()
        self._coded: dict[str, int] = {}  # the smallest output of each kernel so far [byte]
        self._lag = Lag(lambda text: self._notify(emulation.Behind(text)))
        channel.on_notice = self._handle_notice
        super().__init__(*arguments, **settings)
        if self._consult is not None:
            latencies = vote_latencies(experiment.scenario, experiment.topology.build(experiment.num_ranks))[self.rank]
            self._consult = partial(_consult_from_afar, self._consult, *latencies)

    def _notify(self, notice: emulation.Notice, at: float | None = None) -> None:
        self._channel.post(messages.Emulated(notice, time.monotonic() if at is None else at))

    def _handle_notice(self, notice: emulation.Notice, due: float) -> None:
        match notice:
            case emulation.Done(number, loss):
                answer = self._answers.pop(number, None)
                if answer is not None and not answer.done():
                    answer.set_result((due, loss))
            case emulation.Parted(peer, cause):
                self._mesh.drop(peer, cause)
            case emulation.Crash():
                self._channel.post(self._channel.heartbeat())  # with the rows of its last steps
                signal.raise_signal(signal.SIGKILL)

    def _ask(self, work: emulation.Work, at: float | None = None) -> Answer:
        answer = self._answers[work.number] = asyncio.get_running_loop().create_future()
        self._notify(work, at)
        return answer

    @contextlib.contextmanager
    def _working(self, work: emulation.Work | None) -> Iterator[Answer | None]:
        """Occupy the emulated device, at most until the block ends."""
        try:
            yield None if work is None else self._ask(work)
        finally:
            if work is not None and self._answers.pop(work.number, None) is not None:
                self._notify(emulation.GivenUp())

    async def compute(self, kernel: Kernel, *arguments: Any) -> Any:
        """Run a kernel, and wait for the rest of the time that the scenario's machine takes."""
        if kernel.is_concurrent:
            return await super().compute(kernel, *arguments)
        activity: Activity = "encode" if kernel.kind == "codec" else "compute"
        with self.log.during(activity):
            async with self._device_lock:
                start, due, work = self.now, time.monotonic(), self._work_of(kernel, arguments)
                with self._working(work) as answer:
                    result = await super().compute(kernel, *arguments)
                    self._take_back_event()
                    due = due if answer is None else (await answer)[0]
                with self._working(self._rest_of(work, kernel, result)) as answer:
                    due = due if answer is None else (await answer)[0]
        self._lag.note(f"kernel {kernel.name!r}", time.monotonic() - due, self.now)
        self.log.add_event(activity, kernel.name, start)
        return result

    def _take_back_event(self) -> None:
        """Remove the event of the kernel that has just returned, because its emulated time is not over yet."""
        if self.log.dropped_events:
            self.log.dropped_events -= 1
        elif self.log.events:
            self.log.events.pop()

    def _work_of(self, kernel: Kernel, arguments: tuple[Any, ...]) -> emulation.Work | None:
        if kernel.kind == "codec" and (device := self._codec_device) is not None and kernel.timed != ():
            nbytes = codec_seconds(kernel, arguments, device) * device.memory_bandwidth  # see `SimulatedCluster`
            return emulation.Coding(next(self._numbers), round(nbytes))
        if kernel.kind == "codec" and self._has_codec_rate and kernel.timed is not None:
            timed = [arguments[i] for i in kernel.timed]
            return emulation.Coding(next(self._numbers), _nbytes(timed)) if timed else None
        if kernel.kind == "codec" and self._has_codec_rate:
            return emulation.Coding(next(self._numbers), max(_nbytes(arguments), self._coded.get(kernel.name, 0)))
        if kernel.rows is None:
            is_timed = self._has_server_rate and self.rank >= self.world_size and kernel.kind != "codec"
            return emulation.Coding(next(self._numbers), _nbytes(arguments), is_update=True) if is_timed else None
        rows = 0 if kernel.continues else int(kernel.rows(*arguments))
        share = None if kernel.share is None else float(kernel.share(*arguments))
        return emulation.Computing(next(self._numbers), rows, share, kernel.continues)

    def _rest_of(self, work: emulation.Work | None, kernel: Kernel, result: Any) -> emulation.Work | None:
        """Return the extra work if a codec's output is larger than predicted; the larger of input and output counts."""
        if not isinstance(work, emulation.Coding) or work.is_update or kernel.timed is not None or self._codec_device:
            return None
        nbytes = _nbytes(result)
        self._coded[kernel.name] = min(nbytes, self._coded.get(kernel.name, nbytes))
        return emulation.Coding(next(self._numbers), nbytes - work.nbytes) if nbytes > work.nbytes else None

    async def checkpoint(self, step: int, models: Sequence[Any], state: Any = None) -> bool:
        """End a step; a fault scheduled for the next step fires only if the run continues."""
        steps, self._fault_steps = self._fault_steps, set()
        goes_on = await super().checkpoint(step, models, state)
        self._fault_steps = steps
        if goes_on:
            self._begin_step(step + 1)
        return goes_on

    async def consult(self, request: Request) -> Any:
        """Return the coordinator's answer; with a view, a new member begins its first step."""
        answer = await super().consult(request)
        if isinstance(answer, View):
            self._begin_step(answer.step + 1)
        return answer

    def end_step(self, step: int, moment: Any = None) -> None:
        """Close the row of a step, and begin the next."""
        super().end_step(step, moment)
        self._begin_step(step + 1)

    def _begin_step(self, step: int) -> None:
        if step in self._fault_steps:
            self._notify(emulation.Beginning(step))


class ShapedNode(PacedNode):
    """A paced rank whose frames take the time of the scenario's links, too.

    A frame crosses the socket at once. The receiver holds it back, and the sender waits, until it would have arrived.
    """

    def __init__(self, *arguments: Any, **settings: Any) -> None:
        self._held: dict[Lane, deque[tuple[wire.Header, Any]]] = defaultdict(deque)
        self._due: dict[Lane, deque[float]] = defaultdict(deque)
        self._in_flight: dict[object, Answer] = {}  # by write
        self._group: tuple[int, ...] = ()
        self._packed_at = self._overslept = 0.0
        super().__init__(*arguments, **settings)

    async def multicast(self, dsts: Sequence[int], payload: Any, *, tag: str) -> None:
        """Send one payload to several ranks, at the cost that the topology says."""
        self._group = tuple(map(int, dsts))
        await super().multicast(dsts, payload, tag=tag)

    def _pack(self, payload: Any, tag: str, group: int = 0) -> Frame:
        # A late notice is an artifact of the emulation, and the delay would accumulate over the hops of a ring.
        self._packed_at = time.monotonic() - self._overslept
        return super()._pack(payload, tag, group)

    def _begin(self, dst: int, frame: Frame, *, copies: int = 0) -> Sending:
        if not copies and dst in self._mesh.lost:
            raise PeerLost(self.rank, dst, self._mesh.lost[dst])
        work = emulation.Sending(next(self._numbers), self._group if copies else (int(dst),), frame.nbytes, copies > 0)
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
        self._overslept = min(time.monotonic() - due, MAX_MADE_UP)
        if not isinstance(notice, emulation.Arrived):
            super()._handle_notice(notice, due)
        elif notice.src not in self._mesh.lost and self._mesh.is_attached(self):
            self._due[notice.src, notice.is_group].append(due)
            self._release((notice.src, notice.is_group))

    def deliver(self, header: wire.Header, payload: Any) -> None:
        """Hold a frame until it is due."""
        if header.src not in self._mesh.lost:
            self.log.enter("transfer")
            self._held[header.src, header.group > 0].append((header, payload))
            self._release((header.src, header.group > 0))

    def _release(self, lane: Lane) -> None:
        held, due = self._held[lane], self._due[lane]
        while held and due:
            self._lag.note("messages", time.monotonic() - due.popleft(), self.now)
            self.log.leave("transfer")
            super().deliver(*held.popleft())

    def lose(self, peer: int, cause: str) -> None:
        """Drop a lost peer and its frames in flight."""
        for lane in ((peer, False), (peer, True)):
            self.log.leave_several(len(self._held.pop(lane, ())))
            self._due.pop(lane, None)
        super().lose(peer, cause)


NODES: dict[str, type[PacedNode]] = {"user": ShapedNode, "kernel": PacedNode}
"""The node class for each value of `real.emulate`."""


async def _consult_from_afar(consult: Consult, up: float, down: float, request: Request) -> Any:
    """Delay a vote and its answer by the latencies to and from the coordinator [s]."""
    if request.kind != "commit":
        return await consult(request)
    await _delay(up)
    answer = await consult(request)
    await _delay(down)
    return answer


async def _delay(seconds: float) -> None:
    if seconds >= TIMER_GRAIN / 2:  # less than that is what the loopback takes anyway
        await asyncio.sleep(seconds - TIMER_GRAIN / 2)


def _nbytes(tree: Any) -> int:
    return sum(math.prod(leaf.shape) * leaf.dtype.itemsize for leaf in jax.tree.leaves(tree) if hasattr(leaf, "dtype"))
