"""The node and task of one view: the program sees the members as ranks 0, 1, ..., with separate samples."""

from __future__ import annotations

from collections.abc import Coroutine, Iterator, Sequence
from typing import Any, Final, Protocol
from weakref import WeakValueDictionary

from psgdsim.base.arrays.per_rank import pick
from psgdsim.base.errors import PeerLost, ProgramError
from psgdsim.base.lazy import np
from psgdsim.base.types import Array, Params
from psgdsim.core.columns import RECORDED_PREFIX
from psgdsim.core.node import Collective, Job, Node
from psgdsim.core.task import Task
from psgdsim.core.views.protocol import View
from psgdsim.data.blocks.order import SampleOrder
from psgdsim.strategies.common.subgroup import SubgroupNode


class StepHandler(Protocol):
    """The handler of a program's calls at the boundaries of steps; see `Node`."""

    def restore(self, state: Any) -> Any:
        """Return the state from which the program continues, given the initial state."""

    async def checkpoint(self, step: int, models: Sequence[Params], state: Any) -> bool:
        """End a step, and return whether to continue."""

    async def is_last(self, step: int) -> bool:
        """Return whether the run ends with the current step."""


class ViewNode(SubgroupNode):
    """A worker as a member of one view, with the interface of `Node`.

    Attributes:
        has_failed: whether any of the worker's jobs has lost a peer.
    """

    def __init__(self, node: Node, view: View, handler: StepHandler) -> None:
        super().__init__(node, view.members, view.number)
        self.has_failed = False
        self._view, self._handler = view, handler
        self._jobs: dict[object, Job | None] = {}

    @property
    def view(self) -> View:
        """The members, identified by global rank."""
        return self._view

    async def collective(self, operation: Collective, vector: Array, *, tag: str) -> Any:
        """Run a collective, and tell the driver that the members do nothing else concurrently."""

        def among_members(node: Node, vector: Array, *, tag: str) -> Coroutine[Any, Any, Any]:  # noqa: ARG001
            return operation(self, vector, tag=tag)

        return await self._node.collective(among_members, vector, tag=tag)

    def spawn(self, coroutine: Coroutine[Any, Any, Any]) -> Job:
        """Run a coroutine in the background; a lost peer fails the next vote instead of the run."""

        async def guarded() -> Any:
            try:
                return await coroutine
            except PeerLost as lost:
                self.has_failed = True
                return lost
            finally:
                self._jobs.pop(coroutine, None)

        self._jobs[coroutine] = None
        job = self._node.spawn(guarded())
        if coroutine in self._jobs:  # it may have ended already
            self._jobs[coroutine] = job
        return _ViewJob(job)

    def close(self) -> None:
        """Cancel all jobs."""
        for job in list(self._jobs.values()):
            if job is not None:
                job.cancel()

    def record(self, **values: Any) -> None:
        """Add values to the current step's row, in which `members` is the size of the view."""
        self._node.record(
            **{RECORDED_PREFIX + name if name == "members" else name: value for name, value in values.items()}
        )

    async def restore(self, state: Any) -> Any:
        """Return the state with which the view begins."""
        return self._handler.restore(state)

    async def checkpoint(self, step: int, models: Sequence[Params], state: Any = None) -> bool:
        """End a step."""
        return await self._handler.checkpoint(step, models, state)

    async def is_last(self, step: int) -> bool:
        """Return whether the run ends with the current step."""
        return await self._handler.is_last(step)


class _ViewJob:
    """A job that raises `PeerLost` only in the waiting coroutine."""

    def __init__(self, job: Job) -> None:
        self._job = job

    def cancel(self) -> None:
        self._job.cancel()

    async def wait(self) -> Any:
        result = await self._job.wait()
        if isinstance(result, PeerLost):
            raise result
        return result


class ViewTask:
    """A `Task` that begins after a view's step, with the members' blocks and the run's kernels."""

    def __init__(self, task: Task, view: View, world_size: int) -> None:
        self._task, self.first_step = task, view.step + 1
        self._order = _cached_view_order(task.blocks(world_size), view.members)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._task, name)

    def steps(self) -> Iterator[int]:
        """Return the remaining steps."""
        return Task.steps(self)  # type: ignore[arg-type]

    def blocks(self, num_blocks: int) -> _ViewSampleOrder:
        """Return the members' blocks."""
        if num_blocks != len(self._order.rows):
            raise ProgramError(f"expected one block for each of the {len(self._order.rows)} members; got {num_blocks}")
        return self._order

    def rows(self, num_blocks: int) -> Sequence[int]:
        """Return each member's number of samples per step."""
        return self.blocks(num_blocks).rows


class _ViewSampleOrder:
    """The blocks of a `SampleOrder` that belong to a view's members, numbered from 0."""

    def __init__(self, order: SampleOrder, members: Sequence[int]) -> None:
        self._order, self._members, rows = order, members, order.rows
        self.rows = _of_members(rows, members)
        self.weights = _of_members(order.weights, members) if order.weights is not rows else self.rows
        self.step_factors = order.step_factors and _of_members(order.step_factors, members)
        self.num_shards, self.num_samples = order.num_shards, order.num_samples

    def shard(self, block: int) -> np.ndarray:
        return self._order.shard(self._members[block])

    def ids(self, step: int, block: int) -> Any:
        return self._order.ids(step, pick(self._members, block))

    def span(self, step: int, num: int, block: int) -> np.ndarray:
        return self._order.span(step, num, self._members[block])


def _of_members(values: Sequence[Any], members: Sequence[int]) -> tuple[Any, ...]:
    return tuple(values[rank] for rank in members)


_ORDER_CACHE: Final[WeakValueDictionary[tuple[int, int], _ViewSampleOrder]] = WeakValueDictionary()


def _cached_view_order(order: SampleOrder, members: Sequence[int]) -> _ViewSampleOrder:
    """Return the members' sample order, shared so that not every simulated rank lists all members."""
    key = id(order), id(members)  # an entry keeps both alive
    view_order = _ORDER_CACHE.get(key)
    if view_order is None:
        view_order = _ORDER_CACHE[key] = _ViewSampleOrder(order, members)
    return view_order
