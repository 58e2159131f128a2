"""The node and the task of one view: the program sees its members as ranks 0, 1, ..., each with its own samples."""

from __future__ import annotations

from collections.abc import Coroutine, Iterator, Sequence
from dataclasses import replace
from typing import Any, Protocol

from psgdsim.base.errors import PeerLost, ProgramError
from psgdsim.base.lazy import np
from psgdsim.base.types import Params, Payload
from psgdsim.core.columns import RECORDED
from psgdsim.core.node import ANY, Collective, Job, Kernel, Message, Node
from psgdsim.core.task import Task
from psgdsim.core.views.protocol import View, tag_in
from psgdsim.data.order import SampleOrder


class Steps(Protocol):
    """The handler of a program's calls at the boundaries of steps; see `Node`."""

    def restore(self, state: Any) -> Any:
        """Return the state from which the program continues, given its initial state."""

    async def checkpoint(self, step: int, models: Sequence[Params], state: Any) -> bool:
        """End a step, and return whether to continue."""

    async def is_last(self, step: int) -> bool:
        """Return whether the run ends with the current step."""


class ViewNode(Node):
    """A worker as a member of one view; its methods are those of `Node`.

    Attributes:
        has_failed: whether one of its jobs has lost a peer.
    """

    def __init__(self, node: Node, view: View, steps: Steps) -> None:
        self._places = {rank: place for place, rank in enumerate(view.members)}
        self.rank, self.world_size, self.num_servers = self._places[node.rank], len(view.members), 0
        self.has_failed = False
        self._node, self._view, self._steps = node, view, steps
        self._jobs: dict[object, Job | None] = {}

    @property
    def view(self) -> View:
        """The members, by their ranks in the whole run."""
        return self._view

    @property
    def now(self) -> float:
        """The time since the start of training [s]."""
        return self._node.now

    async def compute(self, kernel: Kernel, *arguments: Any) -> Any:
        """Run a kernel."""
        return await self._node.compute(kernel, *arguments)

    async def iterate(self, kernel: Kernel, num: int, carry: Any, *arguments: Any) -> Any:
        """Run the iterations of a kernel."""
        return await self._node.iterate(kernel, num, carry, *arguments)

    async def read(self, value: Any) -> Any:
        """Return the numbers behind a value."""
        return await self._node.read(value)

    def _rank_of(self, place: int) -> int:
        if not 0 <= place < self.world_size:
            raise ProgramError(
                f"rank {self._node.rank}: expected a member from 0 to {self.world_size - 1}; got {place}"
            )
        return self._view.members[place]

    async def send(self, dst: int, payload: Payload, *, tag: str) -> None:
        """Send to one member."""
        await self._node.send(self._rank_of(dst), payload, tag=tag_in(self._view.number, tag))

    async def multicast(self, dsts: Sequence[int], payload: Payload, *, tag: str) -> None:
        """Send to several members."""
        await self._node.multicast([self._rank_of(dst) for dst in dsts], payload, tag=tag_in(self._view.number, tag))

    async def recv(self, src: int | None = ANY, *, tag: str, timeout: float | None = None) -> Message:
        """Wait for a message of this view."""
        rank = ANY if src is ANY else self._rank_of(src)
        message = await self._node.recv(rank, tag=tag_in(self._view.number, tag), timeout=timeout)
        return replace(message, src=self._places[message.src], tag=tag)

    async def collective(self, operation: Collective, vector: Any, *, tag: str) -> Any:
        """Run a collective among the members."""
        return await (self._node.shortcut(operation, self, vector, tag) or operation(self, vector, tag=tag))

    async def sleep(self, seconds: float) -> None:
        """Wait for some time."""
        await self._node.sleep(seconds)

    async def gather(self, *coroutines: Coroutine[Any, Any, Any]) -> list[Any]:
        """Run coroutines at the same time."""
        return await self._node.gather(*coroutines)

    def spawn(self, coroutine: Coroutine[Any, Any, Any]) -> Job:
        """Run a coroutine in the background; if it loses a peer, that fails the next vote instead of the run."""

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
        self._node.record(**{RECORDED + name if name == "members" else name: value for name, value in values.items()})

    async def restore(self, state: Any) -> Any:
        """Return the state with which the view begins."""
        return self._steps.restore(state)

    async def checkpoint(self, step: int, models: Sequence[Params], state: Any = None) -> bool:
        """End a step."""
        return await self._steps.checkpoint(step, models, state)

    async def is_last(self, step: int) -> bool:
        """Return whether the run ends with the current step."""
        return await self._steps.is_last(step)

    def end_step(self, step: int, moment: Any = None) -> None:  # noqa: ARG002 - always an error
        """Raise, because all members end their steps with `checkpoint`."""
        raise ProgramError(f"rank {self._node.rank} calls end_step in step {step}; expected checkpoint")


class _ViewJob:
    """A job that raises its loss of a peer only in the coroutine that waits for it."""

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
    """A `Task` that begins after a view's step, with the blocks of its members; the kernels are the run's own."""

    def __init__(self, task: Task, view: View, world_size: int) -> None:
        self._task, self.first_step = task, view.step + 1
        self._order = _ViewOrder(task.blocks(world_size), view.members)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._task, name)

    def steps(self) -> Iterator[int]:
        """Return the remaining steps."""
        return Task.steps(self)  # type: ignore[arg-type]

    def blocks(self, num_blocks: int) -> _ViewOrder:
        """Return the members' blocks."""
        if num_blocks != len(self._order.rows):
            raise ProgramError(f"expected one block for each of the {len(self._order.rows)} members; got {num_blocks}")
        return self._order

    def rows(self, num_blocks: int) -> Sequence[int]:
        """Return each member's number of samples per step."""
        return self.blocks(num_blocks).rows


class _ViewOrder:
    """Some blocks of a `SampleOrder`, numbered from 0."""

    def __init__(self, order: SampleOrder, members: Sequence[int]) -> None:
        self._order, self._members, rows = order, members, order.rows
        self.rows = tuple(rows[rank] for rank in members)

    def shard(self, block: int) -> np.ndarray:
        return self._order.shard(self._members[block])

    def ids(self, step: int, block: int) -> Any:
        return self._order.ids(step, self._members[block])

    def span(self, step: int, num: int, block: int) -> np.ndarray:
        return self._order.span(step, num, self._members[block])
