"""Read files that a user names: of bounded size, with one readable error."""

from __future__ import annotations

import codecs
import itertools
import json
import math
import os
import re
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any, Final

from psgdsim.base.system.files import read_error_reason

WINDOWS_1252: Final = "cp1252"

_CODECS: Final = {"utf_16": "utf-16", "utf_8": "utf-8-sig", "cp1252": WINDOWS_1252}
"""Python's codec for each encoding that is read, the strictest first: nearly any bytes are valid Windows-1252."""

_FIRST_NON_ASCII: Final = re.compile(rb"\A\xff\xfe|\A\xfe\xff|[\x80-\xff]+")
"""UTF-16's byte order mark, or else the first letters beyond ASCII."""

_COMPRESSION_MAGIC: Final = re.compile(
    rb"(?P<gzip>\x1f\x8b)|(?P<bz2>BZh[1-9]1AY)|(?P<lzma>\xfd7zXZ)|(?P<zip>PK\x03\x04)|(?P<zstd>\x28\xb5\x2f\xfd)"
)
"""The magic bytes of compressed files."""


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
    """Return the text in UTF-8, UTF-16 with a byte order mark, or Windows-1252.

    Raises:
        ValueError: the data is no such text; the message begins with line and column, `LINE:COLUMN: `.
    """
    return "".join(decode_blocks([data], detect_encoding([data])))


def detect_encoding(blocks: Iterable[bytes]) -> str:
    """Return the codec for a text that comes in blocks of whole lines.

    The first bytes beyond ASCII decide, however late they come. So a damaged byte in UTF-8 is an error with a place,
    and does not garble all other letters.
    """
    samples = (_FIRST_NON_ASCII.search(block) for block in blocks if not block.isascii())
    if (sample := next(samples, None)) is None:
        return _CODECS["utf_8"]
    import charset_normalizer

    # The library's measure of mess is made for prose: it refuses or garbles a header such as `t (°C);€;±`.
    matches = charset_normalizer.from_bytes(sample[0], cp_isolation=list(_CODECS), threshold=math.inf)
    fitting = {match.encoding for match in matches}
    return next((codec for name, codec in _CODECS.items() if name in fitting), _CODECS["utf_8"])


def decode_blocks(blocks: Iterable[bytes], encoding: str) -> Iterator[str]:
    """Yield the text in each block of a file; see `decode` for the errors."""
    decoder = codecs.getincrementaldecoder(encoding)()
    line = column = 1
    for index, block in enumerate(itertools.chain(blocks, [b""])):
        if index == 0 and detect_compression(block):
            raise ValueError("1:1: expected text; it is compressed: unpack it, or save it as text")
        problem = None
        state = decoder.getstate()
        try:
            text = decoder.decode(block, final=not block)
        except UnicodeDecodeError as error:
            num_valid = len(block) - len(error.object[error.start :])
            decoder.setstate(state)
            text = decoder.decode(block[: max(0, num_valid)])
            problem = f"expected text in UTF-8; got the byte 0x{error.object[error.start]:02x}: save the file as UTF-8"
        if line == 1 and "\0" in text.partition("\n")[0]:
            text = text.partition("\0")[0]
            problem = (
                "expected text; got the byte 0x00: if it is an archive, such as .tar.gz, unpack it; if it is UTF-16 "
                "without a byte order mark, save it as UTF-8"
            )
        line += text.count("\n")
        column = len(text) - text.rfind("\n") if "\n" in text else column + len(text)
        if problem:
            raise ValueError(f"{line}:{column}: {problem}")
        yield text


def detect_compression(head: bytes) -> str | None:
    """Detect the compression, if any, from a file's first bytes."""
    return match.lastgroup if (match := _COMPRESSION_MAGIC.match(head)) else None
