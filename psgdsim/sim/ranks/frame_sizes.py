"""Frame sizes, computed once for payloads with the same structure, shapes and dtypes."""

from __future__ import annotations

from typing import Any

from psgdsim.base.types import Payload
from psgdsim.core import wire
from psgdsim.sim.values import Value

MessageSizes = tuple[int, int]
"""The size of a whole frame, and the size of the tensors in the frame [byte]."""


class FrameSizeCache:
    """A cache of frame sizes."""

    def __init__(self) -> None:
        from jax.tree_util import tree_flatten

        self._flatten = tree_flatten
        self._cache: dict[Any, MessageSizes] = {}

    def measure(self, payload: Payload) -> MessageSizes:
        """Return a payload's frame size and tensor size [byte]; neither depends on the values.

        Raises:
            CodecError: the payload cannot be serialized.
        """
        key: Any
        if isinstance(payload, Value):  # the messages of collectives
            leaves = [payload]
            key = payload.code
        else:
            leaves, tree = self._flatten(payload)
            key = (tree, *[leaf.code if isinstance(leaf, Value) else type(leaf) for leaf in leaves])
        sizes = self._cache.get(key)
        if sizes is None:
            sizes = wire.nbytes(payload), wire.tensor_nbytes(payload)
            # The key lacks the length of a string and the shape of a plain array.
            if all(isinstance(leaf, Value | bool | float) or type(leaf) is int for leaf in leaves):
                self._cache[key] = sizes
        return sizes
