"""Sizes and times that follow from the structure, shapes and dtypes of a tree, and so are computed once for each."""

from __future__ import annotations

from collections.abc import Callable, Hashable
from typing import Any, Final, Generic, TypeVar

import numpy as np

from psgdsim.base.types import PyTree
from psgdsim.sim.values import Value

MAX_SHAPES: Final = 4096
"""The most results that a cache keeps; payloads of variable size would let it grow without end."""

_NUMBERS: Final = frozenset({bool, int, float})

Result = TypeVar("Result")


class ShapeCache(Generic[Result]):
    """The results of a function of trees that reads no numbers; a result of None is not kept."""

    def __init__(self, function: Callable[[PyTree], Result]) -> None:
        from jax.tree_util import default_registry

        self._flatten = default_registry.flatten
        self._function = function
        self._results: dict[Hashable, Result] = {}

    def measure(self, tree: PyTree) -> Result:
        """Return the function's result."""
        leaves, structure = self._flatten(tree)
        key: list[Any] = [structure]
        for leaf in leaves:
            if isinstance(leaf, Value):
                key.append(leaf.code)
            elif type(leaf) in _NUMBERS:
                key.append(type(leaf))
            elif isinstance(leaf, np.ndarray | np.generic):
                key.append((type(leaf), leaf.shape, leaf.dtype))
            else:
                return self._function(tree)
        result = self._results.get(tuple(key))
        if result is None:
            if len(self._results) >= MAX_SHAPES:
                self._results.clear()
            result = self._results[tuple(key)] = self._function(tree)
        return result
