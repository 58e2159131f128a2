"""The lines of a text file of any size, which may be compressed."""

from __future__ import annotations

import collections
import contextlib
import importlib
import io
import itertools
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import IO, Final, TypeVar

from psgdsim.base.io.files import decode_blocks, detect_compression, detect_encoding
from psgdsim.base.system.files import read_error_reason
from psgdsim.base.tables import cells

MAX_LINE: Final = 2**26
"""The longest line [character]."""

_DECOMPRESSORS: Final = ("gzip", "bz2", "lzma")
"""Imported when needed: a Python build may lack these modules."""

_BLOCK_NBYTES: Final = 2**20
_HEAD_NBYTES: Final = 2**18

_T = TypeVar("_T")


def first_bytes(path: Path) -> bytes:
    """Return a file's first 8 bytes; a `ValueError` begins with the path."""
    try:
        if path.exists() and not path.is_file():
            raise ValueError("it is no regular file")
        with path.open("rb") as file:
            return file.read(8)
    except (OSError, ValueError) as error:
        raise ValueError(f"{path}: cannot be read: {read_error_reason(path, error)}") from None


def decompressed_head(path: Path) -> bytes:
    """Return the first bytes of a file's content, uncompressed; a `ValueError` begins with the path."""
    decompressor = _decompressor_name(path)
    try:
        with _open_decompressed(path, decompressor) as file:
            return file.read(_HEAD_NBYTES)
    except ValueError as error:
        raise ValueError(f"{path}:{error}") from None


def head_text(path: Path) -> str:
    """Return the beginning of any file as text, to recognize its format by; see `decompressed_head`."""
    head = decompressed_head(path)
    return head.decode(detect_encoding([head]), errors="replace")


def _decompressor_name(path: Path) -> str:
    compression = detect_compression(first_bytes(path))
    return compression if compression in _DECOMPRESSORS else "io"


@contextlib.contextmanager
def _open_decompressed(path: Path, decompressor: str) -> Iterator[IO[bytes]]:
    try:
        with importlib.import_module(decompressor).open(path, "rb") as file:
            yield file
    except (MemoryError, UnicodeDecodeError):
        raise
    except Exception as error:  # each compression has errors of its own
        raise ValueError(f" cannot be read: {error}") from None


class TextFileLines:
    """The lines of a file, in an encoding of `io.files.decode`; read anew in each loop.

    Raises:
        ValueError: the file is not such a text; the caller prefixes the message with `PATH:`.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self._decompressor = _decompressor_name(path)
        self.encoding = detect_encoding(self._read_blocks())
        next(decode_blocks(self._read_blocks(), self.encoding))  # refuses a binary file

    def __iter__(self) -> Iterator[str]:
        with self.open_text() as text:
            while line := _read_line(text):
                yield line

    def read_in_blocks(self, length: int, num_skipped: int = 0) -> Iterator[str]:
        """Yield whole lines, more than `length` characters at a time, below the first `num_skipped` lines."""
        with self.open_text() as text:
            for _ in range(num_skipped):
                _read_line(text)
            while block := text.read(length) + _read_line(text):
                yield block

    def read_head(self, length: int = _HEAD_NBYTES) -> str:
        """Return the first characters."""
        return "".join(self._read_head_blocks(length))

    def is_longer_than(self, length: int) -> bool:
        """Return whether the text has more than `length` characters, without holding them."""
        return sum(map(len, self._read_head_blocks(length + 1))) > length

    def _read_head_blocks(self, length: int) -> Iterator[str]:
        with self.open_text() as text:
            # In blocks: a single call would allocate the full length, however short the file.
            blocks = (text.read(min(_BLOCK_NBYTES, length - at)) for at in range(0, length, _BLOCK_NBYTES))
            yield from itertools.takewhile(bool, blocks)

    @contextlib.contextmanager
    def open_text(self, newline: str | None = None) -> Iterator[IO[str]]:
        """Open the text; `newline` works as in `open`."""
        try:
            with (
                _open_decompressed(self._path, self._decompressor) as file,
                io.TextIOWrapper(file, self.encoding, newline=newline) as text,
            ):
                yield text
        except UnicodeDecodeError:
            collections.deque(decode_blocks(self._read_blocks(), self.encoding), maxlen=0)  # names line and column
            raise

    def _read_blocks(self) -> Iterator[bytes]:
        with _open_decompressed(self._path, self._decompressor) as file:
            while block := file.read(_BLOCK_NBYTES) + file.readline(_BLOCK_NBYTES):
                yield block


def _read_line(text: IO[str]) -> str:
    line = text.readline(MAX_LINE)
    if len(line) == MAX_LINE:
        raise ValueError(f"it has a line of {MAX_LINE} characters or more")
    return line


def chunk_rows(rows: Iterable[tuple[_T, int]]) -> Iterator[list[_T]]:
    """Group `(row, size in the file [byte])` pairs into lists of rows of about `cells.CHUNK_NBYTES`."""
    chunk, total = [], 0
    for row, nbytes in rows:
        chunk.append(row)
        total += nbytes
        if total >= cells.CHUNK_NBYTES:
            yield chunk
            chunk, total = [], 0
    if chunk:
        yield chunk
