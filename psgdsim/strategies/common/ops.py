"""Kernels that many strategies use: sums, differences and zeros of pytrees, and learning-rate factors."""

from __future__ import annotations

import functools
from collections.abc import Sequence
from typing import Any

from psgdsim.base.arrays.trees import zeros_like
from psgdsim.base.lazy import flatten_util, jax, jnp
from psgdsim.base.types import PyTree
from psgdsim.base.xla.jit import lazy_jit
from psgdsim.core.node import Kernel
from psgdsim.core.optimizers import LearningRateSchedule


def add_change(tree: PyTree, change: PyTree) -> Any:
    """Return the leafwise sum of a pytree and a change."""
    return jax.tree.map(lambda leaf, delta: leaf + delta, tree, change)


def tree_difference(now: PyTree, before: PyTree) -> Any:
    """Return one pytree minus another."""
    return jax.tree.map(lambda leaf, last: leaf - last, now, before)


ADD_CHANGE = Kernel("move", lazy_jit(add_change))
DIFFERENCE = Kernel("difference", lazy_jit(tree_difference))


@functools.cache
def lr_factor_kernel(schedule: LearningRateSchedule) -> Kernel:
    """Return `(step) -> factor`, the schedule's multiplier of the learning rate."""
    return Kernel("factor", lazy_jit(schedule.factor))


ZEROS = Kernel("zeros", lazy_jit(zeros_like))


def stack_updates(updates: Sequence[PyTree]) -> Any:
    """Flatten n updates to the rows of a matrix `(n, d)`, in at least float32."""
    matrix = jnp.stack([flatten_util.ravel_pytree(update)[0] for update in updates])
    return matrix.astype(jnp.promote_types(matrix.dtype, jnp.float32))


def unravel_update(vector: Any, like: PyTree) -> Any:
    """Return a vector `(d,)` as a pytree with the shapes and dtypes of `like`."""
    flat, unravel = flatten_util.ravel_pytree(like)
    return unravel(vector.astype(flat.dtype))


def _pass_through(value: Any) -> tuple[Any]:
    return (value,)


def placeholder_kernel(name: str) -> Kernel:
    """Return `(value) -> (value,)`, which appears in the timeline for work that another kernel does."""
    return Kernel(name, _pass_through, forwards=(0,), on_host=_pass_through)
