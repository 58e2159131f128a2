"""Leave the parameters that have no gradient in a step alone, as PyTorch's optimizers do."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any

from psgdsim.base.lazy import jax, jnp, optax
from psgdsim.base.types import Params, PyTree
from psgdsim.core.optimizers.arrays import Arrays, PerArray
from psgdsim.core.optimizers.base import Optimizer


def skipping_unused(optimizer: Optimizer, find_optional: Callable[[], Sequence[str]]) -> Optimizer:
    """Return an optimizer that changes neither an optional parameter nor its state while its gradient is all zeros.

    Messages have zeros in place of a missing gradient, so a mean is zero if no worker has used the parameter.
    """
    descent, transform = optimizer.descent, optimizer.transform
    follows_gradient_only = descent is not None and not (descent.momentum or descent.weight_decay)
    if follows_gradient_only or not (optional := find_optional()):
        return optimizer

    def make(arrays: Arrays) -> optax.GradientTransformation:
        inner = transform.make(replace(arrays, may_be_unused=True)) if isinstance(transform, PerArray) else transform()

        def update(gradient: Params, state: Any, params: Params = None) -> tuple[Any, Any]:
            directions, new_state = inner.update(gradient, state, params)
            names = [name for name in optional if isinstance(gradient, dict) and name in gradient]
            is_used = {name: (gradient[name] != 0).any() for name in names}
            zeros = jax.tree.map(jnp.zeros_like, directions)
            return _where_used(is_used, directions, zeros), _where_used(is_used, new_state, state)

        return optax.GradientTransformation(inner.init, update)

    return replace(optimizer, transform=PerArray(make, getattr(transform, "descent", None)), is_structured=True)


def _where_used(is_used: dict[str, Any], new: PyTree, old: PyTree) -> Any:
    """Take the arrays that are kept under the name of an unused parameter from `old`."""

    def choose(path: tuple[Any, ...], new_leaf: Any, old_leaf: Any) -> Any:
        name = next((entry.key for entry in path if getattr(entry, "key", None) in is_used), None)
        return new_leaf if name is None else jnp.where(is_used[name], new_leaf, old_leaf)

    return jax.tree_util.tree_map_with_path(choose, new, old)
