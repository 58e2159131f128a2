"""Bypass jax for a PyTorch model wherever a kernel's arguments are plain arrays (see `Model.direct`)."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from psgdsim.base.lazy import jax, np
from psgdsim.base.types import Array, Params, PyTree
from psgdsim.base.xla.jit import lazy_jit
from psgdsim.models.base import DirectCalls, batch_key, split_state, torch_seed


def _batch_seed(ids: Array, *draw: Any) -> Array:
    return torch_seed(batch_key(ids, *draw))


def _batch_seeds(ids: Array, *draws: Any) -> Array:
    return jax.vmap(_batch_seed)(ids, *draws)


BATCH_SEED: Final = lazy_jit(_batch_seed)
"""`(ids, *draw) -> seed`: the seed that `Model.train_loss` passes to PyTorch."""

BATCH_SEEDS: Final = lazy_jit(_batch_seeds)
"""`BATCH_SEED` for each row of the arguments."""


def is_traced(*trees: PyTree) -> bool:
    """Return whether jax is tracing, given a function's arguments and any intermediate result."""
    return any(isinstance(leaf, jax.core.Tracer) for leaf in jax.tree.leaves(trees))


def direct_gradient(
    direct: DirectCalls, compiled: Callable[..., Any], batch_weight: Callable[[Array], Array] | None
) -> Callable[..., Any]:
    """Return `(params, inputs, targets, ids, *draw) -> (loss, gradient)`, which calls `compiled` if traced."""
    weight_of = batch_weight and lazy_jit(batch_weight)

    def gradient(params: Params, inputs: Array, targets: Array, ids: Array, *draw: Any) -> Any:
        seed = BATCH_SEED(ids, *draw)
        if is_traced(params, seed):
            return compiled(params, inputs, targets, ids, *draw)
        loss, grads = direct.gradient(params, ids, seed)
        if weight_of is None:
            return loss, grads
        weight = np.asarray(weight_of(ids))
        return loss, grads | {name: (weight * grad).astype(grad.dtype) for name, grad in split_state(grads)[0].items()}

    return gradient
