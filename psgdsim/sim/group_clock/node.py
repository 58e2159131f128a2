"""The node on which the first worker's program stands for all workers."""

from __future__ import annotations

import math
from collections.abc import Callable, Coroutine, Sequence
from typing import Any

import numpy as np

from psgdsim.base.arrays.per_rank import EngineNotApplicable
from psgdsim.base.io.row_file import Row
from psgdsim.base.types import Params, Payload, PyTree
from psgdsim.core.collectives.neighbours import GossipGraph, GossipNeighbourhood
from psgdsim.core.columns import recorded_columns
from psgdsim.core.fast_paths import CollectiveSpec
from psgdsim.core.node import ANY, Job, Kernel, Message, snapshot
from psgdsim.core.views.protocol import MembershipRequest
from psgdsim.sim.group_clock.cluster import GroupClockCluster
from psgdsim.sim.group_clock.costs.base import CollectiveTiming
from psgdsim.sim.group_clock.gossip import GroupNeighbourhood
from psgdsim.sim.group_clock.kernel_shapes import result_shapes
from psgdsim.sim.group_clock.members import ElasticGroupMembership, GroupMembership
from psgdsim.sim.group_clock.steps import GroupStepHandler
from psgdsim.sim.network.max_min import Floats
from psgdsim.sim.node.lock_step import LockStepNode, refuse_message
from psgdsim.sim.ranks.coroutines import SimJob, wait
from psgdsim.sim.values import Value

# ruff: noqa: D102, ARG002 - `Node` documents the methods


class GroupClockNode(LockStepNode):
    """Rank 0, with a clock for each worker. Anything that may differ between workers raises `EngineNotApplicable`.

    Args:
        restored: the state that the program continues from; None for the initial state.
        fail: called with the error of a job that no coroutine waits for.

    Attributes:
        times: each worker's time in the coroutine that is running [s]. Every operation sets `times` after waiting,
            so that each job keeps separate times.
        jobs: the spawned jobs that still run.
    """

    def __init__(
        self,
        cluster: GroupClockCluster,
        members: GroupMembership,
        steps: GroupStepHandler,
        restored: PyTree,
        fail: Callable[[BaseException], None],
    ) -> None:
        super().__init__(cluster.experiment, 0)
        self.times = members.workers.step_starts
        self.jobs: dict[SimJob, None] = {}
        self._cluster = cluster
        self._members = members
        self._steps = steps
        self._restored = restored
        self._fail = fail
        self._recorded: Row = {}

    @property
    def now(self) -> float:
        return float(self.times[0])

    async def compute(self, kernel: Kernel, *arguments: Any) -> Any:
        self._cluster.call_counts.num_kernels += 1
        result = result_shapes(self._cluster.shapes, kernel, arguments)
        self.times = await self._members.workers.compute(self.times, kernel, arguments, result)
        return result

    async def read(self, value: PyTree) -> Any:
        return self._cluster.shapes.read(value)

    async def sleep(self, seconds: float) -> None:
        if not 0 <= seconds < math.inf:  # the event-driven engine has the error
            raise EngineNotApplicable("strategy")
        times = self.times + seconds
        await self._members.workers.wait_until(times)
        self.times = times

    # --- communication ----------------------------------------------------------------------------------------

    async def shortcut(self, exchange: CollectiveSpec, value: Payload, tag: str) -> Any:
        if self.num_servers:  # the collective and the server would not share their links
            refuse_message(tag)
        self._cluster.call_counts.exchanges[exchange] += 1
        workers = self._members.workers
        self.times = await workers.run_collective(self.times, lambda costs: costs.cost_model(exchange, value), tag)
        return workers.costs.result_shapes(exchange, value)

    def neighbours(self, graph: GossipGraph, /) -> GossipNeighbourhood:
        return GroupNeighbourhood(self, graph, self._cluster, self._members.workers)

    async def send(self, dst: int, payload: Payload, *, tag: str) -> None:
        members = self._members
        if isinstance(members, ElasticGroupMembership) and members.is_copying:
            members.state_payloads.append(payload)
            return
        self._expect_server(dst, tag)
        ends = self._steps.servers[0].push(payload, tag, self.times)
        self.times = await members.workers.finish_transfer(CollectiveTiming(ends, ends - self.times))

    async def recv(self, src: int | None = ANY, *, tag: str, timeout: float | None = None) -> Message:
        self._expect_server(src, tag, timeout)
        payload, start, ends = await self._steps.servers[0].replies.take(tag)
        if self.times.max() > start:
            refuse_message(tag)
        self.times = await self._members.workers.finish_transfer(CollectiveTiming(ends, ends - start))
        return Message(self.world_size, tag, payload)

    def spawn(self, coroutine: Coroutine[Any, Any, Any]) -> Job:
        async def with_end() -> tuple[Any, Floats]:
            return await coroutine, self.times

        times = self.times
        job = SimJob(self._cluster.env, with_end(), self.jobs, self._fail)
        self.times = times
        return _GroupClockJob(self, job)

    # --- steps ------------------------------------------------------------------------------------------------

    async def consult(self, request: MembershipRequest) -> Any:
        members = self._members
        if not isinstance(members, ElasticGroupMembership):
            return await super().consult(request)
        if request.is_watch:  # a loss shows only in the next vote
            return await wait(self._cluster.env.event())
        if request.kind == "commit":
            verdict, self.times = await members.commit(request.step, self.times)
            return verdict
        view = members.regroup(request.step)
        self.times = members.workers.step_starts
        return view

    def record(self, **values: Any) -> None:
        columns = recorded_columns(self.rank, values)
        self._recorded |= {
            name: None if isinstance(value, Value) else np.asarray(value).item() for name, value in columns.items()
        }

    async def restore(self, state: PyTree) -> Any:
        return state if self._restored is None else snapshot(self._restored)

    async def is_last(self, step: int) -> bool:
        return self._steps.ends_round(step, self.times)

    async def checkpoint(self, step: int, models: Sequence[Params], state: PyTree = None) -> bool:
        recorded = self._recorded
        self._recorded = {}
        continues = await self._steps.end(step, self.times, state, recorded)
        self.times = self._members.workers.step_starts
        return continues


class _GroupClockJob:
    """A job with separate times; a waiting worker continues at the later of its time and the job's end."""

    def __init__(self, node: GroupClockNode, job: SimJob) -> None:
        self._node = node
        self._job = job

    def cancel(self) -> None:
        self._job.cancel()

    async def wait(self) -> Any:
        times = self._node.times
        result, ends = await self._job.wait() or (None, times)
        self._node.times = np.maximum(times, ends)
        return result
