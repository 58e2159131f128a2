"""Gradient accumulation: a batch's gradient from micro-batches."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterator
from typing import Any

from psgdsim.base.lazy import jax, jnp
from psgdsim.base.types import Array, Params
from psgdsim.base.xla.jit import jit_of, lazy_jit
from psgdsim.data.blocks.order import split_rows
from psgdsim.models.base import Model, split_state

Gradient = Callable[..., tuple[Any, Params]]

_Sums = tuple[Any, Params]
"""The loss and the gradient so far."""


def micro_batch_sizes(rows: int, num: int) -> tuple[int, ...]:
    """Return the sizes of `num` nearly equal micro-batches, or of fewer if there are fewer samples.

    Example:
        >>> micro_batch_sizes(8, 3), micro_batch_sizes(2, 3)
        ((3, 3, 2), (1, 1))
    """
    return split_rows(rows, min(num, rows))


def accumulating(model: Model, gradient: Gradient, num: int, *, is_loop: bool) -> Gradient:
    """Return a function like `gradient` that computes a batch in micro-batches, weighted by their samples.

    Each micro-batch starts from the shared state that the last one left, so the changes of the state (see
    `Model.train_loss`) are added without weights.

    Args:
        model: the model that `gradient` belongs to.
        gradient: `(params, inputs, targets, ids, *draw) -> (loss, gradient)`.
        num: the number of micro-batches.
        is_loop: whether they are one compiled loop, or separate calls. Traced into one program, separate calls save no
            memory, because XLA keeps the activations of all of them.
    """

    def add(sums: _Sums, share: float, share_of_loss: Any, params: Params, *batch: Any) -> _Sums:
        state = split_state(params)[1] if model.has_shared_state else {}
        changes = {name: sums[1][name] for name in state}
        now = params | {name: state[name] - changes[name] for name in state} if state else params
        part, slope = gradient(now, *batch)
        loss = sums[0] + share_of_loss * part
        total = jax.tree.map(lambda total, part: total + share * part, sums[1], slope)
        return loss, total | {name: changes[name] + slope[name] for name in state} if state else total

    compiled = jit_of(model, add)

    def in_parts(params: Params, inputs: Array, targets: Array, ids: Array, *draw: Any) -> _Sums:
        def step(sums: _Sums, some: Array) -> tuple[_Sums, None]:
            shares = len(some) / len(ids), model.share_of_loss(targets, some, ids)
            return compiled(sums, *shares, params, inputs, targets, some, *draw), None

        sums: _Sums = _zeros(params)
        for stack in _stacks(ids, num):
            if is_loop:
                sums, _ = jax.lax.scan(step, sums, stack)
                continue
            for some in stack:
                sums, _ = step(sums, some)
        return sums

    return jit_of(model, in_parts, num) if is_loop else in_parts


@lazy_jit
def _zeros(params: Params) -> _Sums:
    return jnp.zeros((), jnp.float32), jax.tree.map(jnp.zeros_like, params)


def _stacks(ids: Array, num: int) -> Iterator[Array]:
    """Yield the micro-batches of each size as one array, `(micro-batches, samples)`."""
    for size, alike in itertools.groupby(micro_batch_sizes(len(ids), num)):
        end = sum(alike)
        yield ids[:end].reshape(-1, size)
        ids = ids[end:]
