"""Serialise a payload to a spec and buffers, or compute their sizes."""

from __future__ import annotations

import math
import struct
from collections.abc import Iterator
from typing import Any

from psgdsim.base.errors import CodecError
from psgdsim.base.lazy import np
from psgdsim.base.state.copies import sent_tensor_class
from psgdsim.base.types import Array, Payload, PyTree
from psgdsim.core.wire.layout import (
    FLOAT,
    HEADER_NBYTES,
    INT,
    LENGTH,
    MAX_DEPTH,
    MAX_DIMENSIONS,
    MAX_SPEC_BYTES,
    MAX_TEXT_BYTES,
    Buffer,
    TypeMarker,
    aligned_length,
    dtype_code,
    dtype_from_code,
)

_EXPECTED = "expected dicts, lists, tuples, None, arrays, bools, ints, floats or short texts"
_CONTAINERS: dict[type, int] = {tuple: TypeMarker.TUPLE, list: TypeMarker.LIST, dict: TypeMarker.DICT}


def nbytes(payload: Payload) -> int:
    """Return the size of the frame that carries a payload [byte]: exactly `len(pack(payload))`.

    Args:
        payload: the tree; leaves may be arrays or anything with a shape and a dtype, such as
            `jax.ShapeDtypeStruct`.

    Raises:
        CodecError: the payload contains a value that frames do not support.

    Example:
        >>> nbytes(None), nbytes((1, 2.0))
        (72, 88)
    """
    spec, body, _ = _measure_tree(payload, "payload", 0)
    return HEADER_NBYTES + aligned_length(spec) + body


def tensor_nbytes(payload: Payload) -> int:
    """Return the size of the arrays alone [byte], without header, spec and plain numbers.

    Example:
        >>> tensor_nbytes((1, None))
        0
    """
    return _measure_tree(payload, "payload", 0)[2]


def encode(payload: Payload) -> tuple[bytes, list[Buffer]]:
    """Return a payload's spec and buffers; the buffers of C-contiguous arrays are views.

    Raises:
        CodecError: the payload contains a value that frames do not support; the message names the value's path and
            type.
    """
    spec = bytearray()
    body = list(_encode_tree(payload, "payload", 0, spec))
    spec.extend(bytes(aligned_length(len(spec)) - len(spec)))
    if len(spec) > MAX_SPEC_BYTES:
        raise CodecError(f"payload: its structure takes {len(spec)} bytes; at most {MAX_SPEC_BYTES} fit")
    return bytes(spec), body


def _payload_error(path: str, leaf: Array, reason: str = _EXPECTED) -> CodecError:
    kind = type(leaf)
    return CodecError(f"{path}: {reason}; got {kind.__module__}.{kind.__qualname__} {str(leaf)[:60]!r}")


def _is_array(leaf: Array) -> bool:
    return hasattr(leaf, "dtype") and hasattr(leaf, "shape")


def _array_code(leaf: Array, path: str) -> int:
    code = dtype_code(leaf.dtype)
    if len(leaf.shape) > MAX_DIMENSIONS:
        raise _payload_error(path, leaf, f"expected at most {MAX_DIMENSIONS} dimensions, not {len(leaf.shape)}")
    if code is None:
        raise _payload_error(path, leaf, f"no frame carries {len(leaf.shape)}-dimensional arrays of {leaf.dtype}")
    return code


def _encode_text(text: Any, path: str) -> bytes:
    if type(text) is not str:
        raise _payload_error(path, text, "expected a text as dict key")
    data = text.encode()
    if len(data) > MAX_TEXT_BYTES:
        raise _payload_error(path, text, f"expected a text of at most {MAX_TEXT_BYTES} bytes, not {len(data)}")
    return LENGTH.pack(len(data)) + data


def _child_entries(tree: PyTree, path: str, depth: int) -> list[tuple[str, bytes, Any]]:
    """Return the path, the encoded key (if any) and the value of each child of a container."""
    if depth >= MAX_DEPTH:
        raise _payload_error(path, tree, f"expected at most {MAX_DEPTH} levels of nested containers")
    if type(tree) is dict:
        return [(f"{path}[{key!r}]", _encode_text(key, path), child) for key, child in tree.items()]
    return [(f"{path}[{index}]", b"", child) for index, child in enumerate(tree)]


def _measure_tree(tree: PyTree, path: str, depth: int) -> tuple[int, int, int]:
    """Return the length of a tree's spec, of the body, and of the arrays in the body [byte]."""
    kind = type(tree)
    if kind in _CONTAINERS:
        spec, body, tensors = 1 + LENGTH.size, 0, 0
        for child_path, key, child in _child_entries(tree, path, depth):
            sizes = _measure_tree(child, child_path, depth + 1)
            spec, body, tensors = spec + len(key) + sizes[0], body + sizes[1], tensors + sizes[2]
        return spec, body, tensors
    if _is_array(tree):
        size = math.prod(tree.shape) * dtype_from_code(_array_code(tree, path)).itemsize
        return 3 + 8 * len(tree.shape), size, size
    if kind is str:
        return 1 + len(_encode_text(tree, path)), 0, 0
    return 1, len(_encode_scalar(tree, path)[1]), 0


def _encode_tree(tree: PyTree, path: str, depth: int, spec: bytearray) -> Iterator[Buffer]:
    """Append a tree's spec and yield the tree's buffers."""
    kind = type(tree)
    if kind in _CONTAINERS:
        spec.append(_CONTAINERS[kind])
        spec += LENGTH.pack(len(tree))
        for child_path, key, child in _child_entries(tree, path, depth):
            spec += key
            yield from _encode_tree(child, child_path, depth + 1, spec)
    elif _is_array(tree):
        yield _encode_array(tree, path, spec)
    elif kind is str:
        spec.append(TypeMarker.TEXT)
        spec += _encode_text(tree, path)
    else:
        mark, data = _encode_scalar(tree, path)
        spec.append(mark)
        yield data


def _encode_array(leaf: Array, path: str, spec: bytearray) -> Buffer:
    code = _array_code(leaf, path)
    array = np.asarray(leaf).astype(dtype_from_code(code), copy=False)
    mark = TypeMarker.TENSOR if type(leaf) is sent_tensor_class() else TypeMarker.ARRAY
    spec += struct.pack(f"<BBB{len(leaf.shape)}Q", mark, code, len(leaf.shape), *leaf.shape)
    flat: Any = np.ascontiguousarray(array).reshape(-1).view(np.uint8)
    return memoryview(flat)


def _encode_scalar(leaf: Array, path: str) -> tuple[int, bytes]:
    """Return the mark and the bytes of None or a plain number."""
    kind = type(leaf)
    if leaf is None:
        return TypeMarker.NONE, b""
    if kind is bool:
        return TypeMarker.BOOL, bytes([leaf])
    if kind is float:
        return TypeMarker.FLOAT, FLOAT.pack(leaf)
    if kind is not int:
        raise _payload_error(path, leaf)
    if not -(2**63) <= leaf < 2**63:
        raise _payload_error(path, leaf, "expected an int of 64 bits")
    return TypeMarker.INT, INT.pack(leaf)
