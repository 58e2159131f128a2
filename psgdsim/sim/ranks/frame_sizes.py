"""Frame sizes, computed once for payloads with the same structure, shapes and dtypes."""

from __future__ import annotations

from psgdsim.base.types import Payload
from psgdsim.core import wire
from psgdsim.sim.ranks.shape_cache import ShapeCache

MessageSizes = tuple[int, int]
"""The size of a whole frame, and the size of the tensors in the frame [byte]."""


def _frame_sizes(payload: Payload) -> MessageSizes:
    return wire.nbytes(payload), wire.tensor_nbytes(payload)


class FrameSizeCache(ShapeCache[MessageSizes]):
    """A cache of frame sizes; `measure` raises `CodecError` if a payload cannot be serialized."""

    def __init__(self) -> None:
        super().__init__(_frame_sizes)
