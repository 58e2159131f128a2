"""A rank that computes no faster than the scenario's machines; `shaped_node` adds the scenario's links."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import math
import time
from collections.abc import Iterator, Sequence
from functools import partial
from typing import Any, Final

from psgdsim.base.lazy import jax
from psgdsim.base.system import signals
from psgdsim.base.types import Params, PyTree
from psgdsim.core.codec_times import codec_seconds
from psgdsim.core.columns import Activity
from psgdsim.core.node import Kernel
from psgdsim.core.trace import Moment
from psgdsim.core.views.protocol import Request, View
from psgdsim.real.control import emulation, messages
from psgdsim.real.control.channel import Channel
from psgdsim.real.worker.lag import Lag
from psgdsim.real.worker.node import RealNode
from psgdsim.real.worker.views import Consult, Decision
from psgdsim.scenario.cluster.coordinator import vote_latencies
from psgdsim.scenario.experiment import Experiment

TIMER_GRAIN: Final = 1e-3
"""asyncio rounds its timeouts up to a multiple of this [s]."""

Answer = asyncio.Future[tuple[float, str]]
"""The end of emulated work by `perf_counter` [s], and the cause if a message's receiver is lost."""


class PacedNode(RealNode):
    """A `RealNode` whose kernels take at least the scenario's times, and which crashes when it is told to."""

    def __init__(self, channel: Channel, experiment: Experiment, *arguments: Any, **settings: Any) -> None:
        self._channel = channel
        self._has_codec_rate = experiment.scenario.codec_rate is not None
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
            topology = experiment.topology.build(experiment.num_ranks)
            up, down = vote_latencies(experiment.scenario, topology)[self.rank]
            self._consult = partial(_consult_from_afar, self._consult, up, down)

    def _notify(self, notice: emulation.Notice, at: float | None = None) -> None:
        if at is None:
            at = time.perf_counter()
        self._channel.post(messages.Emulated(notice, at))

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
                signals.die_of(signals.KILL)

    def _ask(self, work: emulation.Work, at: float | None = None) -> Answer:
        """Pass work to the emulated cluster; the answer comes when the work would have ended there."""
        answer: Answer = asyncio.get_running_loop().create_future()
        self._answers[work.number] = answer
        self._notify(work, at)
        return answer

    @contextlib.contextmanager
    def _working(self, work: emulation.Work | None) -> Iterator[Answer | None]:
        """Occupy the emulated device, at most until the block ends."""
        if work is None:
            yield None
            return
        try:
            yield self._ask(work)
        finally:
            unanswered = self._answers.pop(work.number, None)
            if unanswered is not None:
                self._notify(emulation.GivenUp())

    async def compute(self, kernel: Kernel, *arguments: PyTree) -> PyTree:
        """Run a kernel, and wait for the rest of the time that the scenario's machine takes."""
        if kernel.is_concurrent:
            return await super().compute(kernel, *arguments)
        activity: Activity = "encode" if kernel.kind == "codec" else "compute"
        with self.log.during(activity):
            async with self._device_lock:
                start = self.now
                due = time.perf_counter()
                work = self._work_of(kernel, arguments)
                with self._working(work) as answer:
                    result = await super().compute(kernel, *arguments)
                    self._take_back_event()
                    if answer is not None:
                        due, _ = await answer
                with self._working(self._rest_of(work, kernel, result)) as answer:
                    if answer is not None:
                        due, _ = await answer
        self._lag.note(f"kernel {kernel.name!r}", time.perf_counter() - due, self.now)
        self.log.add_event(activity, kernel.name, start)
        return result

    def _take_back_event(self) -> None:
        """Remove the event of the kernel that has just returned, because its emulated time is not over yet."""
        if self.log.dropped_events:
            self.log.dropped_events -= 1
        elif self.log.events:
            self.log.events.pop()

    def _work_of(self, kernel: Kernel, arguments: tuple[PyTree, ...]) -> emulation.Work | None:
        """Return the work of a kernel on the emulated machine; None if it takes no time there."""
        if kernel.kind == "codec":
            device = self._codec_device
            if device is not None and kernel.timed != ():
                nbytes = codec_seconds(kernel, arguments, device) * device.memory_bandwidth  # see `SimulatedCluster`
                return emulation.Coding(next(self._numbers), round(nbytes))
            if self._has_codec_rate:
                return self._coding_at_rate(kernel, arguments)
        if kernel.rows is not None:
            rows = 0 if kernel.continues else int(kernel.rows(*arguments))
            share = None
            if kernel.share is not None:
                share = float(kernel.share(*arguments))
            return emulation.Computing(next(self._numbers), rows, share, kernel.continues)
        is_server = self.rank >= self.world_size
        if is_server and self._has_server_rate and kernel.kind != "codec":
            return emulation.Coding(next(self._numbers), _nbytes(arguments), is_update=True)
        return None

    def _coding_at_rate(self, kernel: Kernel, arguments: tuple[PyTree, ...]) -> emulation.Coding | None:
        """Return the work of a codec under `codec_rate`; see `Kernel.timed`."""
        if kernel.timed is None:
            # The size of the output is not known yet. Its smallest so far stands in, and `_rest_of` adds the rest.
            nbytes = max(_nbytes(arguments), self._coded.get(kernel.name, 0))
            return emulation.Coding(next(self._numbers), nbytes)
        timed = [arguments[i] for i in kernel.timed]
        if not timed:
            return None
        return emulation.Coding(next(self._numbers), _nbytes(timed))

    def _rest_of(self, work: emulation.Work | None, kernel: Kernel, result: PyTree) -> emulation.Work | None:
        """Return the extra work if a codec's output is larger than predicted; the larger of input and output counts."""
        if not isinstance(work, emulation.Coding) or work.is_update:
            return None
        if kernel.timed is not None or self._codec_device:  # their time does not depend on the output
            return None
        nbytes = _nbytes(result)
        self._coded[kernel.name] = min(nbytes, self._coded.get(kernel.name, nbytes))
        if nbytes <= work.nbytes:
            return None
        return emulation.Coding(next(self._numbers), nbytes - work.nbytes)

    async def checkpoint(self, step: int, models: Sequence[Params], state: PyTree = None) -> bool:
        """End a step; a fault scheduled for the next step fires only if the run continues."""
        # `checkpoint` calls `end_step`, which must not begin the next step before the decision.
        steps = self._fault_steps
        self._fault_steps = set()
        goes_on = await super().checkpoint(step, models, state)
        self._fault_steps = steps
        if goes_on:
            self._begin_step(step + 1)
        return goes_on

    async def consult(self, request: Request) -> Decision:
        """Return the coordinator's answer; with a view, a new member begins its first step."""
        answer = await super().consult(request)
        if isinstance(answer, View):
            self._begin_step(answer.step + 1)
        return answer

    def end_step(self, step: int, moment: Moment | None = None) -> None:
        """Close the row of a step, and begin the next."""
        super().end_step(step, moment)
        self._begin_step(step + 1)

    def _begin_step(self, step: int) -> None:
        if step in self._fault_steps:
            self._notify(emulation.Beginning(step))


async def _consult_from_afar(consult: Consult, up: float, down: float, request: Request) -> Decision:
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


def _nbytes(tree: PyTree) -> int:
    arrays = [leaf for leaf in jax.tree.leaves(tree) if hasattr(leaf, "dtype")]
    return sum(math.prod(array.shape) * array.dtype.itemsize for array in arrays)
