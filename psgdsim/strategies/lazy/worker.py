"""Shared parts of lazily aggregated gradients: the skipping rule, its kernels, and the worker.

A worker pushes an encoded gradient change, None to reuse its last gradient, `BEGIN` or `END`.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Annotated, Any, Final

from pydantic import Field

from psgdsim.base.lazy import jax, jnp
from psgdsim.base.types import Params, PyTree
from psgdsim.base.xla.jit import lazy_jit
from psgdsim.core.node import Kernel, Node
from psgdsim.core.task import Task
from psgdsim.strategies.base import Program, Strategy
from psgdsim.strategies.capabilities import Needs, Recovery, Updates
from psgdsim.strategies.common.ops import ADD_CHANGE, ZEROS, lr_factor_kernel, tree_difference
from psgdsim.strategies.common.peer_loss import ToleratedErrors
from psgdsim.strategies.common.workers import PUSH_TAG, single_server_strategy

HistoryLength = Annotated[int, Field(ge=1, le=1000)]


MODEL_TAG: Final = "model"
"""The tag of the server's calls: the parameters (None to end) and the step."""

BEGIN: Final = "begin"
"""A worker's first message if workers may be lost. The worker starts afresh, so the server must reset its record."""

END: Final = "end"
"""A worker's last message if workers may be lost."""

WELCOME_TAG: Final = "welcome"
"""The tag of the reply to `BEGIN`: the last step called, or None if the run is over.

Calls up to that step were meant for the worker's incarnation before a crash.
"""


def lazy_strategy(
    kind: str,
    worker: Program,
    server: Program,
    check: Callable[..., None],
    tolerated: ToleratedErrors,
    updates: Updates,
) -> Strategy:
    """Return the strategy `lag` or `laq`, as `kind` says."""
    needs_all = f"on_peer_loss is 'fail'; with 'drop', {kind} continues with the remaining workers"
    recovery = Recovery(survives_loss=bool(tolerated), needs_all=needs_all)
    return single_server_strategy(
        worker, server, check, tolerated, needs=Needs(values=True), recovery=recovery, updates=updates
    )


class SkipRule:
    """Tracks the model's recent movement, which sets the threshold for sending a gradient change."""

    def __init__(self, node: Node, task: Task, *, xi: float, history: int) -> None:
        self._node, self._task = node, task
        self._factor = xi / node.world_size**2
        self._recent_steps: deque[tuple[float, float]] = deque(maxlen=history)  # squared step length, learning rate
        self._learning_rate = 0.0
        self._last_params: Any = None

    async def record_params(self, params: Params, step: int) -> None:
        """Record the current parameters. Call this once per step."""
        rate = await self._learning_rate_at(step)
        if self._last_params is not None:
            distance = await self._node.compute(SQUARED_DISTANCE, params, self._last_params)
            self._recent_steps.append((float(await self._node.read(distance)), self._learning_rate))
        self._last_params, self._learning_rate = params, rate

    def is_small(self, change: float) -> bool:
        """Whether a gradient change of this squared norm is too small to send.

        The paper divides by the learning rate. Here both sides are multiplied instead, because the learning rate may be
        0.
        """
        now = self._learning_rate
        distance = sum(
            distance * (now / then) ** 2 if now < then else distance for distance, then in self._recent_steps
        )
        return now**2 * change <= self._factor * distance

    async def _learning_rate_at(self, step: int) -> float:
        optimizer = self._task.optimizer
        if optimizer.schedule is None:
            return optimizer.learning_rate
        factor = await self._node.compute(lr_factor_kernel(optimizer.schedule), step)
        return optimizer.learning_rate * float(await self._node.read(factor))


class LazyWorker:
    """A worker's program, which answers each server call; without a skip rule, the worker always sends."""

    def __init__(self, node: Node, task: Task, skip_rule: SkipRule | None, tolerated: ToleratedErrors) -> None:
        self._node, self._task, self._skip_rule, self._tolerated = node, task, skip_rule, tolerated
        [self._server] = node.servers
        self._share = task.rows(node.world_size)[node.rank] / task.global_rows
        # The last step ended, and the last step with an upload.
        self._last_ended = self._last_upload = task.first_step - 1
        self._has_sent = False

    async def run(self) -> None:
        """Answer calls until the server ends the run."""
        if not self._tolerated:
            await self._answer_calls()
            return
        await self._node.send(self._server, BEGIN, tag=PUSH_TAG)
        last = (await self._node.recv(self._server, tag=WELCOME_TAG)).payload
        if last is not None:
            self._last_ended = self._last_upload = last
            await self._answer_calls()
        await self._node.send(self._server, END, tag=PUSH_TAG)

    async def _answer_calls(self) -> None:
        """Compute a gradient at each received model, until the server sends None."""
        node, task = self._node, self._task
        blocks = task.blocks(node.world_size)
        params = (await node.compute(task.init, 0, None)).params
        self._server_copy = await node.compute(ZEROS, params)
        self._encoder = self._decoder = await node.compute(task.init_codec, params)
        while True:
            params, step = await self._next_call()
            self._end_steps(step)
            if params is None:
                return
            losses, gradients = await node.compute(
                task.gradients, [params], [blocks.ids(step, node.rank)], *task.draws(step)
            )
            if self._skip_rule is not None:
                await self._skip_rule.record_params(params, step)
            payload = await self._encode_change(gradients[0], step)
            if payload is not None:
                self._last_upload, self._has_sent = step, True
            node.record(loss=losses[0])
            await node.send(self._server, payload, tag=PUSH_TAG)

    async def _next_call(self) -> tuple[Any, int]:
        """Return the next call meant for this incarnation of the worker."""
        while True:
            params, step = (await self._node.recv(self._server, tag=MODEL_TAG)).payload
            if step > self._last_ended:
                return params, step

    def _end_steps(self, step: int) -> None:
        """End all steps before `step`, including steps without a call."""
        for ended in range(self._last_ended + 1, step):
            self._node.record(staleness=ended - self._last_upload)
            self._node.end_step(ended)
        self._last_ended = step - 1

    async def _encode_change(self, gradient: Params, step: int) -> Any:
        """Return the payload to send, or None if the change is too small. Track the server's copy of the gradient."""
        node, task = self._node, self._task
        change, size = await node.compute(GRADIENT_CHANGE, gradient, self._server_copy, self._share)
        if self._skip_rule is not None and self._skip_rule.is_small(float(await node.read(size))):
            return None
        payload, self._encoder = await node.compute(task.encode, change, self._encoder, node.rank, step)
        change, self._decoder = await node.compute(task.decode, payload, self._decoder, change)
        self._server_copy = await node.compute(ADD_CHANGE, self._server_copy, change)
        return payload


# --- kernels ------------------------------------------------------------------------------------------------------


def squared_norm(tree: PyTree) -> Any:
    """Return the squared norm of a pytree."""
    return sum(jnp.sum(leaf * leaf) for leaf in jax.tree.leaves(tree))


def _squared_distance(params: Params, before: Any) -> Any:
    return squared_norm(tree_difference(params, before))


def _gradient_change(gradient: Params, held: Any, share: Any) -> tuple[Any, Any]:
    change = tree_difference(gradient, held)
    return change, share * share * squared_norm(change)


SQUARED_NORM: Final = Kernel("size", lazy_jit(squared_norm))
SQUARED_DISTANCE: Final = Kernel("way", lazy_jit(_squared_distance))
GRADIENT_CHANGE: Final = Kernel("change", lazy_jit(_gradient_change))
