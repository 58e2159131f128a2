"""The float32 state that an optimizer of 16-bit parameters has on a real device, and that no array here holds."""

from __future__ import annotations

import math
from typing import Final

from psgdsim.base.arrays.trees import array_nbytes
from psgdsim.base.lazy import jax
from psgdsim.base.types import Array, PyTree
from psgdsim.core.task import TrainState

FLOAT32_BYTES: Final = 4


def master_copy_nbytes(state: PyTree) -> int:
    """Return the size that float32 master copies and moments add to a program's state [byte].

    An array that occurs several times counts once.
    """
    copies: dict[int, int] = {}
    widened: dict[int, int] = {}
    for part in jax.tree.leaves(state, is_leaf=lambda part: isinstance(part, TrainState)):
        if isinstance(part, TrainState):
            copies |= {id(leaf): float32_nbytes(leaf) for leaf in low_precision_params(part)}
            widened |= {id(leaf): float32_nbytes(leaf) - array_nbytes(leaf) for leaf in optimizer_moments(part)}
    return sum(copies.values()) + sum(widened.values())


def low_precision_params(state: TrainState) -> list[Array]:
    """Return the parameters of which an optimizer keeps a copy in float32."""
    return [leaf for leaf in jax.tree.leaves(state.params) if leaf.dtype.itemsize < FLOAT32_BYTES]


def optimizer_moments(state: TrainState) -> list[Array]:
    """Return the arrays of an optimizer's state, excluding counters."""
    return [leaf for leaf in jax.tree.leaves(state.opt_state) if getattr(leaf, "shape", ())]


def float32_nbytes(array: Array) -> int:
    """Return the size of an array in float32, or in the array's dtype if wider [byte]."""
    return max(array_nbytes(array), FLOAT32_BYTES * int(math.prod(array.shape)))
