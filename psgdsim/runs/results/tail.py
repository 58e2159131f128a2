"""Incremental reading of active runs: each poll parses only the new steps."""

from __future__ import annotations

import io
import os
from pathlib import Path
from typing import BinaryIO, Final

from psgdsim.base.io.csv_files import read_lines
from psgdsim.base.lazy import np
from psgdsim.runs.results import StoredRun, load_run

MAX_CACHED_RUNS: Final = 8
"""How many runs are kept in memory."""


class ActiveRunCache:
    """Opens runs like `load_run`, and caches the steps of active runs."""

    def __init__(self) -> None:
        self._tails: dict[Path, _CsvTailReader] = {}

    def open(self, folder: Path) -> StoredRun:
        """Return a run.

        Raises:
            PsgdsimError: the folder contains no run.
        """
        run, tail = load_run(folder), self._tails.pop(folder, None)
        if run.summary["status"] == "running":
            try:
                tail = tail or _CsvTailReader(folder / "live" / "steps.csv")
                vars(run)["steps"] = tail.read()  # the value of a cached property
                self._tails[folder] = tail
            except (OSError, ValueError):
                pass  # the run has just ended or restarted; `StoredRun` reads the tables itself
        while len(self._tails) > MAX_CACHED_RUNS:
            del self._tails[next(iter(self._tails))]
        return run


class _CsvTailReader:
    """A growing CSV file, closed between reads because the run cannot replace an open file on Windows."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._identity: tuple[int, bytes] | None = None
        self._last_line = b""
        self._position = 0
        self._table: dict[str, np.ndarray] = {}

    def read(self) -> dict[str, np.ndarray]:
        """Return the columns of all rows written so far."""
        with self._path.open("rb") as file:
            header = file.readline()
            self._seek_new_rows(file, header)
            lines = [line for line in io.BytesIO(file.read()) if line.endswith(b"\n")]
        if lines:
            self._position += sum(map(len, lines))
            self._last_line = lines[-1]
            new = read_lines(line.decode("utf-8") for line in [header, *lines])
            old = [self._table] if len(self._table["step"]) else []
            self._table = {name: np.concatenate([table[name] for table in [*old, new]]) for name in new}
        return dict(self._table)

    def _seek_new_rows(self, file: BinaryIO, header: bytes) -> None:
        """Go to the end of the last read, or start over if the run has replaced the file."""
        identity = os.fstat(file.fileno()).st_ino, header
        file.seek(self._position - len(self._last_line))
        if identity != self._identity or file.readline() != self._last_line:  # a new file may get the old number
            self._identity = identity
            self._last_line = header
            self._position = file.seek(len(header))
            self._table = read_lines([header.decode("utf-8")])
