"""Read files that a user names: of bounded size, with one readable error."""

from __future__ import annotations

import codecs
import json
import os
import re
from pathlib import Path
from typing import Any, Final

from psgdsim.base.system.files import read_error_reason

_BYTE_ORDER_MARKS: Final = (
    (codecs.BOM_UTF8, "utf-8-sig"),
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
)
_COMPRESSION_MAGIC: Final = re.compile(
    rb"(?P<gzip>\x1f\x8b)|(?P<bz2>BZh[1-9]1AY)|(?P<lzma>\xfd7zXZ)|(?P<zip>PK\x03\x04)|(?P<zstd>\x28\xb5\x2f\xfd)"
)
"""The magic bytes of compressed files."""

_SNIFF_NBYTES: Final = 64


def read_bounded(path: str | os.PathLike[str], limit: int) -> bytes:
    """Return the content of a file of at most `limit` bytes.

    Raises:
        ValueError: the file cannot be read, or is larger; the message begins with the path.
    """
    try:
        with Path(path).open("rb") as file:
            data = file.read(limit + 1)
    except (OSError, ValueError) as error:
        raise ValueError(f"{path}: cannot be read: {read_error_reason(path, error)}") from None
    if len(data) > limit:
        raise ValueError(f"{path}: expected at most {limit} bytes; there are more")
    return data


def read_text(path: str | os.PathLike[str], limit: int) -> str:
    """Return the text in a file of at most `limit` bytes (see `decode`).

    Raises:
        ValueError: as in `read_bounded` and `decode`; the message begins with the path.
    """
    data = read_bounded(path, limit)
    try:
        return decode(data)
    except ValueError as error:
        raise ValueError(f"{path}:{error}") from None


def read_json_object(path: Path) -> dict[str, Any]:
    """Return the JSON object in a file; empty if the file is missing or damaged."""
    try:
        return dict(json.loads(path.read_bytes()))
    except (OSError, TypeError, ValueError):
        return {}


def decode(data: bytes) -> str:
    """Decode UTF-8 or Windows' UTF-16, with or without a byte order mark.

    Raises:
        ValueError: the data is in neither encoding; the message begins with line and column, `LINE:COLUMN: `.
    """
    encoding = detect_encoding(data)
    try:
        return data.decode(encoding)
    except UnicodeDecodeError as error:
        before = data[: error.start].decode(encoding, errors="replace")
        line, column = before.count("\n") + 1, len(before) - (before.rfind("\n") + 1) + 1
        raise ValueError(f"{line}:{column}: {decode_error_message(data[error.start], data)}") from None


def decode_error_message(byte: int, head: bytes) -> str:
    """Return the message for an undecodable byte, given the file's first bytes."""
    advice = "it is compressed: unpack it, or save it as text" if detect_compression(head) else "save the file as UTF-8"
    return f"expected text in UTF-8; got the byte 0x{byte:02x}: {advice}"


def detect_compression(head: bytes) -> str | None:
    """Detect the compression, if any, from a file's first bytes."""
    return match.lastgroup if (match := _COMPRESSION_MAGIC.match(head)) else None


def detect_encoding(head: bytes) -> str:
    """Detect the encoding from a text's first bytes; see `decode`."""
    return next((name for mark, name in _BYTE_ORDER_MARKS if head.startswith(mark)), None) or _guess_encoding(head)


def _guess_encoding(data: bytes) -> str:
    """Return the encoding of a text without a byte order mark: UTF-16 if every other byte is 0."""
    head = data[:_SNIFF_NBYTES]
    for name, zeros, others in (("utf-16-le", head[1::2], head[::2]), ("utf-16-be", head[::2], head[1::2])):
        if zeros and not any(zeros) and all(others):
            return name
    return "utf-8"
