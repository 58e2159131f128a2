"""The results table of a sweep, with one row per run."""

from __future__ import annotations

import csv
import json
import math
import re
import time
from collections.abc import Iterable, Iterator, Mapping
from itertools import takewhile
from pathlib import Path
from typing import Any, Final, NamedTuple

from psgdsim.base.io.csv_files import read_table, table_text, unguarded
from psgdsim.base.lazy import np
from psgdsim.runs.results import write_text
from psgdsim.runs.results.backup import read_summary
from psgdsim.runs.results.frames import write_parquet
from psgdsim.runs.results.summary import FINAL
from psgdsim.scenario.sweep import is_label

RECORD: Final = "sweep.json"
"""The file in each run folder of a sweep that holds the run's settings and lookup key."""

TABLE: Final = "sweep.csv"

MIN_PERIOD: Final = 1.0
"""The minimum interval between two writes of the table [s]."""

PLAN: Final = "plan.json"
"""The file in the sweep's folder that holds the planned number of runs (`runs`)."""


RECOVERY: Final = ("committed_samples", "efficiency", "lost_steps")
"""The entries of a summary that say what faults have cost."""

RESULTS: Final = (
    "status",
    "time_s",
    "wall_s",
    "steps",
    "nbytes",
    "ended_by",
    *FINAL,
    "error",
    "folder",
    "samples",
    *RECOVERY,
)
"""The columns after the settings."""


class Record(NamedTuple):
    """A finished run of a sweep, with the key of its job; the error is None if it completed."""

    folder: Path
    key: str
    settings: Mapping[str, str]
    error: str | None

    def write(self) -> None:
        """Write the record to the run folder."""
        self.folder.mkdir(parents=True, exist_ok=True)
        said = {"key": self.key, "settings": self.settings, "error": self.error}
        write_text(self.folder / RECORD, json.dumps(said, indent=2) + "\n")


class Table:
    """The rows of the runs that have ended, in the order of their folders' `names`; `keys` are the first columns."""

    def __init__(self, folder: Path, names: Iterable[str], keys: Iterable[str]) -> None:
        self._folder, self._keys = folder, list(keys)
        self._rows: dict[str, dict[str, Any] | None] = dict.fromkeys(names)
        self._due = math.inf  # the sweep triggers the first write
        self._is_behind = False

    def add(self, record: Record) -> None:
        """Add a run; writes are throttled so that they do not slow down thousands of short runs."""
        self._rows[record.folder.name] = row_of(record)
        self._is_behind = True
        self.write_if_due()

    def write_if_due(self) -> None:
        """Write the table if it lacks a run, unless it has just been written."""
        if self._is_behind and time.monotonic() >= self._due:
            self.write()

    def write(self) -> None:
        """Write the table as CSV and Parquet."""
        started, self._is_behind = time.monotonic(), False
        columns, rows = [*self._keys, *RESULTS], [row for row in self._rows.values() if row is not None]
        text = table_text(columns, rows)
        write_text(self._folder / TABLE, text)
        write_parquet((self._folder / TABLE).with_suffix(".parquet"), text, text_columns(columns))
        ended = time.monotonic()
        self._due = ended + max(MIN_PERIOD, 20 * (ended - started))


def num_planned(folder: Path) -> int:
    """Return the planned number of runs of a sweep, or 0 if unknown."""
    try:
        return int(json.loads((folder / PLAN).read_text(encoding="utf-8"))["runs"])
    except (OSError, ValueError, LookupError, TypeError):
        return 0


def text_columns(columns: Iterable[str]) -> list[str]:
    """Return the columns that hold names, which stay text even if they look like numbers."""
    names = list(columns)
    settings = takewhile(lambda name: name != RESULTS[0], names)  # metrics follow the results
    return [name for name in settings if is_label(name) and name not in RESULTS] + ["folder"] * ("folder" in names)


def read_columns(path: Path) -> dict[str, np.ndarray]:
    """Read `sweep.csv` to columns, those with names as text."""
    table = read_table(path)
    with path.open(newline="", encoding="utf-8") as file:
        rows = list(csv.DictReader(file, list(table)))[1:]
    return table | {name: np.asarray([unguarded(row[name]) for row in rows], str) for name in text_columns(table)}


def unquoted(settings: Mapping[str, str]) -> dict[str, str]:
    """Return settings without the quotes that YAML needs around a label that looks like a number."""
    is_quoted = re.compile(r"'[^']*'").fullmatch
    return {key: value[1:-1] if is_label(key) and is_quoted(value) else value for key, value in settings.items()}


def read_records(folder: Path) -> Iterator[Record]:
    """Yield the runs in a sweep's folder that have ended."""
    for file in sorted(folder.glob(f"*/{RECORD}")):
        try:
            said = json.loads(file.read_text(encoding="utf-8"))
            yield Record(file.parent, said["key"], said["settings"], said["error"])
        except (OSError, ValueError, LookupError, TypeError):
            continue  # truncated by a machine crash: treat the run as unfinished


def row_of(record: Record) -> dict[str, Any]:
    """Return the row of a run: its settings, its status and its main metrics."""
    summary = read_summary(record.folder)
    final = summary.get("final") or {}
    return {
        **unquoted(record.settings),
        "status": "failed" if record.error else "completed",
        "time_s": summary.get("time_s"),
        "wall_s": summary.get("wall_s"),
        "steps": summary.get("steps"),
        "nbytes": (summary.get("bytes") or {}).get("total"),
        "ended_by": summary.get("ended_by"),
        **{name: final.get(name) for name in FINAL},
        "error": record.error,
        "folder": record.folder.name,
        "samples": summary.get("samples"),
        **{name: summary.get(name) for name in RECOVERY},
        **{name: final.get(name) for name in summary.get("metrics", ()) if name not in record.settings},
    }
