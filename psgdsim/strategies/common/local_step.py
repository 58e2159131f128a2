"""A worker's local step: a gradient, and an update with it."""

from __future__ import annotations

import functools
from collections.abc import Awaitable, Callable
from typing import Any

from psgdsim.base.types import Array
from psgdsim.core.node import Node
from psgdsim.core.task import Task, TrainState
from psgdsim.strategies.common.gradients import apply_locally, local_gradient

FinishStep = Callable[[], Awaitable[TrainState]]
"""Ends a local step, and returns the new state."""


async def local_step(node: Node, task: Task, state: TrainState, ids: Array, step: int) -> tuple[Any, TrainState]:
    """Return the loss of a batch, and the state after applying the batch's gradient."""
    loss, gradient = await local_gradient(node, task, state.params, ids, step)
    return loss, await apply_locally(node, task, state, gradient)


async def begin_local_step(node: Node, task: Task, state: TrainState, ids: Array, step: int) -> tuple[Any, FinishStep]:
    """Like `local_step`, for a program that does something else between the gradient and the update."""
    loss, gradient = await local_gradient(node, task, state.params, ids, step)
    return loss, functools.partial(apply_locally, node, task, state, gradient)
