"""The server of `lag` and `laq`: it keeps the last gradient of every worker, and steps with their sum."""

from __future__ import annotations

import contextlib
import itertools
from collections.abc import Sequence
from typing import Any

from psgdsim.base.errors import RecvTimeout
from psgdsim.base.types import Params, Payload
from psgdsim.core.node import Message, Node
from psgdsim.core.task import Task
from psgdsim.strategies.common.ops import MOVE, ZEROS
from psgdsim.strategies.common.peer_loss import Tolerated
from psgdsim.strategies.common.workers import Workers
from psgdsim.strategies.lazy.worker import BEGIN, MODEL, WELCOME


class LazyServer:
    """The program of the server: it calls all workers in every step.

    In a resumed run, neither the server nor the workers have stored gradients, so every worker first sends a full one.
    """

    def __init__(self, node: Node, task: Task, tolerated: Tolerated) -> None:
        self._node, self._task, self._tolerated = node, task, tolerated
        self._rows = task.rows(node.world_size)
        self._there = set[int]() if tolerated else set(range(node.world_size))  # the available workers
        self._awaited: set[int] = set()
        self._held: dict[int, Any] = {}  # the last gradient of each worker that has answered
        self._called: int | None = task.first_step - 1  # the last step, None when the run is over
        self._workers = Workers(node, task, tolerated, lambda error: self._forget(error.peer))

    async def run(self) -> None:
        """Update the model until the run ends, then stop the workers."""
        node, task = self._node, self._task
        state = await node.restore(await node.compute(task.init, 0, None))
        self._zeros = await node.compute(ZEROS, state.params)
        await self._workers.start(state.params)
        if self._tolerated:
            await self._collect(range(node.world_size))
        for step in itertools.count(task.first_step):
            asked = await self._choose(state.params, step)
            self._called = step
            await self._call(asked, state.params, step)
            node.record(uploads=await self._collect(asked))
            if self._held:  # empty if all contributors are lost and the others have just rejoined
                state = await node.compute(task.apply, state, await self._mean())
            if not await node.checkpoint(step, [state.params], state):
                break
        await self._dismiss(step + 1)

    async def _choose(self, _params: Params, _step: int) -> Sequence[int]:
        """Return the workers that are called in a step."""
        return sorted(self._there)

    async def _call(self, workers: Sequence[int], params: Params, step: int) -> None:
        await self._node.gather(*[self._workers.send(worker, (params, step), tag=MODEL) for worker in workers])

    async def _collect(self, asked: Sequence[int]) -> int:
        """Wait until each of these workers has replied or is lost; return the number of uploads."""
        self._awaited, num_uploads = set(asked), 0
        if not asked and self._tolerated:
            await self._look()
        while self._awaited:
            message = await self._receive()
            if message is None:
                continue
            worker = message.src
            self._awaited.discard(worker)
            held = self._held.setdefault(worker, self._zeros)
            if message.payload is not None:
                num_uploads += 1
                self._held[worker] = await self._node.compute(MOVE, held, await self._decode(message.payload, worker))
        if self._workers.last_loss is not None and not self._there:
            raise self._workers.last_loss
        return num_uploads

    async def _decode(self, payload: Payload, worker: int) -> Any:
        return await self._workers.decode(worker, payload, self._held[worker])

    async def _mean(self) -> Any:
        """Return the mean gradient of the workers that have one, weighted by sample count."""
        workers = sorted(self._held)
        rows = [self._rows[worker] for worker in workers]
        shares = [each / sum(rows) for each in rows]
        return await self._node.compute(self._task.weighted_sum, shares, [self._held[worker] for worker in workers])

    async def _dismiss(self, step: int) -> None:
        """Tell all workers to stop. If workers may be lost, receive until all have stopped."""
        self._called = None
        await self._call(sorted(self._there), None, step)
        while self._tolerated and self._there:
            await self._receive()

    # --- membership ---------------------------------------------------------------------------------------------------

    async def _look(self) -> None:
        """Process pending losses and joins in a step that calls no worker."""
        with contextlib.suppress(RecvTimeout):
            while True:
                await self._receive(timeout=0.0)

    async def _receive(self, timeout: float | None = None) -> Message | None:
        """Return the next reply, or None if a worker is lost, joins or leaves first."""
        message = await self._workers.receive(timeout)
        if message is None or not isinstance(message.payload, str):
            return message
        self._forget(message.src)
        if message.payload == BEGIN:
            self._there.add(message.src)
            self._node.spawn(self._workers.send(message.src, self._called, tag=WELCOME))
        return None

    def _forget(self, worker: int) -> None:
        """Remove a worker and discard its gradient and codec state."""
        self._there.discard(worker)
        self._awaited.discard(worker)
        self._held.pop(worker, None)
        self._workers.reset(worker)
