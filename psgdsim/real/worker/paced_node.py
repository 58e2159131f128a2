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
from psgdsim.core.codec_times import codec_seconds, timed_nbytes
from psgdsim.core.columns import Activity
from psgdsim.core.node import Kernel
from psgdsim.core.trace import RankLogSnapshot
from psgdsim.core.views.protocol import MembershipRequest, View
from psgdsim.real.control import emulation, messages
from psgdsim.real.control.channel import ControlChannel
from psgdsim.real.worker.lag import LagMonitor
from psgdsim.real.worker.node import RealNode
from psgdsim.real.worker.views import ConsultCoordinator, MembershipAnswer
from psgdsim.scenario.cluster.coordinator import vote_latencies
from psgdsim.scenario.experiment import Experiment

TIMER_GRAIN: Final = 1e-3
"""asyncio rounds timeouts up to a multiple of this duration [s]."""

WorkFuture = asyncio.Future[tuple[float, str]]
"""The end of emulated work by `perf_counter` [s], and the cause if a message's receiver is lost."""


class PacedNode(RealNode):
    """A `RealNode` whose kernels take at least the scenario's times, and which crashes on request."""

    def __init__(self, channel: ControlChannel, experiment: Experiment, *arguments: Any, **settings: Any) -> None:
        self._channel = channel
        self._has_codec_rate = experiment.codec_rate is not None
        self._codec_device = experiment.codec_device
        self._has_server_rate = experiment.costs.server_rate is not None
        self._fault_steps = {fault.when.at_step for fault in experiment.faults}
        self._work_ids = itertools.count()
        self._pending_work: dict[int, WorkFuture] = {}
        self._device_lock = asyncio.Lock()
        self._min_output_nbytes: dict[str, int] = {}  # the smallest output of each kernel so far [byte]
        self._lag = LagMonitor(lambda text: self._post_notice(emulation.LagWarning(text)))
        channel.on_notice = self._handle_notice
        super().__init__(*arguments, **settings)
        if self._consult is not None:
            topology = experiment.topology.build(experiment.num_ranks)
            up, down = vote_latencies(experiment.scenario, topology)[self.rank]
            self._consult = partial(_consult_with_latency, self._consult, up, down)

    def _post_notice(self, notice: emulation.Notice, at: float | None = None) -> None:
        if at is None:
            at = time.perf_counter()
        self._channel.post(messages.EmulationMessage(notice, at))

    def _handle_notice(self, notice: emulation.Notice, due: float) -> None:
        match notice:
            case emulation.WorkDone(number, loss):
                answer = self._pending_work.pop(number, None)
                if answer is not None and not answer.done():
                    answer.set_result((due, loss))
            case emulation.PeerPartitioned(peer, cause):
                self._mesh.drop(peer, cause)
            case emulation.CrashRank():
                self._channel.post(self._channel.heartbeat())  # with the rows of its last steps
                signals.exit_by_signal(signals.KILL)

    def _submit_work(self, work: emulation.WorkStarted, at: float | None = None) -> WorkFuture:
        """Pass work to the emulated cluster; the answer comes when the work would have ended there."""
        answer: WorkFuture = asyncio.get_running_loop().create_future()
        self._pending_work[work.number] = answer
        self._post_notice(work, at)
        return answer

    @contextlib.contextmanager
    def _occupying_device(self, work: emulation.WorkStarted | None) -> Iterator[WorkFuture | None]:
        """Occupy the emulated device, at most until the block ends."""
        if work is None:
            yield None
            return
        try:
            yield self._submit_work(work)
        finally:
            unanswered = self._pending_work.pop(work.number, None)
            if unanswered is not None:
                self._post_notice(emulation.ComputeCancelled())

    async def compute(self, kernel: Kernel, *arguments: PyTree) -> PyTree:
        """Run a kernel, and wait for the rest of the time that the scenario's machine takes."""
        if kernel.is_concurrent:
            return await super().compute(kernel, *arguments)
        activity: Activity = "encode" if kernel.kind == "codec" else "compute"
        with self.log.during(activity):
            async with self._device_lock:
                start = self.now
                due = time.perf_counter()
                work = self._emulated_work(kernel, arguments)
                with self._occupying_device(work) as answer:
                    result = await super().compute(kernel, *arguments)
                    self._remove_last_event()
                    if answer is not None:
                        due, _ = await answer
                with self._occupying_device(self._extra_codec_work(work, kernel, result)) as answer:
                    if answer is not None:
                        due, _ = await answer
        self._lag.record_delay(f"kernel {kernel.name!r}", time.perf_counter() - due, self.now)
        self.log.add_event(activity, kernel.name, start)
        return result

    def _remove_last_event(self) -> None:
        """Remove the event of the kernel that has just returned but is still running in emulated time."""
        if self.log.dropped_events:
            self.log.dropped_events -= 1
        elif self.log.events:
            self.log.events.pop()

    def _emulated_work(self, kernel: Kernel, arguments: tuple[PyTree, ...]) -> emulation.WorkStarted | None:
        """Return the work of a kernel on the emulated machine; None if the kernel takes no time there."""
        if kernel.kind == "codec":
            device = self._codec_device
            if device is not None and kernel.timed != ():
                nbytes = codec_seconds(kernel, arguments, device) * device.memory_bandwidth  # see `SimulatedCluster`
                return emulation.CodingStarted(next(self._work_ids), round(nbytes))
            if self._has_codec_rate:
                return self._coding_at_rate(kernel, arguments)
        if kernel.rows is not None:
            rows = 0 if kernel.continues else int(kernel.rows(*arguments))
            share = None
            if kernel.share is not None:
                share = float(kernel.share(*arguments))
            return emulation.ComputeStarted(next(self._work_ids), rows, share, kernel.continues)
        is_server = self.rank >= self.world_size
        if is_server and self._has_server_rate and kernel.kind != "codec":
            return emulation.CodingStarted(next(self._work_ids), _tree_nbytes(arguments), is_update=True)
        return None

    def _coding_at_rate(self, kernel: Kernel, arguments: tuple[PyTree, ...]) -> emulation.CodingStarted | None:
        """Return the work of a codec under `codec_rate`; see `Kernel.timed`."""
        if kernel.timed is None:
            # The size of the output is not known yet. Its smallest so far stands in, and `_extra_codec_work` adds the
            # rest.
            nbytes = max(_tree_nbytes(arguments), self._min_output_nbytes.get(kernel.name, 0))
            return emulation.CodingStarted(next(self._work_ids), nbytes)
        if not kernel.timed:
            return None
        return emulation.CodingStarted(next(self._work_ids), timed_nbytes(kernel, arguments))

    def _extra_codec_work(
        self, work: emulation.WorkStarted | None, kernel: Kernel, result: PyTree
    ) -> emulation.WorkStarted | None:
        """Return the extra work if a codec's output is larger than predicted; the larger of input and output counts."""
        if not isinstance(work, emulation.CodingStarted) or work.is_update:
            return None
        if kernel.timed is not None or self._codec_device:  # their time does not depend on the output
            return None
        nbytes = _tree_nbytes(result)
        self._min_output_nbytes[kernel.name] = min(nbytes, self._min_output_nbytes.get(kernel.name, nbytes))
        if nbytes <= work.nbytes:
            return None
        return emulation.CodingStarted(next(self._work_ids), nbytes - work.nbytes)

    async def checkpoint(self, step: int, models: Sequence[Params], state: PyTree = None) -> bool:
        """End a step; a fault scheduled for the next step fires only if the run continues."""
        # `checkpoint` calls `end_step`, which must not begin the next step before the decision.
        steps = self._fault_steps
        self._fault_steps = set()
        continues = await super().checkpoint(step, models, state)
        self._fault_steps = steps
        if continues:
            self._begin_step(step + 1)
        return continues

    async def consult(self, request: MembershipRequest) -> MembershipAnswer:
        """Return the coordinator's answer; with a view, a new member begins its first step."""
        answer = await super().consult(request)
        if isinstance(answer, View):
            self._begin_step(answer.step + 1)
        return answer

    def end_step(self, step: int, moment: RankLogSnapshot | None = None) -> None:
        """Close the row of a step, and begin the next."""
        super().end_step(step, moment)
        self._begin_step(step + 1)

    def _begin_step(self, step: int) -> None:
        if step in self._fault_steps:
            self._post_notice(emulation.FaultStepStarted(step))


async def _consult_with_latency(
    consult: ConsultCoordinator, up: float, down: float, request: MembershipRequest
) -> MembershipAnswer:
    """Delay a vote and its answer by the latencies to and from the coordinator [s]."""
    if request.kind != "commit":
        return await consult(request)
    await _coarse_sleep(up)
    answer = await consult(request)
    await _coarse_sleep(down)
    return answer


async def _coarse_sleep(seconds: float) -> None:
    if seconds >= TIMER_GRAIN / 2:  # less than that is what the loopback takes anyway
        await asyncio.sleep(seconds - TIMER_GRAIN / 2)


def _tree_nbytes(tree: PyTree) -> int:
    arrays = [leaf for leaf in jax.tree.leaves(tree) if hasattr(leaf, "dtype")]
    return sum(math.prod(array.shape) * array.dtype.itemsize for array in arrays)
