"""Incremental reading of active runs: each poll parses only the new steps."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

from psgdsim.base.io.csv_files import read_lines
from psgdsim.base.lazy import np
from psgdsim.runs.results import RunResult, load_run

MAX_RUNS: Final = 8
"""How many runs are kept in memory."""


class LiveRuns:
    """Opens runs like `load_run`, and caches the steps of active runs."""

    def __init__(self) -> None:
        self._tails: dict[Path, _Tail] = {}

    def open(self, folder: Path) -> RunResult:
        """Return a run.

        Raises:
            PsgdsimError: the folder contains no run.
        """
        run, tail = load_run(folder), self._tails.pop(folder, None)
        if run.summary["status"] == "running":
            try:
                tail = tail or _Tail(folder / "live" / "steps.csv")
                vars(run)["steps"] = tail.read()  # the value of a cached property
                self._tails[folder], tail = tail, None
            except (OSError, ValueError):
                pass  # the run has just ended or restarted; `RunResult` reads the tables itself
        if tail is not None:
            tail.close()
        while len(self._tails) > MAX_RUNS:
            self._tails.pop(next(iter(self._tails))).close()
        return run


class _Tail:
    """A growing CSV file."""

    def __init__(self, path: Path) -> None:
        self._path, self._file = path, path.open("rb")
        self._header = self._file.readline()
        self._table = read_lines([self._header.decode("utf-8")])

    def read(self) -> dict[str, np.ndarray]:
        """Return the columns of all rows written so far."""
        if not os.fstat(self._file.fileno()).st_nlink:  # the run has replaced the file
            self.close()
            self.__init__(self._path)  # type: ignore[misc]
        begin, lines = self._file.tell(), self._file.readlines()
        if lines and not lines[-1].endswith(b"\n"):
            self._file.seek(begin + sum(map(len, lines[:-1])))
            del lines[-1]
        if lines:
            new = read_lines(line.decode("utf-8") for line in [self._header, *lines])
            old = [self._table] if len(self._table["step"]) else []
            self._table = {name: np.concatenate([table[name] for table in [*old, new]]) for name in new}
        return dict(self._table)

    def close(self) -> None:
        """Close the file."""
        self._file.close()
