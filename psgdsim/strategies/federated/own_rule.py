"""The server's step by the model's own code: `from_torch(aggregate=)`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import msgspec

from psgdsim.base.arrays import trees
from psgdsim.base.lazy import np
from psgdsim.base.types import BROADCAST, WORKER_STATE, Array, Params
from psgdsim.core.node import Kernel, Node
from psgdsim.core.task import Task
from psgdsim.models.base import ClientReply, ServerContext, ServerRule, ServerStep
from psgdsim.strategies.common.own_rounds import scheduled_rate

IGNORES_UPDATES_COLUMN: Final = "ignores_updates"
"""Marks the server's rows of the steps in which the rule has read no update."""


class OwnServerRule:
    """A server's calls of a model's `ServerRule`.

    Attributes:
        broadcast: the bytes that go to each client with the model.
    """

    def __init__(self, node: Node, task: Task, rule: ServerRule) -> None:
        self._node, self._task, self._rule = node, task, rule
        blocks = task.blocks(node.world_size)
        self._total_samples = sum(len(blocks.shard(client)) for client in range(node.world_size))
        self._kernel: Final = Kernel("aggregate", self._step)
        self._state: Any = np.zeros(0, np.uint8)
        self.broadcast: Any = np.zeros(0, np.uint8)

    @property
    def snapshot(self) -> tuple[Any, Any]:
        """The state to checkpoint."""
        return self._state, self.broadcast

    @snapshot.setter
    def snapshot(self, saved: tuple[Any, Any]) -> None:
        self._state, self.broadcast = saved
        self._node.keep_local({WORKER_STATE: self._state, BROADCAST: self.broadcast})

    async def next_params(self, params: Params, replies: Sequence[ClientReply], number: int) -> Params:
        """Return the shared parameters after the server's step `number`, and record the rule's metrics."""
        # Plain numbers would make a simulation trace the kernel again for each value.
        numbers = np.array([(reply.rank, reply.samples, reply.steps, reply.staleness) for reply in replies])
        contents = [(reply.update, reply.result, reply.received) for reply in replies]
        arguments = params, self._state, self.broadcast, contents, numbers, np.array(number)
        params, state, broadcast, metrics, has_read = await self._node.compute(self._kernel, *arguments)
        self.snapshot = state, broadcast
        self._node.record(**msgspec.msgpack.decode((await self._node.read(metrics)).tobytes()))
        if not await self._node.read(has_read):
            self._node.record(**{IGNORES_UPDATES_COLUMN: 1})
        return params

    def _step(self, params: Params, state: Any, broadcast: Any, contents: Any, numbers: Array, number: Array) -> Any:
        rows = np.asarray(numbers).tolist()
        replies = [ClientReply(*row, *trees.to_host(content)) for row, content in zip(rows, contents, strict=True)]
        rate = scheduled_rate(self._task, self._task.optimizer.learning_rate, int(number))
        context = ServerContext(int(number), self._node.world_size, self._total_samples, rate)
        return tuple(self._rule(ServerStep(*trees.to_host((params, state, broadcast))), replies, context))
