"""An append-only file of blocks of rows; each block points to the previous block of the same series.

No byte is ever changed, so a `RowLink` stays valid after later writes. A series that continues from an earlier link
branches off there. The rows of the abandoned branch, and a block that a kill has cut short, are never read.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import struct
import zlib
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, BinaryIO, Final, Literal, NamedTuple

import msgspec

from psgdsim.base.errors import CheckpointError
from psgdsim.base.io.atomic import write_atomically

Row = dict[str, Any]
OpenMode = Literal["rb", "r+b", "ab"]

_HEADER: Final = struct.Struct("<QIQqqI")
"""The link to the earlier rows, the block's lowest and highest step, and the size of the compressed rows."""


class RowLink(NamedTuple):
    """The first `num_rows` rows of the series that ends with the block at `offset`, whose CRC-32 is `checksum`."""

    offset: int = 0
    checksum: int = 0
    num_rows: int = 0


class RowBlock(NamedTuple):
    """A block's offset, CRC-32 and step range, and the number of earlier rows in the series."""

    offset: int
    checksum: int
    start: int
    min_step: int
    max_step: int


class RowFile:
    """A file of blocks; the first `append` creates the file and the folder."""

    def __init__(self, path: Path) -> None:
        self.path = path

    def append(self, earlier: RowLink, rows: Sequence[Row]) -> RowBlock:
        """Write rows, each with a `step`, as the block that follows the rows of `earlier`; or raise `OSError`."""
        steps = [row["step"] for row in rows]
        content = zlib.compress(msgspec.msgpack.encode(rows, enc_hook=lambda array: array.tolist()), level=1)
        data = _HEADER.pack(*earlier, min(steps), max(steps), len(content)) + content
        self.path.parent.mkdir(exist_ok=True)
        with self._open("ab") as file:  # a single write, because another thread may append too
            if file.write(data) < len(data):
                raise OSError(f"{self.path}: no space for further rows")
            return RowBlock(file.tell() - len(data), zlib.crc32(data), earlier.num_rows, min(steps), max(steps))

    def sync(self) -> None:
        """Make all blocks survive a power loss, or raise `OSError`."""
        with contextlib.suppress(FileNotFoundError), self._open("r+b") as file:
            os.fsync(file.fileno())

    def rows(self, block: RowBlock) -> list[Row]:
        """Return the rows of a block, or raise `CheckpointError`."""
        with self._open_for_reading() as file:
            data = _read_verified_block(file, block.offset, block.checksum)
        rows: list[Row] = msgspec.msgpack.decode(zlib.decompress(data[_HEADER.size :]))
        return rows

    def blocks(self, link: RowLink) -> list[RowBlock]:
        """Return the blocks that hold the rows of a link, in order; raise `CheckpointError` if one is damaged."""
        blocks: list[RowBlock] = []
        if not link.num_rows:
            return blocks
        with self._open_for_reading() as file:
            while link.num_rows:
                header = _HEADER.unpack_from(_read_verified_block(file, link.offset, link.checksum))
                offset, checksum, start, min_step, max_step, _ = header
                if start < link.num_rows:
                    blocks.append(RowBlock(link.offset, link.checksum, start, min_step, max_step))
                link = RowLink(offset, checksum, min(start, link.num_rows))
        return blocks[::-1]

    def _open(self, mode: OpenMode) -> BinaryIO:
        return self.path.open(mode, buffering=0)

    @contextlib.contextmanager
    def _open_for_reading(self) -> Iterator[BinaryIO]:
        try:
            with self._open("rb") as file:
                yield file
        except OSError as error:
            raise CheckpointError(f"{self.path}: cannot be read: {error.strerror or error}") from None


class HeldRowFile(RowFile):
    """The file of an active run: held open, and rewritten if deleted by a user along with old checkpoints."""

    _open_handle: BinaryIO | None = None

    def _open(self, mode: OpenMode) -> BinaryIO:
        if (held := self._open_handle) is not None and not self.path.exists():
            self.path.parent.mkdir(exist_ok=True)
            held.seek(0)
            write_atomically(self.path, lambda file: shutil.copyfileobj(held, file), is_durable=False)
            self.close()
        file = super()._open(mode)
        self._open_handle = self._open_handle or super()._open("rb")
        return file

    def close(self) -> None:
        """Stop holding the file."""
        if self._open_handle is not None:
            self._open_handle.close()
            self._open_handle = None


def _read_verified_block(file: BinaryIO, offset: int, checksum: int) -> bytes:
    """Return the bytes of a block; raise `CheckpointError` on a CRC-32 mismatch."""
    size = file.seek(0, os.SEEK_END)
    file.seek(offset)
    data = file.read(_HEADER.size)
    if len(data) == _HEADER.size:
        data += file.read(min(_HEADER.unpack(data)[-1], size))
    if len(data) < _HEADER.size or zlib.crc32(data) != checksum:
        raise CheckpointError(f"{file.name}: the rows at byte {offset} are damaged or missing")
    return data
