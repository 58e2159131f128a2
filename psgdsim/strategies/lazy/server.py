"""The server of `lag` and `laq`, which stores every worker's last gradient and steps with the sum."""

from __future__ import annotations

import contextlib
import itertools
from collections.abc import Sequence
from typing import Any

from psgdsim.base.errors import RecvTimeout
from psgdsim.base.types import Params, Payload
from psgdsim.core.node import Message, Node
from psgdsim.core.task import Task
from psgdsim.strategies.common.ops import ADD_CHANGE, ZEROS
from psgdsim.strategies.common.peer_loss import ToleratedErrors
from psgdsim.strategies.common.workers import WorkerRoster
from psgdsim.strategies.lazy.worker import BEGIN, MODEL_TAG, WELCOME_TAG


class LazyServer:
    """The server's program, which calls all workers in every step.

    In a resumed run, neither the server nor the workers have stored gradients, so every worker first sends a full
    gradient.
    """

    def __init__(self, node: Node, task: Task, tolerated: ToleratedErrors) -> None:
        self._node, self._task, self._tolerated = node, task, tolerated
        self._rows = task.rows(node.world_size)
        self._active_workers = set[int]() if tolerated else set(range(node.world_size))  # the available workers
        self._awaited: set[int] = set()
        self._gradients: dict[int, Any] = {}  # the last gradient of each worker that has answered
        self._last_called_step: int | None = task.first_step - 1  # the last step, None when the run is over
        self._workers = WorkerRoster(node, task, tolerated, lambda error: self._remove_worker(error.peer))

    async def run(self) -> None:
        """Update the model until the run ends, then stop the workers."""
        node, task = self._node, self._task
        state = await node.restore(await node.compute(task.init, 0, None))
        self._zeros = await node.compute(ZEROS, state.params)
        await self._workers.start(state.params)
        if self._tolerated:
            await self._collect_replies(range(node.world_size))
        for step in itertools.count(task.first_step):
            asked = await self._select_workers(state.params, step)
            self._last_called_step = step
            await self._send_model(asked, state.params, step)
            node.record(uploads=await self._collect_replies(asked))
            if self._gradients:  # empty if all contributors are lost and the others have just rejoined
                state = await node.compute(task.apply, state, await self._mean_gradient())
            if not await node.checkpoint(step, [state.params], state):
                break
        await self._stop_workers(step + 1)

    async def _select_workers(self, _params: Params, _step: int) -> Sequence[int]:
        """Return the workers that are called in a step."""
        return sorted(self._active_workers)

    async def _send_model(self, workers: Sequence[int], params: Params, step: int) -> None:
        await self._node.gather(*[self._workers.send(worker, (params, step), tag=MODEL_TAG) for worker in workers])

    async def _collect_replies(self, asked: Sequence[int]) -> int:
        """Wait until each worker in `asked` has replied or is lost; return the number of uploads."""
        self._awaited, num_uploads = set(asked), 0
        if not asked and self._tolerated:
            await self._poll_membership()
        while self._awaited:
            message = await self._receive()
            if message is None:
                continue
            worker = message.src
            self._awaited.discard(worker)
            stored = self._gradients.setdefault(worker, self._zeros)
            if message.payload is not None:
                num_uploads += 1
                self._gradients[worker] = await self._node.compute(
                    ADD_CHANGE, stored, await self._decode(message.payload, worker)
                )
        if self._workers.last_loss is not None and not self._active_workers:
            raise self._workers.last_loss
        return num_uploads

    async def _decode(self, payload: Payload, worker: int) -> Any:
        return await self._workers.decode(worker, payload, self._gradients[worker])

    async def _mean_gradient(self) -> Any:
        """Return the mean gradient of the workers that have one, weighted by sample count."""
        workers = sorted(self._gradients)
        rows = [self._rows[worker] for worker in workers]
        shares = [num / sum(rows) for num in rows]
        return await self._node.compute(
            self._task.weighted_sum, shares, [self._gradients[worker] for worker in workers]
        )

    async def _stop_workers(self, step: int) -> None:
        """Tell all workers to stop. If workers may be lost, receive until all have stopped."""
        self._last_called_step = None
        await self._send_model(sorted(self._active_workers), None, step)
        while self._tolerated and self._active_workers:
            await self._receive()

    # --- membership ---------------------------------------------------------------------------------------------------

    async def _poll_membership(self) -> None:
        """Process pending losses and joins in a step that calls no worker."""
        with contextlib.suppress(RecvTimeout):
            while True:
                await self._receive(timeout=0.0)

    async def _receive(self, timeout: float | None = None) -> Message | None:
        """Return the next reply, or None if a worker is lost, joins or leaves first."""
        message = await self._workers.receive(timeout)
        if message is None or not isinstance(message.payload, str):
            return message
        self._remove_worker(message.src)
        if message.payload == BEGIN:
            self._active_workers.add(message.src)
            self._node.spawn(self._workers.send(message.src, self._last_called_step, tag=WELCOME_TAG))
        return None

    def _remove_worker(self, worker: int) -> None:
        """Remove a worker and discard its gradient and codec state."""
        self._active_workers.discard(worker)
        self._awaited.discard(worker)
        self._gradients.pop(worker, None)
        self._workers.reset_decoder(worker)
