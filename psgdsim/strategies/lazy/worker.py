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
from psgdsim.strategies.common.ops import MOVE, ZEROS, difference, factor_kernel
from psgdsim.strategies.common.peer_loss import Tolerated
from psgdsim.strategies.common.workers import PUSH, driven_by_server

History = Annotated[int, Field(ge=1, le=1000)]


MODEL: Final = "model"
"""The tag of the server's calls: the parameters (None to end) and the step."""

BEGIN: Final = "begin"
"""A worker's first message if workers may be lost. It has no earlier state, so the server must reset its own."""

END: Final = "end"
"""A worker's last message if workers may be lost."""

WELCOME: Final = "welcome"
"""The tag of the reply to `BEGIN`: the last step called, or None if the run is over.

Calls up to that step were meant for the worker's incarnation before a crash.
"""


def lazy_strategy(
    kind: str, worker: Program, server: Program, check: Callable[..., None], tolerated: Tolerated, updates: Updates
) -> Strategy:
    """Return the strategy `lag` or `laq`, as `kind` says."""
    needs_all = f"on_peer_loss is 'fail'; with 'drop', {kind} continues with the remaining workers"
    recovery = Recovery(survives_loss=bool(tolerated), needs_all=needs_all)
    return driven_by_server(
        worker, server, check, tolerated, needs=Needs(values=True), recovery=recovery, updates=updates
    )


class Pace:
    """Tracks the model's recent movement, which sets the threshold for sending a gradient change."""

    def __init__(self, node: Node, task: Task, *, xi: float, history: int) -> None:
        self._node, self._task = node, task
        self._factor = xi / node.world_size**2
        self._ways: deque[tuple[float, float]] = deque(maxlen=history)  # squared step length, learning rate
        self._rate = 0.0
        self._before: Any = None

    async def follow(self, params: Params, step: int) -> None:
        """Record the current parameters. Call this once per step."""
        rate = await self._rate_of(step)
        if self._before is not None:
            way = await self._node.compute(WAY, params, self._before)
            self._ways.append((float(await self._node.read(way)), self._rate))
        self._before, self._rate = params, rate

    def is_small(self, change: float) -> bool:
        """Whether a gradient change of this squared norm is too small to send.

        The paper divides by the learning rate. Here both sides are multiplied by it instead, because it may be 0.
        """
        now = self._rate
        way = sum(way * (now / then) ** 2 if now < then else way for way, then in self._ways)
        return now**2 * change <= self._factor * way

    async def _rate_of(self, step: int) -> float:
        optimizer = self._task.optimizer
        if optimizer.schedule is None:
            return optimizer.learning_rate
        factor = await self._node.compute(factor_kernel(optimizer.schedule), step)
        return optimizer.learning_rate * float(await self._node.read(factor))


class LazyWorker:
    """The program of a worker, which answers each call from the server; without a skip rule it always sends."""

    def __init__(self, node: Node, task: Task, pace: Pace | None, tolerated: Tolerated) -> None:
        self._node, self._task, self._pace, self._tolerated = node, task, pace, tolerated
        [self._server] = node.servers
        self._share = task.rows(node.world_size)[node.rank] / task.global_rows
        self._ended = self._sent = task.first_step - 1  # the last step ended, and the last step with an upload
        self._has_sent = False

    async def run(self) -> None:
        """Answer the server's calls until it says that the run is over."""
        if not self._tolerated:
            await self._answer_calls()
            return
        await self._node.send(self._server, BEGIN, tag=PUSH)
        last = (await self._node.recv(self._server, tag=WELCOME)).payload
        if last is not None:
            self._ended = self._sent = last
            await self._answer_calls()
        await self._node.send(self._server, END, tag=PUSH)

    async def _answer_calls(self) -> None:
        """Compute a gradient at each model that the server sends, until it sends None."""
        node, task = self._node, self._task
        blocks = task.blocks(node.world_size)
        params = (await node.compute(task.init, 0, None)).params
        self._held = await node.compute(ZEROS, params)
        self._encoder = self._echo = await node.compute(task.init_codec, params)
        while True:
            params, step = await self._next_call()
            self._end_steps(step)
            if params is None:
                return
            losses, gradients = await node.compute(
                task.gradients, [params], [blocks.ids(step, node.rank)], *task.draws(step)
            )
            if self._pace is not None:
                await self._pace.follow(params, step)
            payload = await self._change(gradients[0], step)
            if payload is not None:
                self._sent, self._has_sent = step, True
            node.record(loss=losses[0])
            await node.send(self._server, payload, tag=PUSH)

    async def _next_call(self) -> tuple[Any, int]:
        """Return the next call meant for this incarnation of the worker."""
        while True:
            params, step = (await self._node.recv(self._server, tag=MODEL)).payload
            if step > self._ended:
                return params, step

    def _end_steps(self, step: int) -> None:
        """End all steps before `step`, including those without a call."""
        for ended in range(self._ended + 1, step):
            self._node.record(staleness=ended - self._sent)
            self._node.end_step(ended)
        self._ended = step - 1

    async def _change(self, gradient: Params, step: int) -> Any:
        """Return the payload to send, or None if the change is too small. Track the server's copy of the gradient."""
        node, task = self._node, self._task
        change, size = await node.compute(CHANGE, gradient, self._held, self._share)
        if self._pace is not None and self._pace.is_small(float(await node.read(size))):
            return None
        payload, self._encoder = await node.compute(task.encode, change, self._encoder, node.rank, step)
        change, self._echo = await node.compute(task.decode, payload, self._echo, change)
        self._held = await node.compute(MOVE, self._held, change)
        return payload


# --- kernels ------------------------------------------------------------------------------------------------------


def size(tree: PyTree) -> Any:
    """Return the squared norm of a pytree."""
    return sum(jnp.sum(leaf * leaf) for leaf in jax.tree.leaves(tree))


def _way(params: Params, before: Any) -> Any:
    return size(difference(params, before))


def _change(gradient: Params, held: Any, share: Any) -> tuple[Any, Any]:
    change = difference(gradient, held)
    return change, share * share * size(change)


SIZE: Final = Kernel("size", lazy_jit(size))
WAY: Final = Kernel("way", lazy_jit(_way))
CHANGE: Final = Kernel("change", lazy_jit(_change))
