"""The replay record of a real run: the order in which the node calls of each process returned.

A program is deterministic between two results, so a replay needs nothing else. A record holds no tensors: a message is
identified by the frame checksum, and recomputed by the sender.

A file is a sequence of chunks: length u32, crc32 u32, then a list of entries in msgpack.
"""

from __future__ import annotations

import re
import struct
import zlib
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, Final, Literal

import msgspec

from psgdsim.base.errors import PsgdsimError, explain_os_error
from psgdsim.base.io.stored_arrays import is_key
from psgdsim.base.lazy import jax, np

FOLDER: Final = "record"
FORMAT: Final = 1

CallKind = Literal[
    "begin", "start", "now", "compute", "read", "send", "recv", "sleep", "gather", "wait", "restore", "checkpoint",
    "is_last", "consult", "saved_local", "end",
]  # fmt: skip
"""A method of a node or of a job; the `start` of a coroutine; or the first and the last entry of a process."""

_CHUNK_HEADER: Final = struct.Struct("<II")
_FILE_NAME: Final = re.compile(r"rank-(\d+)\.(\d+)\.bin")


class RecordEntry(msgspec.Struct, array_like=True, gc=False):
    """The result of one call.

    Attributes:
        call: the kind of call.
        number: the call's index among all that the process has awaited; 0 for `begin`, `now`, `saved_local` and `end`.
        time: when the call returned [s].
        answer: the data that cannot be recomputed: sender, group and checksum of a message, the decision at the end of
            a step, an answer about the members, a restored state; hashes of a kernel's result or of the final models;
            the format, the first step and the version of psgdsim.
        error: the name and the arguments of the exception that the call raised, if any.
    """

    call: CallKind
    number: int
    time: float
    answer: Any = None
    error: tuple[str, list[Any]] | None = None


def leaf_hashes(tree: Any) -> list[int]:
    """Return the crc32 of each leaf of a pytree; 0 for one that is no array."""

    def checksum(array: Any) -> int:
        if is_key(array):
            array = jax.random.key_data(array)
        return zlib.crc32(np.asarray(array).ravel().view(np.uint8).data)

    return [checksum(leaf) if hasattr(leaf, "dtype") else 0 for leaf in jax.tree.leaves(tree)]


def encode_chunk(entries: Sequence[RecordEntry]) -> bytes:
    """Encode entries as one chunk of a record file."""
    body = msgspec.msgpack.encode(entries)
    return _CHUNK_HEADER.pack(len(body), zlib.crc32(body)) + body


def read(path: Path) -> Iterator[RecordEntry]:
    """Yield the entries of a file; a last chunk that was cut short is left out.

    Raises:
        PsgdsimError: the file cannot be read, or is damaged.
    """
    with explain_os_error(f"{path}: cannot be read"):
        data, offset = memoryview(path.read_bytes()), 0
    while offset + _CHUNK_HEADER.size <= len(data):
        length, checksum = _CHUNK_HEADER.unpack_from(data, offset)
        body = data[offset + _CHUNK_HEADER.size :][:length]
        if len(body) < length:
            return
        if zlib.crc32(body) != checksum:
            raise PsgdsimError(f"{path}: damaged after byte {offset}: its checksum is wrong")
        try:
            yield from msgspec.msgpack.decode(body, type=list[RecordEntry])
        except msgspec.MsgspecError as error:
            raise PsgdsimError(f"{path}: expected a record in format {FORMAT}: {error}") from None
        offset += _CHUNK_HEADER.size + length


def record_files(folder: Path) -> dict[tuple[int, int], Path]:
    """Return the files of a run's record by rank and incarnation, ascending."""
    names = {path: _FILE_NAME.fullmatch(path.name) for path in (folder / FOLDER).glob("rank-*")}
    return dict(sorted(((int(name[1]), int(name[2])), path) for path, name in names.items() if name))


class RecordFile:
    """The coordinator's writer for the record file of one process.

    Args:
        folder: the run folder.
        rank: the rank of the process.
        incarnation: the ordinal among the processes with that rank.
        on_error: called if the file cannot be written; the run continues.
    """

    def __init__(self, folder: Path, rank: int, incarnation: int, on_error: Callable[[str], None]) -> None:
        self._path, self._on_error = folder / FOLDER / f"rank-{rank}.{incarnation}.bin", on_error
        self._has_begun = self._has_failed = False

    def add(self, data: bytes) -> None:
        """Append data that the process has sent."""
        if self._has_failed:
            return
        try:
            if not self._has_begun:
                self._path.parent.mkdir(exist_ok=True)
                self._has_begun = True
            with self._path.open("ab") as file:
                file.write(data)
        except OSError as error:
            self._has_failed = True
            self._on_error(f"{self._path}: cannot be written: {error.strerror}; the record ends early")
