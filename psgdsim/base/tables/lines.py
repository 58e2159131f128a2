"""The lines of a text file of any size, which may be compressed."""

from __future__ import annotations

import codecs
import contextlib
import importlib
import io
import itertools
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import IO, Final, TypeVar

from psgdsim.base.io.files import decode_error_message, detect_compression, detect_encoding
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


def _decompressor_name(path: Path) -> str:
    compression = detect_compression(first_bytes(path))
    return compression if compression in _DECOMPRESSORS else "io"


@contextlib.contextmanager
def _open_decompressed(path: Path, decompressor: str) -> Iterator[IO[bytes]]:
    try:
        with importlib.import_module(decompressor).open(path, "rb") as file:
            yield file
    except MemoryError:
        raise
    except Exception as error:  # each compression has errors of its own
        raise ValueError(f" cannot be read: {error}") from None


class TextFileLines:
    """The lines of a file in UTF-8, UTF-16, or else Windows-1252, in which Excel saves; read anew in each loop.

    Args:
        is_unicode: whether to refuse Windows-1252.

    Raises:
        ValueError: the file is not text in these encodings; the caller prefixes the message with `PATH:`.
    """

    def __init__(self, path: Path, *, is_unicode: bool = False) -> None:
        self._path, self._decompressor = path, _decompressor_name(path)
        head = next(self._read_blocks())
        self.encoding = detect_encoding(head)
        if (problem := self._find_decode_error(self.encoding, head)) is not None:
            is_other = is_unicode or self.encoding != "utf-8" or b"\0" in head or detect_compression(head)
            if is_other or self._find_decode_error("cp1252", head):
                raise ValueError(problem)
            self.encoding = "cp1252"
        if not is_unicode and "\0" in self.read_head().partition("\n")[0]:
            raise ValueError("1: expected text; got the byte 0x00: if it is an archive, such as .tar.gz, unpack it")

    def __iter__(self) -> Iterator[str]:
        with self.open_text() as text:
            while line := text.readline(MAX_LINE):
                if len(line) == MAX_LINE:
                    raise ValueError(f"it has a line of {MAX_LINE} characters or more")
                yield line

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
        with (
            _open_decompressed(self._path, self._decompressor) as file,
            io.TextIOWrapper(file, self.encoding, newline=newline) as text,
        ):
            yield text

    @property
    def nbytes(self) -> int:
        """The size of the file."""
        return self._path.stat().st_size

    def open_binary(self) -> contextlib.AbstractContextManager[IO[bytes]]:
        """Open the content, uncompressed; any error in the block becomes a `ValueError`."""
        return _open_decompressed(self._path, self._decompressor)

    def _read_blocks(self) -> Iterator[bytes]:
        """Yield the content; the last block is empty."""
        with _open_decompressed(self._path, self._decompressor) as file:
            while block := file.read(_BLOCK_NBYTES):
                yield block
        yield b""

    def _find_decode_error(self, encoding: str, head: bytes) -> str | None:
        """Return a message on the first undecodable byte, or None; even the last line may decide the encoding."""
        if encoding.startswith("utf-8") and all(block.isascii() for block in self._read_blocks()):
            return None
        decoder, line, column = codecs.getincrementaldecoder(encoding)(), 1, 1
        for block in self._read_blocks():
            bad_byte = None
            try:
                text = decoder.decode(block, final=not block)
            except UnicodeDecodeError as error:
                text = error.object[: error.start].decode(encoding, errors="replace")
                bad_byte = error.object[error.start]
            line += text.count("\n")
            column = len(text) - text.rfind("\n") if "\n" in text else column + len(text)
            if bad_byte is not None:
                return f"{line}:{column}: {decode_error_message(bad_byte, head)}"
        return None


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
