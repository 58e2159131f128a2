"""A worker's local step, gradient and update, as one iteration of a compiled loop.

Real mode runs the loop for one iteration per step. A simulation runs all steps between two messages at once (see
`Kernel.chained`). The compiled program is the same, and so are the bits.
"""

from __future__ import annotations

import functools
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final

from psgdsim.base.arrays import trees
from psgdsim.base.lazy import jax, jnp, np
from psgdsim.base.types import Array
from psgdsim.core.node import MAX_CHAINED, Kernel, Node
from psgdsim.core.task import Task, TrainState
from psgdsim.strategies.common.fusing import can_fuse
from psgdsim.strategies.common.gradients import apply_locally, local_gradient
from psgdsim.strategies.common.ops import placeholder_kernel

MAX_FUSED_BATCH: Final = 1024
"""With a larger batch, padding the loop's sample ids costs more than the loop saves."""

FinishStep = Callable[[], Awaitable[TrainState]]
"""Ends a local step, and returns the new state."""


_APPLY_PLACEHOLDER: Final = placeholder_kernel("apply")
"""The update's place in virtual time: the update waits for the rank's other computations, such as encoding."""


async def local_step(node: Node, task: Task, state: TrainState, ids: Array, step: int) -> tuple[Any, TrainState]:
    """Return the loss of a batch, and the state after applying the batch's gradient."""
    loss, finish = await begin_local_step(node, task, state, ids, step)
    return loss, await finish()


async def begin_local_step(node: Node, task: Task, state: TrainState, ids: Array, step: int) -> tuple[Any, FinishStep]:
    """Like `local_step`, for a program that does something else between the gradient and the update."""
    is_plain = task.step_factors is None and len(ids) <= MAX_FUSED_BATCH
    if not (is_plain and can_fuse(node, task) and task.gains_from_loops):
        loss, gradient = await local_gradient(node, task, state.params, ids, step)
        return loss, functools.partial(apply_locally, node, task, state, gradient)
    kernel = task.training_kernel(_step_loop, _batch_size, wrap=_chained_kernel)
    loss, after = await node.compute(kernel, state, ids, *[draw for [draw] in task.draws(step)])

    async def finish() -> Any:
        return (await node.compute(_APPLY_PLACEHOLDER, after))[0]

    return loss, finish


def _batch_size(_state: TrainState, ids: Array, *_draw: int) -> int:
    return len(ids)


def _chained_kernel(loop: Kernel) -> Kernel:
    """Return `(state, ids, *draw) -> (loss, state)`, given the kernel of `_step_loop`."""

    def run(state: TrainState, first: Sequence[Any], *others: Sequence[Any]) -> Any:
        padded = [np.zeros((MAX_CHAINED - 1, *np.shape(value)), np.int32) for value in first]
        for column, inputs in zip(padded, zip(*others, strict=True), strict=False):
            column[: len(others)] = inputs
        return loop.function(state, tuple(first), padded, 1 + len(others))

    def single_step(state: TrainState, *inputs: Any) -> Any:
        loss, _, after = run(state, inputs)
        return loss, after

    return Kernel(loop.name, single_step, loop.kind, loop.rows, chained=lambda state, calls: run(state, *calls)[1:])


def _step_loop(gradient: Callable[..., Any], apply: Callable[..., Any], state: TrainState, *arguments: Any) -> Any:
    """Return the first loss, all losses, and the state after `num` steps; the first step's inputs come separately."""
    first, others, num = arguments
    inputs = [jnp.concatenate([jnp.asarray(head)[None], rest]) for head, rest in zip(first, others, strict=True)]

    def step(i: Any, state: TrainState) -> tuple[Any, TrainState]:
        loss, grads = gradient(state.params, *[column[i] for column in inputs])
        return loss, apply(state, grads)

    def iteration(i: Any, carry: tuple[Any, TrainState]) -> tuple[Any, TrainState]:
        loss, after = step(i, carry[1])
        return carry[0].at[i].set(loss), after

    loss, after = jax.eval_shape(step, num, state)
    carry = jnp.zeros(MAX_CHAINED, loss.dtype), state
    # A step that widens the optimizer's state cannot be a loop's body; it is never chained.
    is_stable = trees.type_signature(after) == trees.type_signature(state)
    losses, state = jax.lax.fori_loop(0, num, iteration, carry) if is_stable else iteration(0, carry)
    return losses[0], losses, state
