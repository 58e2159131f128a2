"""Files that can be read while being written, and that show whether the writer is alive."""

from __future__ import annotations

import contextlib
import errno
import os
import shutil
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from psgdsim.base.io.atomic import write_atomically
from psgdsim.base.io.csv_files import rows_to_csv
from psgdsim.base.system import files
from psgdsim.base.system.locks import try_lock
from psgdsim.runs.results.liveness import FileHeartbeat


class AppendOnlyFile:
    """A new append-only file of whole lines. If the disk is full, lines are buffered until there is space.

    Flushed lines survive a crash of this process; the file is not synced to disk.

    Attributes:
        error: the `errno` with which the last `flush` failed; None if all lines were written.
    """

    def __init__(self, path: Path) -> None:
        self.path = path
        self.error: int | None = None
        self._handle = os.open(path, files.WRITE_ONLY | os.O_CREAT | os.O_EXCL | os.O_APPEND, 0o666)
        self._size, self._buffer = 0, b""

    def add(self, text: str) -> None:
        """Buffer lines until the next `flush`."""
        self._buffer += text.encode("utf-8")

    def flush(self) -> None:
        """Pass the buffered lines to the operating system."""
        try:
            self.error = (
                None if not self._buffer or (self._has_disk_space() and self._try_write_buffer()) else errno.ENOSPC
            )
        except OSError as error:
            self.error = error.errno

    def _try_write_buffer(self) -> bool:
        """Write all buffered lines or none; return whether the lines fitted."""
        written = os.write(self._handle, self._buffer)
        if written < len(self._buffer):
            os.ftruncate(self._handle, self._size)
            return False
        self._size, self._buffer = self._size + written, b""
        return True

    def _has_disk_space(self) -> bool:
        """Whether the free space is unknown or at least the file's size; the final results need space too."""
        try:
            usage = shutil.disk_usage(self.path.parent)
        except OSError:
            return True
        return not usage.total or self._size + len(self._buffer) <= usage.free  # some FUSE mounts report only zeros

    def close(self) -> None:
        """Close the file."""
        os.close(self._handle)


class StatusFile:
    """A new short text file that is overwritten in place, which needs no new disk space and no sync.

    Other processes can check whether the file's writer is alive (see `liveness.is_alive`).
    """

    def __init__(self, path: Path, text: str) -> None:
        self.path = path
        # A reader must not find it empty or without its lock; but Windows cannot rename an open file.
        draft = path.with_name(f".{path.name}") if files.CAN_RENAME_OPEN else path
        self._handle = os.open(draft, files.WRITE_ONLY | os.O_CREAT | os.O_EXCL, 0o666)
        self._size = 0
        try_lock(self._handle)
        self.write(text)
        if draft != path:
            draft.replace(path)
        self._heartbeat = FileHeartbeat(path)

    def write(self, text: str) -> None:
        """Replace the text, padded with spaces to the length of the previous one."""
        data = text.encode("utf-8").ljust(self._size)
        with contextlib.suppress(OSError):
            os.lseek(self._handle, 0, os.SEEK_SET)
            os.write(self._handle, data)
            self._size = len(data)

    def close(self) -> None:
        """Stop the heartbeat and close the file."""
        self._heartbeat.stop()
        os.close(self._handle)


class AppendOnlyTable(AppendOnlyFile):
    """A new CSV file to which rows are added."""

    def __init__(self, path: Path, columns: Sequence[str]) -> None:
        super().__init__(path)
        self._columns = list(columns)
        self.add(rows_to_csv(columns, []))
        self.flush()

    def add_rows(self, rows: Sequence[Mapping[str, Any]]) -> None:
        """Append rows, which may introduce new columns."""
        new = set[str]().union(*rows).difference(self._columns)
        if new:
            self._add_columns([*self._columns, *sorted(new)])
        text = rows_to_csv((), ([row.get(name) for name in self._columns] for row in rows))
        self.add(text.partition("\n")[2])

    def _add_columns(self, columns: list[str]) -> None:
        """Rewrite the file with empty cells for the new columns, unless the disk is full."""
        rows = (self.path.read_bytes() + self._buffer).partition(b"\n")[2]
        end = b"," * (len(columns) - len(self._columns)) + b"\n"
        text = rows_to_csv(columns, []).encode("utf-8") + rows.replace(b"\n", end)
        self.close()  # Windows cannot replace an open file
        with contextlib.suppress(OSError):
            write_atomically(self.path, lambda file: file.write(text), is_durable=False)
            self._columns, self._size, self._buffer = columns, len(text), b""
        self._handle = os.open(self.path, files.WRITE_ONLY | os.O_APPEND | os.O_CREAT, 0o666)
