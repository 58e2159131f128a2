"""A rank's gradient, either contributed to the mean of a step or applied locally."""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from typing import Any, Protocol

from psgdsim.base.arrays.per_rank import pick
from psgdsim.base.types import Array, Params
from psgdsim.core.node import Node
from psgdsim.core.task import Task, TrainState
from psgdsim.data.blocks.assignment import Assignment
from psgdsim.data.blocks.order import split_rows


class GradientSource(Protocol):
    """A callable that computes a rank's mean gradient for one step.

    Attributes:
        rows: the number of samples behind each rank's mean; 0 for a rank that contributes nothing.
    """

    rows: Sequence[int]

    async def __call__(self, params: Params, step: int) -> tuple[Any, Any]:
        """Return the mean loss over this rank's samples, and the mean gradient over the contributed samples."""


class BlockGradients:
    """Computes the gradients of all of a rank's blocks, and contributes the blocks that no lower rank holds."""

    def __init__(self, node: Node, task: Task, assignment: Assignment) -> None:
        self._node, self._task = node, task
        self._order, self._held_blocks = task.blocks(assignment.num_blocks), assignment.blocks_of(node.rank)
        rows = task.rows(assignment.num_blocks)
        self.rows = assignment.owned_rows(rows, node.world_size)
        owners = map(assignment.owner, self._held_blocks)
        self._owned_indices = [i for i, owner in enumerate(owners) if owner == node.rank] or [0]
        self._weights = _sample_shares([pick(rows, self._held_blocks[i]) for i in self._owned_indices])
        self._shares = _sample_shares([pick(rows, block) for block in self._held_blocks])

    async def __call__(self, params: Params, step: int) -> tuple[Any, Any]:
        """Return the mean loss over this rank's samples, and the mean gradient over the contributed samples."""
        node, task = self._node, self._task
        ids = [self._order.ids(step, block) for block in self._held_blocks]
        losses, gradients = await node.compute(task.gradients, [params] * len(ids), ids, *task.draws(step, len(ids)))
        owned = [gradients[i] for i in self._owned_indices]
        return await self._weighted_mean(self._shares, losses), await self._weighted_mean(self._weights, owned)

    async def _weighted_mean(self, shares: Sequence[Any], parts: Sequence[Any]) -> Any:
        return parts[0] if len(parts) == 1 else await self._node.compute(self._task.weighted_sum, shares, parts)


def _sample_shares(rows: Sequence[Any]) -> list[Any]:
    total = sum(rows)
    return [num / total for num in rows]


class MicroBatchGradients:
    """Accumulates a block's gradient over `num` nearly equal micro-batches, with the activations of only one."""

    def __init__(self, node: Node, task: Task, num: int) -> None:
        self._node, self._task = node, task
        self._order = task.blocks(node.world_size)
        self.rows: Sequence[int] = task.rows(node.world_size)
        self._ends = list(itertools.accumulate(split_rows(int(pick(self.rows, node.rank)), num), initial=0))

    async def __call__(self, params: Params, step: int) -> tuple[Any, Any]:
        """Return the mean loss and the mean gradient over this rank's samples."""
        node, task = self._node, self._task
        ids, draws = self._order.ids(step, node.rank), task.draws(step)
        micro_batches = [ids[start:stop] for start, stop in itertools.pairwise(self._ends)]
        loss, gradient = await node.compute(task.backward.first_rows, params, micro_batches[0], ids, *draws)
        for batch in micro_batches[1:]:
            loss, gradient = await node.compute(task.backward.more_rows, params, batch, ids, loss, gradient, *draws)
        return loss, gradient


async def local_gradient(
    node: Node, task: Task, params: Params, ids: Array, step: int, draw: int | None = None
) -> tuple[Any, Any]:
    """Return the loss and the gradient of a batch. A non-finite gradient to be skipped becomes zeros.

    Args:
        node: the rank.
        task: the training task.
        params: the model's parameters.
        ids: the sample ids.
        step: the current step.
        draw: selects the dropout masks instead of the step, where a step uses the same samples several times.
    """
    [loss], [gradient] = await node.compute(
        task.gradients, [params], [ids], *task.draws(step if draw is None else draw)
    )
    if task.on_nonfinite is not None:
        gradient = await node.compute(task.uplink.guard, gradient, node.rank, step)
    return loss, gradient


async def apply_locally(node: Node, task: Task, state: TrainState, gradient: Params) -> Any:
    """Return the state after a step with a worker's own gradient, which has its block's factor."""
    if task.step_factors is None:
        return await node.compute(task.apply, state, gradient)
    return await node.compute(task.apply_scaled, state, gradient, step_factor(node, task))


def step_factor(node: Node, task: Task) -> Any:
    """Return the factor on a worker's local steps."""
    factors = task.blocks(node.world_size).step_factors
    return 1.0 if factors is None else pick(factors, node.rank)
