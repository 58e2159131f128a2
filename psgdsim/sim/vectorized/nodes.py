"""The nodes of all workers and of their server, on which nothing takes time.

If the workers' actions would diverge, or depend on the time, `EngineNotApplicable` is raised.
"""

from __future__ import annotations

from collections.abc import Coroutine, Sequence
from typing import Any, NoReturn, Protocol, cast

import numpy as np
import simpy

from psgdsim.base.arrays.per_rank import Each, EngineNotApplicable, PerRank
from psgdsim.base.io.row_file import Row
from psgdsim.base.lazy import jax
from psgdsim.base.types import Params, Payload, PyTree
from psgdsim.core.collectives.neighbours import GossipGraph, GossipNeighbourhood
from psgdsim.core.columns import recorded_columns
from psgdsim.core.fast_paths import CollectiveSpec
from psgdsim.core.node import ANY, Job, Kernel, Message, Take, snapshot
from psgdsim.core.trace import RankLog
from psgdsim.core.views.protocol import MembershipRequest
from psgdsim.scenario.experiment import Experiment
from psgdsim.sim.clock import VirtualClock
from psgdsim.sim.collectives.results import STACKED_KERNELS
from psgdsim.sim.node.calls import KernelContext, call_kernel
from psgdsim.sim.node.lock_step import LockStepChannel, LockStepNode, answer_without_losses, refuse_message
from psgdsim.sim.ranks.coroutines import SimJob, wait
from psgdsim.sim.recovery.resuming import ResumeManager
from psgdsim.sim.values import Value
from psgdsim.sim.vectorized.gossip import VectorizedNeighbourhood
from psgdsim.strategies.symmetric import has_built_in_programs

# ruff: noqa: D102, ARG002 - `Node` documents the methods


class _TrainingContext(KernelContext, Protocol):
    experiment: Experiment
    env: VirtualClock
    resuming: ResumeManager
    pushes: LockStepChannel
    replies: LockStepChannel
    next_step: simpy.Event
    jobs: dict[SimJob, None]

    def fail(self, error: BaseException | None) -> None: ...


class _UnknownTime(PerRank):
    """A time that a program may keep, but not use."""

    def __init__(self) -> None:
        pass

    def __getattr__(self, name: str) -> NoReturn:
        raise EngineNotApplicable("a program reads the clock")


class ValueNode(LockStepNode):
    """A node that only computes.

    Attributes:
        log: counts the updates that were replaced.
        step: the last step that has ended.
        models: the models at the end of that step.
        recorded: the tensors for the rows of that step; the clock's programs record the plain numbers.
    """

    def __init__(self, run: _TrainingContext, rank: Any, first_rank: int) -> None:
        super().__init__(run.experiment, rank)
        self.log = RankLog(first_rank, lambda: 0.0)
        self.step = 0
        self.models: Sequence[Params] = ()
        self.recorded: Row = {}
        self._run = run
        self._values = run.resuming.backend_for(self.log)

    @property
    def now(self) -> Any:
        return _UnknownTime()

    async def compute(self, kernel: Kernel, *arguments: Any) -> Any:
        if kernel.is_pure is False:  # the clock's programs would call it once more
            raise EngineNotApplicable(f"kernel {kernel.name!r} is not pure")
        self.log.count_kernel(kernel, arguments)  # this declines batches of different sizes
        return call_kernel(self._run, self._values, kernel, arguments, self.log)

    async def read(self, value: PyTree) -> Any:
        raise EngineNotApplicable("a program reads numbers, which the clock does not have")

    async def sleep(self, seconds: Any) -> None:
        if type(seconds) is PerRank:
            raise EngineNotApplicable(f"a sleep of {seconds!r} s")

    def record(self, **values: Any) -> None:
        if any(type(value) is PerRank for value in values.values()):
            raise EngineNotApplicable("each rank records a number of its own")
        tensors = {name: value for name, value in values.items() if isinstance(value, Value)}
        self.recorded.update(recorded_columns(self.log.rank, tensors))

    async def is_last(self, step: int) -> bool:
        return self._run.resuming.was_last(step)

    async def checkpoint(self, step: int, models: Sequence[Params], state: PyTree = None) -> bool:
        self.step = step
        self.models = list(models)
        await wait(self._run.next_step)
        return True


class VectorizedNode(ValueNode):
    """All workers, whose `rank` is a `PerRank`."""

    def __init__(self, run: _TrainingContext) -> None:
        super().__init__(run, PerRank(range(run.experiment.world_size)), 0)

    async def send(self, dst: int, payload: Payload, *, tag: str) -> None:
        self._expect_server(dst, tag)
        if any(type(leaf) is PerRank for leaf in jax.tree.leaves(payload)):
            refuse_message(tag)
        self._run.pushes.put(tag, snapshot(payload))

    async def recv(self, src: int | None = ANY, *, tag: str, timeout: float | None = None) -> Message:
        self._expect_server(src, tag, timeout)
        return Message(self.world_size, tag, await self._run.replies.take(tag))

    async def shortcut(self, exchange: CollectiveSpec, value: Payload, tag: str) -> Any:
        if tuple(exchange.ranks) != tuple(range(self.world_size)):
            refuse_message(tag)
        # Shorter types are added in the order of the messages, because their rounding is part of the method.
        if exchange.pattern.is_all_reduce and value.dtype == np.float32:
            weights = np.ones(self.world_size, np.float32)
            return await self.compute(self._run.experiment.task.weighted_sum, weights, Each(value, self.world_size))
        if exchange.pattern not in STACKED_KERNELS:
            refuse_message(tag)
        return await self.compute(STACKED_KERNELS[exchange.pattern], value)

    def neighbours(self, graph: GossipGraph, /) -> GossipNeighbourhood:
        return VectorizedNeighbourhood(self, graph)

    def spawn(self, coroutine: Coroutine[Any, Any, Any]) -> Job:
        if not has_built_in_programs(self._run.experiment.strategy):  # which job comes first might decide its values
            return super().spawn(coroutine)
        return SimJob(self._run.env, coroutine, self._run.jobs, self._run.fail)

    async def consult(self, request: MembershipRequest) -> Any:
        return await answer_without_losses(self._run.env, request, self.world_size)


class VectorizedServerNode(ValueNode):
    """The server, which handles the messages of all workers in one operation."""

    async def recv_each(self, srcs: Sequence[int], take: Take, *, tag: str) -> Sequence[Any]:
        self._expect_all_workers(srcs, tag)
        result = await take(Message(cast(int, PerRank(srcs)), tag, await self._run.pushes.take(tag)))
        return cast(Sequence[Any], Each(result, len(srcs)))

    async def send_each(self, dsts: Sequence[int], payload: Payload, *, tag: str) -> None:
        self._expect_all_workers(dsts, tag)
        self._run.replies.put(tag, snapshot(payload))
