"""Gradient accumulation: a batch's gradient from micro-batches."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterator
from typing import Any

from psgdsim.base.lazy import jax, jnp
from psgdsim.base.types import Array, Params
from psgdsim.base.xla.jit import cached_jit, lazy_jit
from psgdsim.data.blocks.order import split_rows
from psgdsim.models.base import Model, split_state

GradientFunction = Callable[..., tuple[Any, Params]]

_LossAndGradient = tuple[Any, Params]
"""The loss and the gradient so far."""


def micro_batch_sizes(rows: int, num: int) -> tuple[int, ...]:
    """Return the sizes of `num` nearly equal micro-batches, or of fewer if there are fewer samples.

    Example:
        >>> micro_batch_sizes(8, 3), micro_batch_sizes(2, 3)
        ((3, 3, 2), (1, 1))
    """
    return split_rows(rows, min(num, rows))


def with_accumulation(model: Model, gradient: GradientFunction, num: int, *, is_loop: bool) -> GradientFunction:
    """Return a function like `gradient` that computes a batch in micro-batches, weighted by sample count.

    Each micro-batch starts from the shared state that the previous micro-batch left, so the changes of the state (see
    `Model.train_loss`) are added without weights.

    Args:
        model: the model that `gradient` belongs to.
        gradient: `(params, inputs, targets, ids, *draw) -> (loss, gradient)`.
        num: the number of micro-batches.
        is_loop: whether the micro-batches run as one compiled loop, or separate calls. Traced into one program,
            separate calls save no memory, because XLA keeps the activations of all calls.
    """

    def add(sums: _LossAndGradient, share: float, share_of_loss: Any, params: Params, *batch: Any) -> _LossAndGradient:
        state = split_state(params)[1] if model.has_shared_state else {}
        changes = {name: sums[1][name] for name in state}
        current = params | {name: state[name] - changes[name] for name in state} if state else params
        part, grads = gradient(current, *batch)
        loss = sums[0] + share_of_loss * part
        total = jax.tree.map(lambda total, part: total + share * part, sums[1], grads)
        return loss, total | {name: changes[name] + grads[name] for name in state} if state else total

    compiled = cached_jit(model, add)

    def accumulate(params: Params, inputs: Array, targets: Array, ids: Array, *draw: Any) -> _LossAndGradient:
        def step(sums: _LossAndGradient, micro_ids: Array) -> tuple[_LossAndGradient, None]:
            shares = len(micro_ids) / len(ids), model.share_of_loss(targets, micro_ids, ids)
            return compiled(sums, *shares, params, inputs, targets, micro_ids, *draw), None

        sums: _LossAndGradient = _zero_sums(params)
        for stack in _stacked_micro_batches(ids, num):
            if is_loop:
                sums, _ = jax.lax.scan(step, sums, stack)
                continue
            for micro_ids in stack:
                sums, _ = step(sums, micro_ids)
        return sums

    return cached_jit(model, accumulate, num) if is_loop else accumulate


@lazy_jit
def _zero_sums(params: Params) -> _LossAndGradient:
    return jnp.zeros((), jnp.float32), jax.tree.map(jnp.zeros_like, params)


def _stacked_micro_batches(ids: Array, num: int) -> Iterator[Array]:
    """Yield the micro-batches of each size as one array, `(micro-batches, samples)`."""
    for size, sizes in itertools.groupby(micro_batch_sizes(len(ids), num)):
        end = sum(sizes)
        yield ids[:end].reshape(-1, size)
        ids = ids[end:]
