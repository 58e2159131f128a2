"""Sizes and times that follow from the structure, shapes and dtypes of a tree, and so are computed once for each."""

from __future__ import annotations

from collections.abc import Callable, Hashable
from itertools import repeat
from typing import Any, Final, Generic, TypeVar

import numpy as np

from psgdsim.base.types import PyTree
from psgdsim.sim.values import Value

MAX_SHAPES: Final = 4096
"""The most results that a cache keeps; payloads of variable size would let it grow without end."""

_NUMBERS: Final = frozenset({bool, int, float})

Result = TypeVar("Result")


class ShapeCache(Generic[Result]):
    """The results of a function of trees that reads no numbers."""

    def __init__(self, function: Callable[[PyTree], Result]) -> None:
        from jax.tree_util import default_registry

        self._flatten = default_registry.flatten
        self._function = function
        self._results: dict[Hashable, Result] = {}

    def measure(self, tree: PyTree) -> Result:
        """Return the function's result."""
        leaves, structure = self._flatten(tree)
        key = (structure, *map(getattr, leaves, repeat("code"), map(type, leaves)))  # a handle's code, or a type
        result = self._results.get(key)
        return self._measure_anew(tree, leaves, key) if result is None else result

    def _measure_anew(self, tree: PyTree, leaves: list[Any], key: tuple[Any, ...]) -> Result:
        """Return the result for a tree that is new, or whose key lacks the shapes of plain arrays."""
        others = [leaf for leaf in leaves if not isinstance(leaf, Value) and type(leaf) not in _NUMBERS]
        if not all(isinstance(leaf, np.ndarray | np.generic) for leaf in others):
            return self._function(tree)
        key += tuple((leaf.shape, leaf.dtype) for leaf in others)
        if key not in self._results:
            if len(self._results) >= MAX_SHAPES:
                self._results.clear()
            self._results[key] = self._function(tree)
        return self._results[key]
