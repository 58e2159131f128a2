"""pyarrow's arrays to and from numpy's, by their buffers: pyarrow's own conversions take a while to import pandas."""

from __future__ import annotations

import os
from collections.abc import Sequence
from typing import Any

from psgdsim.base.lazy import np
from psgdsim.base.system.limits import address_limit


def import_pyarrow() -> Any:
    """Return pyarrow with its modules `compute` and `csv`."""
    if address_limit() is not None:  # pyarrow's own allocator reserves a gigabyte of addresses
        os.environ.setdefault("ARROW_DEFAULT_MEMORY_POOL", "system")
    import pyarrow.compute
    import pyarrow.csv

    return pyarrow


def to_numpy(array: Any, dtype: str) -> np.ndarray:
    """Return an array of numbers without nulls, without a copy."""
    if not len(array):
        return np.zeros(0, dtype)
    return np.frombuffer(array.buffers()[1], dtype, array.offset + len(array))[array.offset :]


def to_mask(array: Any) -> np.ndarray:
    """Return an array of booleans without nulls."""
    return to_numpy(array.cast("uint8"), "bool")


def from_mask(mask: np.ndarray) -> Any:
    """Return booleans as an array of pyarrow."""
    return _from_buffers("bool", len(mask), np.packbits(mask, bitorder="little"))


def from_indices(indices: np.ndarray) -> Any:
    """Return integers as an array of pyarrow."""
    return _from_buffers("int64", len(indices), indices.astype(np.int64))


def from_texts(texts: Sequence[str]) -> Any:
    """Return texts as an array of pyarrow."""
    encoded = [text.encode() for text in texts]
    offsets = np.cumsum([0, *map(len, encoded)], dtype=np.int32)
    return _from_buffers("string", len(texts), offsets, b"".join(encoded))


def characters(array: Any) -> bytes:
    """Return all texts of an array, in UTF-8; in a slice, those of the other rows too."""
    return bytes(array.buffers()[2] or b"")


def with_characters(array: Any, data: bytes) -> Any:
    """Return an array of texts whose `characters` are replaced by as many others."""
    offsets = array.buffers()[1]
    return _from_buffers("string", array.offset + len(array), offsets, data)[array.offset :]


def _from_buffers(kind: str, length: int, *buffers: Any) -> Any:
    pyarrow = import_pyarrow()
    return pyarrow.Array.from_buffers(pyarrow.type_for_alias(kind), length, [None, *map(pyarrow.py_buffer, buffers)])
