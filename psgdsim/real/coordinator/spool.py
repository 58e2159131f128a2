"""Spool the arrays of the ranks' states for a checkpoint: each array is fetched once, straight to disk.

The coordinator thus needs little memory, but disk space for one more checkpoint.
"""

from __future__ import annotations

import asyncio
import os
import weakref
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Final

from psgdsim.base.io.atomic import temp_path_for
from psgdsim.base.io.stored_arrays import FileLocation, StoredArray
from psgdsim.real.control.parcels import ArrayEntry, ReadArrays

BATCH_NBYTES: Final = 2**26
"""The size at which a request for arrays is full, so that replicas share the work [byte]."""

MAX_BATCH: Final = 4096
"""The maximum number of arrays per request, so that the names fit into a message."""


class _SpoolFile:
    """A temporary file that receives arrays, and is removed once no `StoredArray` refers to the file."""

    def __init__(self, folder: Path) -> None:
        folder.mkdir(exist_ok=True)
        self._path = temp_path_for(folder / "arrays")
        self._error: OSError | None = None
        weakref.finalize(self, self._path.unlink, missing_ok=True)

    def __fspath__(self) -> str:
        return os.fspath(self._path)

    def add(self, data: bytes) -> None:
        """Append the next bytes. After an error, the rest still has to be read from the channel."""
        try:
            with self._path.open("ab") as file:
                file.write(data)
        except OSError as error:
            self._error = error.with_traceback(None)

    def arrays(self, entries: Sequence[ArrayEntry]) -> dict[str, StoredArray]:
        """Return the arrays that were written, or raise `OSError`."""
        if self._error is not None:
            raise OSError(self._error.errno, self._error.strerror)
        arrays = {}
        offset = 0
        for entry in entries:
            arrays[entry.name] = entry.to_array(FileLocation(self, offset))
            offset += entry.nbytes
        return arrays


class ArraySpool:
    """The arrays fetched into a folder, kept while referenced by a state."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._arrays = weakref.WeakValueDictionary[str, StoredArray]()
        self._arriving: dict[str, asyncio.Event] = {}

    async def fetch(self, entries: Sequence[ArrayEntry], read: ReadArrays) -> dict[str, StoredArray]:
        """Return the arrays of one rank's offer; request only the arrays that no other rank is sending.

        Raises:
            OSError: the arrays cannot be written.
        """
        arrays: dict[str, StoredArray] = {}
        while entries:
            arrays |= {entry.name: array for entry in entries if (array := self._arrays.get(entry.name)) is not None}
            entries = [entry for entry in entries if entry.name not in arrays]
            if batch := _next_batch(entry for entry in entries if entry.name not in self._arriving):
                arrays |= await self._read_batch(batch, read)
            elif entries:  # if their sender is lost, the next turn asks this rank
                await self._arriving[entries[0].name].wait()
        return arrays

    async def _read_batch(self, batch: Sequence[ArrayEntry], read: ReadArrays) -> dict[str, StoredArray]:
        file = _SpoolFile(self._folder)
        has_ended = asyncio.Event()
        self._arriving |= {entry.name: has_ended for entry in batch}
        try:
            await read(batch, file)
            arrays = file.arrays(batch)
            self._arrays.update(arrays)
            return arrays
        finally:
            for entry in batch:
                del self._arriving[entry.name]
            has_ended.set()


def _next_batch(entries: Iterable[ArrayEntry]) -> list[ArrayEntry]:
    batch: list[ArrayEntry] = []
    nbytes = 0
    for entry in entries:
        if nbytes >= BATCH_NBYTES or len(batch) == MAX_BATCH:
            break
        batch.append(entry)
        nbytes += entry.nbytes
    return batch
