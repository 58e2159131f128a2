"""The base of all nodes that wrap another node."""

from __future__ import annotations

from collections.abc import Coroutine, Mapping, Sequence
from typing import Any, TypeVar

from psgdsim.base.types import Array, Params, Payload, PyTree
from psgdsim.core.fast_paths import CollectiveSpec
from psgdsim.core.node import ANY, Collective, Job, Kernel, Message, Node, Take
from psgdsim.core.views.protocol import MembershipRequest, View

T = TypeVar("T")

# ruff: noqa: D102 - `Node` documents the methods


class WrappedNode(Node):
    """Forwards every operation to another node, so that a wrapper differs only by explicit overrides.

    `iterate`, `recv_each`, `send_each` and `collective` consist of other operations. When forwarded, the four methods
    bypass the wrapper's versions of the inner operations. A wrapper that must see the inner operations takes the
    definition from `Node` instead, as in `collective = Node.collective`, and refuses the fast paths.
    `neighbours` is never forwarded, because its result would bypass the wrapper for good.
    """

    def __init__(self, node: Node) -> None:
        self._node = node
        self.rank = node.rank
        self.world_size = node.world_size
        self.num_servers = node.num_servers
        self.fuses_steps = node.fuses_steps

    @property
    def now(self) -> float:
        return self._node.now

    @property
    def view(self) -> View:
        return self._node.view

    async def consult(self, request: MembershipRequest) -> Any:
        return await self._node.consult(request)

    async def compute(self, kernel: Kernel, *arguments: Any) -> Any:
        return await self._node.compute(kernel, *arguments)

    async def iterate(self, kernel: Kernel, num: int, carry: PyTree, *arguments: Any) -> Any:
        return await self._node.iterate(kernel, num, carry, *arguments)

    async def read(self, value: PyTree) -> Any:
        return await self._node.read(value)

    async def send(self, dst: int, payload: Payload, *, tag: str) -> None:
        await self._node.send(dst, payload, tag=tag)

    async def multicast(self, dsts: Sequence[int], payload: Payload, *, tag: str) -> None:
        await self._node.multicast(dsts, payload, tag=tag)

    async def recv(self, src: int | None = ANY, *, tag: str, timeout: float | None = None) -> Message:
        return await self._node.recv(src, tag=tag, timeout=timeout)

    async def recv_each(self, srcs: Sequence[int], take: Take, *, tag: str) -> Sequence[Any]:
        return await self._node.recv_each(srcs, take, tag=tag)

    async def send_each(self, dsts: Sequence[int], payload: Payload, *, tag: str) -> None:
        await self._node.send_each(dsts, payload, tag=tag)

    async def collective(self, operation: Collective, vector: Array, *, tag: str) -> Any:
        return await self._node.collective(operation, vector, tag=tag)

    async def sleep(self, seconds: float) -> None:
        await self._node.sleep(seconds)

    async def gather(self, *coroutines: Coroutine[Any, Any, Any]) -> list[Any]:
        return await self._node.gather(*coroutines)

    def spawn(self, coroutine: Coroutine[Any, Any, Any]) -> Job:
        return self._node.spawn(coroutine)

    def record(self, **values: Any) -> None:
        self._node.record(**values)

    async def restore(self, state: PyTree) -> Any:
        return await self._node.restore(state)

    def keep_local(self, local: Mapping[str, Array]) -> None:
        self._node.keep_local(local)

    def saved_local(self) -> Mapping[str, Array]:
        return self._node.saved_local()

    async def checkpoint(self, step: int, models: Sequence[Params], state: PyTree = None) -> bool:
        return await self._node.checkpoint(step, models, state)

    async def is_last(self, step: int) -> bool:
        return await self._node.is_last(step)

    def moment(self) -> Any:
        return self._node.moment()

    def count_work(self, worker: int, *, received: int = 0, used: int = 0) -> None:
        self._node.count_work(worker, received=received, used=used)

    def drop_samples(self) -> None:
        self._node.drop_samples()

    def end_step(self, step: int, moment: Any = None) -> None:
        self._node.end_step(step, moment)

    # --- fast paths -------------------------------------------------------------------------------------------

    def shortcut(self, exchange: CollectiveSpec, value: Payload, tag: str, /) -> Coroutine[Any, Any, Any] | None:
        return self._node.shortcut(exchange, value, tag)

    @property
    def unpaired(self) -> Any:
        return self._node.unpaired

    async def as_one(self, coroutine: Coroutine[Any, Any, T]) -> T:
        return await self._node.as_one(coroutine)
