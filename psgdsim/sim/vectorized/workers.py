"""The vectorized engine: one program runs for all workers, and each worker has its own time.

Values do not affect timing, so the program may run ahead of the clock: a computation advances the ranks' times, and the
program waits for the clock only to communicate. Messages leave at the sender's time, and the program continues when the
last message has arrived; the next send must not be due earlier. If the ranks' actions or data would diverge,
`EngineNotApplicable` is raised and the run restarts with the event-driven engine (`run_sim`).
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Iterable, Sequence
from typing import Any, Final, NoReturn, cast

import numpy as np

from psgdsim.base.arrays.per_rank import Each, EngineNotApplicable, PerRank, per_rank
from psgdsim.base.lazy import jax
from psgdsim.base.types import Array, Params, Payload, PyTree
from psgdsim.core import wire
from psgdsim.core.collectives import RingInChunks, ring_all_reduce
from psgdsim.core.collectives.direct import direct_all_reduce, gather_stacked, swap_stacked
from psgdsim.core.columns import Activity
from psgdsim.core.fast_paths import CollectivePattern, CollectiveSpec
from psgdsim.core.node import ANY, Collective, Job, Kernel, Message, snapshot
from psgdsim.core.task import Task
from psgdsim.core.trace import RankReport, plain_rows
from psgdsim.sim import fast_paths
from psgdsim.sim.collectives.frames import all_to_all_stages, part_frame_sizes, part_lengths, ring_sent_sizes
from psgdsim.sim.collectives.results import STACKED_KERNELS
from psgdsim.sim.network.fluid import TIME_TOLERANCE
from psgdsim.sim.network.max_min import Floats, Ints
from psgdsim.sim.network.ring_model import RingModel, RingTiming
from psgdsim.sim.node.calls import call_kernel
from psgdsim.sim.node.services import NodeContext
from psgdsim.sim.ranks.coroutines import wait
from psgdsim.sim.ranks.kernel_times import KernelTimes
from psgdsim.sim.ranks.rank import BaseSimNode
from psgdsim.sim.values import DigestCache, contents_if_ready
from psgdsim.sim.values.rows import StackedValue, select_row
from psgdsim.sim.vectorized.burst import VectorizedBurst
from psgdsim.sim.vectorized.events import record_kernels, record_ring, record_stage, stage_kernels
from psgdsim.sim.vectorized.reports import split_report, split_rows
from psgdsim.sim.vectorized.server import VectorizedServerNode
from psgdsim.sim.vectorized.timeline import VectorizedTimeline
from psgdsim.strategies.base import Program

_PATTERNS: Final = (
    (ring_all_reduce, CollectivePattern.RING_ALL_REDUCE),
    (direct_all_reduce, CollectivePattern.DIRECT_ALL_REDUCE),
    (swap_stacked, CollectivePattern.SWAP_STACKED),
    (gather_stacked, CollectivePattern.GATHER_STACKED),
)


class VectorizedNode(BaseSimNode):
    """All workers in virtual time, as long as all run the same operations.

    `times` has each worker's time [s], and is never changed in place; `log` has arrays where the workers differ.
    """

    rank: Any
    fuses_steps = False  # this engine compiles each step for all workers itself

    def __init__(self, run: NodeContext) -> None:
        experiment = run.experiment
        topology = run.cluster.topology
        ranks = range(experiment.world_size)
        self.times: Floats = np.zeros(len(ranks))
        super().__init__(experiment, ranks, lambda: self.times)
        self.rank = PerRank(ranks)
        self.timeline = VectorizedTimeline(len(ranks), experiment.max_events)
        self.hosts = [topology.host_of(rank) for rank in ranks]
        self.values = run.resuming.backend_for(self)
        self._run = run
        self._env = run.env
        self._all_models: Sequence[Params] = ()
        self._kernel_times = [KernelTimes.for_rank(experiment, topology, rank) for rank in ranks]
        self._is_untraced = experiment.trace == "off"
        self._rings: dict[object, tuple[RingModel, Ints]] = {}  # with the sizes of their parts
        self._ring_end = 0.0  # of the latest one [s]
        self._all_to_all_end = 0.0
        self._waits_for: tuple[int | None, str] | None = None  # the sender and the tag

    @property
    def now(self) -> Any:
        """The virtual time [s]."""
        return per_rank(self.times.tolist())

    @property
    def earliest(self) -> float:
        """The earliest time of any rank [s]."""
        return float(self.times.min())

    @property
    def first_time(self) -> float:
        """The time of the first rank [s]."""
        return float(self.times[0])

    # --- values -----------------------------------------------------------------------------------------------

    async def compute(self, kernel: Kernel, *arguments: Any) -> Any:
        """Defer the kernel for all ranks, and advance each rank's time by the kernel's duration."""
        result = call_kernel(self._run, self.values, kernel, arguments, self.log)
        activity: Activity = "encode" if kernel.kind == "codec" else "compute"
        starts = self.times
        if not (kernel.is_concurrent or self._kernel_times[0].is_free(kernel)):
            with self.log.during(activity):
                amount, share = self._kernel_times[0].measure(kernel, arguments, result)
                pairs = zip(self._kernel_times, self.times.tolist(), strict=True)
                self.times = self.times + [timer.draw_duration(kernel, amount, share, begin) for timer, begin in pairs]
        self.log.count_samples(kernel, arguments)
        self.timeline.add(activity, kernel.name, starts, self.times, self.log.step)
        return result

    async def read(self, value: Any) -> Any:
        """Return the numbers, which must not differ between ranks."""
        if any(type(leaf) in (StackedValue, PerRank) for leaf in jax.tree.leaves(value)):
            raise EngineNotApplicable("a program reads numbers of its own rank")
        return self.values.read(value)

    # --- messages ---------------------------------------------------------------------------------------------

    async def send(self, dst: int, payload: Payload, *, tag: str) -> None:
        """Send a message of each rank to a server."""
        if type(dst) is not int or dst not in self.servers:
            self._refuse("send to a worker")
        nbytes = self._count_sent(payload, tag)
        cluster = self._run.cluster
        server = cast(VectorizedServerNode, self._run.nodes[dst])
        burst = VectorizedBurst(
            self._env, cluster.network, snapshot(payload), server.log.enter_several, server.log.leave_several
        )
        starts = self.times
        with cluster.transport.busy(), self.log.during("transfer"):
            burst.send(self.hosts, [server.host] * len(self.ranks), nbytes, starts)
            await wait(burst.done)
            self.times = burst.ends
        self.timeline.add("send", tag, starts, self.times, self.log.step, peer=dst, nbytes=nbytes)
        server.receive_burst(tag, burst, starts, nbytes)

    def _count_sent(self, payload: Payload, tag: str) -> int:
        """Count a message that each rank sends; return the frame size [byte]."""
        wire.check_tag(tag)
        if any(type(leaf) is PerRank for leaf in jax.tree.leaves(payload)):
            self._refuse("send numbers of its own")
        sizes = self._run.sizes.measure(payload)
        self.log.count_sent(*sizes)
        return sizes[0]

    async def recv(self, src: int | None = ANY, *, tag: str, timeout: float | None = None) -> Message:
        """Wait for the messages that a server sends to each rank."""
        if type(src) is not int or timeout is not None:
            self._refuse("receive from any rank, or not for ever")
        self._waits_for = src, tag
        self._arrival = self._env.event()
        self.log.enter("wait")
        payload = await wait(self._arrival)
        self.log.leave("wait")
        return Message(src, tag, payload)

    def on_burst_start(self, src: int, tag: str) -> None:
        """Record that messages to all ranks are being sent now."""
        if self._waits_for != (src, tag) or self.times.max() > self._env.now:
            self._refuse("get a message that it does not wait for yet")
        self.times = np.full(len(self.ranks), self._env.now)
        self.log.enter("transfer")

    def on_burst_end(self, burst: VectorizedBurst, src: int, nbytes: int) -> None:
        """Deliver the server's messages, which have now arrived at all ranks."""
        assert self._waits_for is not None
        self.timeline.add("receive", self._waits_for[1], self.times, burst.ends, self.log.step, peer=src, nbytes=nbytes)
        self.times = burst.ends
        self.log.leave("transfer")
        self._waits_for = None
        self._arrival.succeed(burst.payload)

    async def multicast(self, dsts: Sequence[int], payload: Payload, *, tag: str) -> None:  # noqa: ARG002 - refused
        """Refuse: each rank has other receivers."""
        self._refuse(f"multicast {tag!r}")

    async def collective(self, operation: Collective, vector: Array, *, tag: str) -> Any:
        """Compute the result of a collective of all workers without simulating messages."""
        exchange = self._collective_spec(operation)
        is_sum = exchange.pattern in (CollectivePattern.RING_ALL_REDUCE, CollectivePattern.DIRECT_ALL_REDUCE)
        if is_sum and len(getattr(vector, "shape", ())) != 1:
            raise EngineNotApplicable("an all-reduce of a tree")
        cluster = self._run.cluster
        if cluster.network.slow_start is not None or not fast_paths.has_fluid_messages(self._run.experiment):
            raise EngineNotApplicable("a collective of many messages")
        wire.check_tag(f"{tag} rs{self.world_size - 2}")  # the longest tag of its messages
        if cluster.transport.is_busy:
            raise EngineNotApplicable(f"collective {tag!r} while a message is in flight")
        if exchange.pattern.is_ring:
            await self._run_ring(exchange, vector, tag)
        else:
            await self._run_all_to_alls(exchange.pattern, vector, tag)
        return self._collective_result(exchange.pattern, vector)

    def _collective_spec(self, operation: Collective) -> CollectiveSpec:
        if isinstance(operation, RingInChunks):
            return CollectiveSpec(CollectivePattern.RING_ALL_REDUCE, self.ranks, operation.nbytes)
        for function, pattern in _PATTERNS:
            if operation is function and self.world_size >= 3:
                return CollectiveSpec(pattern, self.ranks)
        raise EngineNotApplicable("a collective of many messages")

    def _collective_result(self, pattern: CollectivePattern, vector: Array) -> Any:
        is_sum = pattern in (CollectivePattern.RING_ALL_REDUCE, CollectivePattern.DIRECT_ALL_REDUCE)
        # Shorter types are added in the order of the messages, because their rounding is part of the method.
        if is_sum and vector.dtype == np.float32:
            weights = np.ones(self.world_size, np.float32)
            return self.values.call(self._run.experiment.task.weighted_sum, (weights, Each(vector, self.world_size)))
        return self.values.call(STACKED_KERNELS[pattern], (vector,))

    async def _run_ring(self, exchange: CollectiveSpec, vector: Array, tag: str) -> None:
        """Let the time of a ring all-reduce pass."""
        ring, frames = self._ring_and_frames(exchange, vector)
        await self.catch_up()
        if self.timeline.is_recording:
            record_ring(self.timeline, ring, frames[:, 0], self.times, self.log.step, tag)
        self._finish_collective(
            ring.timing(self.times), ring_sent_sizes(frames, exchange.num_phases), self._all_to_all_end
        )
        self._ring_end = float(self.times.max())

    def _ring_and_frames(self, exchange: CollectiveSpec, vector: Array) -> tuple[RingModel, Ints]:
        key = (exchange, vector.shape, vector.dtype)
        if key not in self._rings:
            routes = self._run.meetings.routes
            paths = routes.ring_routes(self.ranks)
            if paths is None:
                raise EngineNotApplicable("the messages of a ring share links")
            frames = part_frame_sizes(self._run.sizes.measure, vector, part_lengths(vector.shape[0], self.world_size))
            self._rings[key] = routes.ring_model(exchange, paths, frames), frames
        return self._rings[key]

    async def _run_all_to_alls(self, pattern: CollectivePattern, value: PyTree, tag: str) -> None:
        """Let the time of a collective of `direct` pass."""
        routes = self._run.meetings.routes
        star = routes.star(self.ranks)
        if star is None:
            raise EngineNotApplicable("an all-to-all on other links than those of a star")
        *before_each, after = stage_kernels(pattern, self.world_size)
        stages = all_to_all_stages(self._run.sizes.measure, pattern, value, self.world_size)
        for stage, before in zip(stages, before_each, strict=True):
            record_kernels(self.timeline, before, self.times, self.log.step)
            await self.catch_up()
            timing, arrivals = star.timing(self.times, routes.nbits(stage))
            if self.timeline.is_recording:
                record_stage(self.timeline, stage, self.times, arrivals, self.log.step, tag + stage.suffix)
            self._finish_collective(timing, stage.sent, max(self._ring_end, self._all_to_all_end))
            self._all_to_all_end = float(timing.ends.max())
        record_kernels(self.timeline, after, self.times, self.log.step)

    def _finish_collective(self, timing: RingTiming, sent: Ints, free_at: float) -> None:
        """Advance each rank past a collective, and count the traffic; the links are free from `free_at` [s]."""
        if timing.traffic.start * (1 + TIME_TOLERANCE) < free_at:
            raise EngineNotApplicable("a collective begins while the messages of another are in flight")
        self._run.cluster.link_stats.book_traffic(timing.traffic)
        self._run.ways_used.add(fast_paths.SHORTCUTS)
        now = float(self._env.now)
        with self.log.during("wait"):
            self.times = now + np.maximum(0.0, timing.ends - now)
        self.log.charge_wait("transfer", timing.transfer)  # type: ignore[arg-type]
        self.log.count_sent(sent[:, 0], sent[:, 1])  # type: ignore[arg-type]

    # --- time -------------------------------------------------------------------------------------------------

    async def catch_up(self) -> None:
        """Wait until the clock reaches the latest time of any rank."""
        last = float(self.times.max())
        if last > self._env.now:
            await wait(self._env.call_at(last, lambda: None))

    def set_time(self, time: float) -> None:
        """Set the time of all ranks."""
        self.times = np.full(len(self.ranks), time)

    async def sleep(self, seconds: float) -> None:
        """Let time pass for each rank."""
        if type(seconds) not in (int, float) or not 0 <= seconds < np.inf:
            self._refuse(f"sleep for {seconds!r} s")
        self.times = self.times + seconds

    async def gather(self, *coroutines: Coroutine[Any, Any, Any]) -> list[Any]:
        """Run a single coroutine."""
        if len(coroutines) != 1:
            for coroutine in coroutines:
                coroutine.close()
            self._refuse("do several things at once")
        return [await coroutines[0]]

    def spawn(self, coroutine: Coroutine[Any, Any, Any]) -> Job:
        """Refuse: vectorized workers cannot run concurrent jobs."""
        coroutine.close()
        self._refuse("spawn")

    def _refuse(self, action: str) -> NoReturn:
        raise EngineNotApplicable(f"ranks {self.ranks} {action}")

    # --- steps ------------------------------------------------------------------------------------------------

    def record(self, **values: Any) -> None:
        """Add numbers to the rows of the current step."""
        if any(isinstance(value, np.ndarray) for value in values.values()):
            self._refuse("record arrays")
        self.log.record(values)

    async def checkpoint(self, step: int, models: Sequence[Params], state: Any = None) -> bool:  # noqa: ARG002 - it is alive
        """End a step, and wait at a barrier if the schedule has one."""
        self.end_step(step)
        self._all_models = models
        self.models = jax.tree.map(lambda leaf: select_row(leaf, 0), list(models))
        return await self._run.steps.end(self)

    def models_of_each(self) -> list[Sequence[Params]]:
        """Return the models of each rank at the last checkpoint."""
        models = list(self._all_models)
        return [jax.tree.map(lambda leaf, i=index: select_row(leaf, i), models) for index in range(len(self.ranks))]

    def rows_of_each(self, rows: Sequence[dict[str, Any]]) -> Iterable[list[dict[str, Any]]]:
        """Return older rows of the log as plain rows for each rank, or for the first alone without a trace."""
        combined = plain_rows(rows, lambda value: _read_rank_numbers(value, contents_if_ready))
        return [combined] if self._is_untraced else split_rows(combined, len(self.ranks))

    async def is_last(self, step: int) -> bool:
        """Return whether the time limit ends the run at a step."""
        return self._run.resuming.is_last(step, is_over=self._run.barrier.is_last(self.earliest, step))

    def end_step(self, step: int, moment: Any = None) -> None:  # noqa: ARG002 - all ranks end it now
        """Close the rows of a step, and begin the next; without a trace, only the first rank keeps older ones."""
        self.log.close_step(step)
        self.step = step
        rows = self.log.rows
        if self._is_untraced and len(rows) > 1:
            rows[-2] = {name: _first_rank_value(value) for name, value in rows[-2].items()}

    # --- what is known at the end -----------------------------------------------------------------------------

    @property
    def is_idle(self) -> bool:
        """Whether the ranks can do nothing until a message comes."""
        return self.log.is_only_waiting

    def reports(self, read: Callable[[Any], Any], digests: DigestCache | None) -> list[RankReport]:
        """Return the report of each rank; without `digests`, nothing more can be computed."""
        self.times = np.maximum(self.times, self._env.now)  # until the end of the run, those that have ended wait
        combined = self.log.report(lambda value: _read_rank_numbers(value, read), "", 0)
        reports = split_report(combined, self.timeline, is_untraced=self._is_untraced)
        if digests is not None:
            # Digests tell models apart by their identity, so all of them live until all digests are known.
            models = self.models_of_each()
            for report, rank_models in zip(reports, models, strict=True):
                report.digest = digests.digest(rank_models)
        return reports


async def run_vectorized_program(program: Program, node: BaseSimNode, task: Task) -> None:
    """Run a program in the vectorized engine, and wait until the clock has reached the last rank's time."""
    await program(node, task)
    await node.catch_up()


def _first_rank_value(value: Any) -> Any:
    """Return the first rank's part of a value that may differ between ranks."""
    return value[0].item() if isinstance(value, np.ndarray) else select_row(value, 0)


def _read_rank_numbers(value: Any, read: Callable[[Any], Any]) -> Any:
    """Return the number that all ranks have, or a list with one for each."""
    if isinstance(value, np.ndarray):
        return value.tolist()
    number = read(value)
    if type(value) is StackedValue and number is not None:
        return [entry.item() for entry in number]
    return number
