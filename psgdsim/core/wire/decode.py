"""Rebuild a payload from its spec and body.

Both come from the network and are untrusted: every length is checked before use, and allocations are bounded by the
number of bytes received.
"""

from __future__ import annotations

import math
import struct
from collections.abc import Callable
from typing import Any, Final

from psgdsim.base.errors import ProtocolError
from psgdsim.base.lazy import np
from psgdsim.base.state.copies import sent_tensor_class
from psgdsim.core.wire.layout import (
    ALIGNMENT,
    DTYPES,
    FLOAT,
    INT,
    LENGTH,
    MAX_DEPTH,
    MAX_DIMENSIONS,
    MAX_TEXT_BYTES,
    TypeMarker,
    dtype_from_code,
)


def decode(spec: memoryview, body: memoryview) -> Any:
    """Return the payload, whose arrays are numpy views of `body`.

    Raises:
        ProtocolError: the spec and body do not form a valid payload.
    """
    reader = _PayloadReader(spec, body)
    payload = reader.read(0)
    reader.finish()
    return payload


class _PayloadReader:
    """Reads a tree from the front of a spec and a body."""

    def __init__(self, spec: memoryview, body: memoryview) -> None:
        self._spec, self._body = spec, body

    def read(self, depth: int) -> Any:
        """Read one tree."""
        mark = self._take_spec(1)[0]
        if mark in (TypeMarker.TUPLE, TypeMarker.LIST, TypeMarker.DICT):
            return self._read_container(mark, depth)
        if mark not in _LEAF_READERS:
            raise ProtocolError(f"frame: its spec holds the unknown mark {mark}")
        return _LEAF_READERS[mark](self)

    def finish(self) -> None:
        """Check that only the spec's padding remains."""
        if self._body or len(self._spec) >= ALIGNMENT or any(self._spec):
            left = f"{len(self._spec)} bytes of spec and {len(self._body)} of body"
            raise ProtocolError(f"frame: {left} are left over")

    def _take_spec(self, count: int) -> memoryview:
        if count > len(self._spec):
            raise ProtocolError("frame: its spec ends too early")
        taken, self._spec = self._spec[:count], self._spec[count:]
        return taken

    def _take_body(self, count: int) -> memoryview:
        if count > len(self._body):
            raise ProtocolError(f"frame: its spec asks for {count} bytes; only {len(self._body)} are left")
        taken, self._body = self._body[:count], self._body[count:]
        return taken

    def _read_length(self, limit: int) -> int:
        length = int(LENGTH.unpack(self._take_spec(LENGTH.size))[0])
        if length > limit:
            raise ProtocolError(f"frame: its spec holds the length {length}; at most {limit} is possible")
        return length

    def _read_container(self, mark: int, depth: int) -> Any:
        if depth >= MAX_DEPTH:
            raise ProtocolError(f"frame: more than {MAX_DEPTH} levels of nested containers")
        count = self._read_length(len(self._spec))
        if mark != TypeMarker.DICT:
            items = [self.read(depth + 1) for _ in range(count)]
            return tuple(items) if mark == TypeMarker.TUPLE else items
        entries: dict[str, Any] = {}
        for _ in range(count):
            key = self.read_text()
            if key in entries:
                raise ProtocolError(f"frame: the key {key!r} occurs twice in one dict")
            entries[key] = self.read(depth + 1)
        return entries

    def read_text(self) -> str:
        """Read a string."""
        data = self._take_spec(self._read_length(MAX_TEXT_BYTES))
        try:
            return str(data, "utf-8")
        except UnicodeDecodeError:
            raise ProtocolError("frame: a text is not UTF-8") from None

    def read_int(self) -> int:
        """Read an int."""
        return int(INT.unpack(self._take_body(INT.size))[0])

    def read_float(self) -> float:
        """Read a float."""
        return float(FLOAT.unpack(self._take_body(FLOAT.size))[0])

    def read_bool(self) -> bool:
        """Read a bool."""
        value = self._take_body(1)[0]
        if value > 1:
            raise ProtocolError(f"frame: a bool holds {value}")
        return bool(value)

    def read_array(self) -> Any:
        """Read an array as a view of the body."""
        code, dimensions = self._take_spec(2)
        if code >= len(DTYPES) or dimensions > MAX_DIMENSIONS:
            raise ProtocolError(f"frame: no array has {dimensions} dimensions and the dtype code {code}")
        shape = struct.unpack(f"<{dimensions}Q", self._take_spec(8 * dimensions))
        dtype = dtype_from_code(code)
        data = np.frombuffer(self._take_body(math.prod(shape) * dtype.itemsize), dtype=np.uint8)
        try:
            array = data.view(dtype).reshape(shape)
        except (ValueError, OverflowError):
            raise ProtocolError(f"frame: no array has the shape {shape}") from None
        return array if array.flags.aligned else array.copy()


_LEAF_READERS: Final[dict[int, Callable[[_PayloadReader], Any]]] = {
    TypeMarker.NONE: lambda _: None,
    TypeMarker.BOOL: _PayloadReader.read_bool,
    TypeMarker.INT: _PayloadReader.read_int,
    TypeMarker.FLOAT: _PayloadReader.read_float,
    TypeMarker.TEXT: _PayloadReader.read_text,
    TypeMarker.ARRAY: _PayloadReader.read_array,
    TypeMarker.TENSOR: lambda reader: reader.read_array().view(sent_tensor_class()),
}
