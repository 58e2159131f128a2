"""Frame headers, and packing and unpacking of whole frames.

magic "PSGD" | version u8 | kind u8 | phase u8 | flags u8 | src u32 | group u32 | spec length u32 |
body length u64 | crc32 u32 | tag, 32 bytes of zero-padded UTF-8. All numbers are little-endian.
"""

from __future__ import annotations

import struct
import zlib
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any, Final

from psgdsim.base.errors import CodecError, ProtocolError
from psgdsim.base.lazy import np
from psgdsim.base.types import Payload
from psgdsim.core.wire.decode import decode
from psgdsim.core.wire.encode import encode
from psgdsim.core.wire.layout import HEADER_NBYTES, MAX_SPEC_BYTES, MAX_TAG_BYTES, ROW_NBYTES, VERSION, Buffer

MAGIC: Final = b"PSGD"

MESSAGE: Final = 1
"""Kind of a frame that carries a program's message."""

GROUP: Final = 2
"""Kind of a frame that announces a multicast group to the relay; the payload is the list of receivers."""

HEARTBEAT: Final = 3
"""Kind of a heartbeat frame."""

MAX_FULL_CRC_NBYTES: Final = 8 * ROW_NBYTES
"""Longer contents are checksummed via `sum_of_rows`, because a crc32 of every byte takes as long as sending."""

_KINDS = frozenset({MESSAGE, GROUP, HEARTBEAT})
_HEADER_STRUCT = struct.Struct(f"<4sBBBBIIIQI{MAX_TAG_BYTES}s")


@dataclass(frozen=True)
class FrameHeader:
    """The fields of a frame's 64-byte header.

    Attributes:
        kind: `MESSAGE`, `GROUP` or `HEARTBEAT`.
        phase: the run of the program that the frame belongs to: 0 for the warm-up, 1 for training, 2 for neither.
        src: the sender's rank.
        group: a multicast group announced earlier, 0 for a frame to one rank.
        spec_nbytes: length of the spec [byte].
        body_nbytes: length of the buffers [byte].
        checksum: crc32 of the header without this field and of the rest of the frame. If the rest is longer than
            `MAX_FULL_CRC_NBYTES`, the `sum_of_rows` of the rest is used instead.
        tag: the message's tag.
    """

    kind: int
    phase: int
    src: int
    group: int
    spec_nbytes: int
    body_nbytes: int
    checksum: int
    tag: str

    @property
    def rest_nbytes(self) -> int:
        """The size of the frame without the header [byte]."""
        return self.spec_nbytes + self.body_nbytes

    @property
    def nbytes(self) -> int:
        """The size of the whole frame [byte]."""
        return HEADER_NBYTES + self.rest_nbytes

    def pack(self, checksum: int) -> bytes:
        """Return the header's bytes with the given checksum."""
        start = (MAGIC, VERSION, self.kind, self.phase, 0, self.src, self.group)
        return _HEADER_STRUCT.pack(*start, self.spec_nbytes, self.body_nbytes, checksum, self.tag.encode())

    def compute_checksum(self, *parts: Buffer) -> int:
        """Return the crc32 of this header, with the checksum field set to zero, and of the rest of the frame."""
        checksum = zlib.crc32(self.pack(0))
        for part in parts if self.rest_nbytes <= MAX_FULL_CRC_NBYTES else [sum_of_rows(parts)]:
            checksum = zlib.crc32(part, checksum)
        return checksum


def sum_of_rows(parts: Iterable[Buffer]) -> bytes:
    """Concatenate buffers, split them into zero-padded rows of `ROW_NBYTES` bytes, and return the sum of the rows.

    Rows are added as vectors of 64-bit integers, with wrap-around. Any change within a single row alters the sum, and
    so do changes in several rows that do not cancel out.

    Example:
        >>> list(sum_of_rows([bytes([3] * ROW_NBYTES), bytes([1, 2])])[:3])
        [4, 5, 3]
    """
    total, leftover = np.zeros(ROW_NBYTES // 8, "<u8"), bytearray()
    for part in (memoryview(buffer) for buffer in parts):
        first = min(-len(leftover) % ROW_NBYTES, len(part))  # the bytes that complete a partial row
        last = first + (len(part) - first) // ROW_NBYTES * ROW_NBYTES
        leftover += part[:first]
        leftover += part[last:]
        if last > first:
            total += np.frombuffer(part[first:last], "<u8").reshape(-1, len(total)).sum(axis=0)
    leftover += bytes(-len(leftover) % ROW_NBYTES)
    total += np.frombuffer(leftover, "<u8").reshape(-1, len(total)).sum(axis=0)
    return total.tobytes()


def check_tag(tag: str) -> None:
    """Raise `CodecError` unless a frame can carry the tag."""
    if len(tag.encode()) > MAX_TAG_BYTES or "\0" in tag:
        raise CodecError(f"tag: expected at most {MAX_TAG_BYTES} UTF-8 bytes, none of them zero; got {tag!r}")


def pack_parts(
    payload: Payload, *, src: int = 0, tag: str = "", group: int = 0, phase: int = 1, kind: int = MESSAGE
) -> list[Buffer]:
    """Return a payload's frame as a list of buffers to be sent in order; arrays are not copied.

    Args:
        payload: the tree.
        src: the sender's rank.
        tag: the message's tag, at most `MAX_TAG_BYTES` bytes.
        group: the multicast group, or 0.
        phase: 0 in the warm-up, 1 in training.
        kind: `MESSAGE`, `GROUP` or `HEARTBEAT`.

    Returns:
        The header and spec, then the buffers; the arrays must not change until everything has been sent.

    Raises:
        CodecError: frames do not support the payload or the tag.
    """
    check_tag(tag)
    spec, body = encode(payload)
    header = FrameHeader(kind, phase, src, group, len(spec), sum(map(len, body)), 0, tag)
    return [header.pack(header.compute_checksum(spec, *body)) + spec, *body]


def pack(
    payload: Payload, *, src: int = 0, tag: str = "", group: int = 0, phase: int = 1, kind: int = MESSAGE
) -> bytes:
    """Return a payload's frame in one piece (see `pack_parts`)."""
    return b"".join(pack_parts(payload, src=src, tag=tag, group=group, phase=phase, kind=kind))


def parse_header(data: Buffer, limit: int) -> FrameHeader:
    """Read the first 64 bytes of a frame, before anything is allocated for the rest.

    Args:
        data: exactly `HEADER_NBYTES` bytes.
        limit: the largest frame to accept [byte].

    Raises:
        ProtocolError: not a frame, of another version, or too large.
    """
    if len(data) != HEADER_NBYTES:
        raise ProtocolError(f"frame header: expected {HEADER_NBYTES} bytes; got {len(data)}")
    magic, version, kind, phase, flags, src, group, spec, body, checksum, tag = _HEADER_STRUCT.unpack(data)
    if magic != MAGIC:
        raise ProtocolError(f"frame header: expected it to begin with {MAGIC!r}; got {magic!r}")
    if version != VERSION:
        raise ProtocolError(f"frame header: expected version {VERSION}; got {version}: update the older side")
    if kind not in _KINDS or phase > 2 or flags:
        raise ProtocolError(f"frame header: unknown kind {kind}, phase {phase} or flags {flags}")
    header = FrameHeader(kind, phase, src, group, spec, body, checksum, _parse_tag(tag))
    if spec > MAX_SPEC_BYTES or header.nbytes > limit:
        sizes = f"{header.nbytes} bytes, {spec} of them spec"
        raise ProtocolError(f"frame of {sizes}; at most {limit}, {MAX_SPEC_BYTES} of them spec, are accepted")
    return header


def _parse_tag(field: bytes) -> str:
    try:
        tag = field.rstrip(b"\0").decode()
    except UnicodeDecodeError:
        raise ProtocolError(f"frame header: the tag {field!r} is not UTF-8") from None
    if "\0" in tag:
        raise ProtocolError(f"frame header: the tag {tag!r} contains a zero byte")
    return tag


def unpack(header: FrameHeader, rest: Buffer) -> Any:
    """Read the payload from the spec and buffers that follow a frame's header.

    Returns:
        The payload, whose arrays are read-only numpy views of `rest`.

    Raises:
        ProtocolError: truncated, damaged or malformed.
    """
    view = memoryview(rest).cast("B")
    return unpack_parts(header, view[: header.spec_nbytes], view[header.spec_nbytes :])


def unpack_parts(header: FrameHeader, spec: Buffer, body: Buffer) -> Any:
    """Read the payload of a frame whose spec and body are in separate buffers (see `unpack`)."""
    frame, nbytes = f"frame {header.tag!r} of rank {header.src}", len(spec) + len(body)
    if nbytes != header.rest_nbytes:
        raise ProtocolError(f"{frame}: expected {header.rest_nbytes} bytes after the header; got {nbytes}")
    if header.compute_checksum(spec, body) != header.checksum:
        raise ProtocolError(f"{frame}: damaged in transit, its checksum is wrong")
    return decode(memoryview(spec).toreadonly(), memoryview(body).toreadonly())


def unpack_frame(data: Buffer, limit: int = 2**40) -> tuple[FrameHeader, Any]:
    """Read a whole frame from memory (see `parse_header` and `unpack`)."""
    view = memoryview(data).cast("B")
    header = parse_header(view[:HEADER_NBYTES], limit)
    return header, unpack(header, view[HEADER_NBYTES:])
