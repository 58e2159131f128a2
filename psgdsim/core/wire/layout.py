"""The layout of a payload in a frame: limits, marks and codes that the encoder and the decoder share.

The spec identifies each node of the tree by one byte (`TypeMarker`), followed by

- a container's number of children, u32, and its children; a dict's children each follow their key;
- an array's or a tensor's dtype code u8, number of dimensions u8 and dimensions u64;
- a string's length, u32, and its UTF-8 bytes.

Arrays, bools (1 byte), ints and floats (8 bytes each) are stored in the body. The spec is padded with zeros to a
multiple of 8 bytes, so that numpy and jax can use the first array without a copy.
"""

from __future__ import annotations

import struct
from functools import lru_cache
from typing import Any, Final

from psgdsim.base.lazy import np

Buffer = bytes | bytearray | memoryview

VERSION: Final = 2
"""The version of the frame format, which must change whenever the bytes of a payload do."""

HEADER_NBYTES: Final = 64

ALIGNMENT: Final = 8

ROW_NBYTES: Final = 2**13
"""The row length for checksums of long frames, which cover the sum of the rows instead of every byte."""

MAX_TAG_BYTES: Final = 32
"""Longest tag, in UTF-8 bytes; headers carry tags in a field of this size."""

MAX_TEXT_BYTES: Final = 256
"""Longest string in a payload, dict keys included, in UTF-8 bytes."""

MAX_SPEC_BYTES: Final = 2**20
MAX_DEPTH: Final = 32
MAX_DIMENSIONS: Final = 32

LENGTH: Final = struct.Struct("<I")
INT: Final = struct.Struct("<q")
FLOAT: Final = struct.Struct("<d")

DTYPES: Final = (
    "bool",
    *("int8", "int16", "int32", "int64"),
    *("uint8", "uint16", "uint32", "uint64"),
    *("float16", "bfloat16", "float32", "float64"),
    *("complex64", "complex128"),
    *("float8_e4m3fn", "float8_e5m2"),
)
"""A dtype's code is its index in this tuple: append only, never reorder."""


class TypeMarker:
    """The bytes that identify the node types of a tree."""

    NONE: Final = ord("N")
    TUPLE: Final = ord("T")
    LIST: Final = ord("L")
    DICT: Final = ord("D")
    ARRAY: Final = ord("A")
    TENSOR: Final = ord("P")
    BOOL: Final = ord("B")
    INT: Final = ord("I")
    FLOAT: Final = ord("F")
    TEXT: Final = ord("S")


@lru_cache(maxsize=256)
def dtype_code(dtype: Any) -> int | None:
    """Return a dtype's code, or None if frames do not support the dtype."""
    name = getattr(dtype, "name", str(dtype))
    return DTYPES.index(name) if name in DTYPES else None


@lru_cache(maxsize=64)
def dtype_from_code(code: int) -> np.dtype[Any]:
    """Return the little-endian dtype that a code stands for."""
    import ml_dtypes

    name = DTYPES[code]
    return np.dtype(getattr(ml_dtypes, name, name)).newbyteorder("<")


def aligned_length(length: int) -> int:
    """Round a length up to a multiple of `ALIGNMENT`."""
    return -(-length // ALIGNMENT) * ALIGNMENT
