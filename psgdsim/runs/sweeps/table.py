"""The results table of a sweep, with one row per run."""

from __future__ import annotations

import csv
import io
import json
import math
import re
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import takewhile
from pathlib import Path
from typing import Any, Final, NamedTuple, TypeVar

from psgdsim.base.errors import PsgdsimError
from psgdsim.base.io.csv_files import dicts_to_csv, read_lines, unescape_formula
from psgdsim.base.io.file_list import DamagedFile, checked, rewriting
from psgdsim.base.io.files import read_json_object
from psgdsim.base.io.numbered_copies import newest_version, write_or_copy
from psgdsim.base.lazy import np
from psgdsim.base.output.log import warn
from psgdsim.runs.results import StoredRun, write_listed, write_text
from psgdsim.runs.results.backup import read_summary
from psgdsim.runs.results.frames import write_parquet
from psgdsim.runs.results.read import load_existing_runs
from psgdsim.runs.results.summary import FINAL_METRICS
from psgdsim.scenario.sweep import is_label

T = TypeVar("T")

RECORD_FILE: Final = "sweep.json"
"""The file in each run folder of a sweep that holds the run's settings and lookup key."""

TABLE_FILE: Final = "sweep.csv"

MIN_WRITE_INTERVAL: Final = 1.0
"""The minimum interval between two writes of the table [s]."""

PLAN_FILE: Final = "plan.json"
"""The file in the sweep's folder that holds the number of `runs`, and the names of any `added` or `left_out` ones."""

SWEEP_FILES: Final = (TABLE_FILE, "sweep.parquet", "sweep.new*.csv", "sweep.new*.parquet", PLAN_FILE)
"""The files that a sweep writes beside its runs, including the numbered copies of its table."""

BASELINE_FOLDER: Final = "baseline"
"""The subfolder for the single-worker runs that a sweep adds."""

RECOVERY_COLUMNS: Final = ("committed_samples", "efficiency", "lost_steps")
"""The summary entries that measure the cost of faults."""

STEP_TIME_COLUMNS: Final = ("step_s", "utilisation")
"""The entries that only the summary of a run without training has."""

RESULT_COLUMNS: Final = (
    "status",
    "time_s",
    "wall_s",
    "steps",
    "nbytes",
    "ended_by",
    *FINAL_METRICS,
    "error",
    "folder",
    "samples",
    *RECOVERY_COLUMNS,
)
"""The columns after the settings."""


class SweepRecord(NamedTuple):
    """A finished run of a sweep: folder, job key, settings, error (or None) and the baseline's name."""

    folder: Path
    key: str
    settings: Mapping[str, str]
    error: str | None
    baseline: str | None = None

    def write(self) -> None:
        """Write the record to the run folder."""
        self.folder.mkdir(parents=True, exist_ok=True)
        content = {"key": self.key, "settings": self.settings, "error": self.error}
        if self.baseline is not None:
            content["baseline"] = self.baseline
        write_listed(self.folder / RECORD_FILE, json.dumps(content, indent=2) + "\n")


class SweepTableWriter:
    """The rows of the finished runs, in the order of the folder `names`; `keys` are the first columns."""

    def __init__(self, folder: Path, names: Iterable[str], keys: Iterable[str]) -> None:
        self._folder, self._keys = folder, list(keys)
        self._rows: dict[str, dict[str, Any] | None] = dict.fromkeys(names)
        self._next_write = math.inf  # the sweep triggers the first write
        self._is_dirty = False
        self._locked_files: set[Path] = set()

    def add(self, record: SweepRecord) -> None:
        """Add a run; writes are throttled to avoid slowing down thousands of short runs."""
        self._rows[record.folder.name] = summary_row(record)
        self._is_dirty = True
        self.write_if_due()

    def write_if_due(self) -> None:
        """Write the table if a run was added, unless the last write was too recent."""
        if self._is_dirty and time.monotonic() >= self._next_write:
            self.write()

    def write(self) -> None:
        """Write the table as CSV and Parquet."""
        started, self._is_dirty = time.monotonic(), False
        columns, rows = [*self._keys, *RESULT_COLUMNS], [row for row in self._rows.values() if row is not None]
        text = dicts_to_csv(columns, rows)
        self._write_or_warn(self._folder / TABLE_FILE, lambda path: write_text(path, text))
        parquet = (self._folder / TABLE_FILE).with_suffix(".parquet")
        self._write_or_warn(parquet, lambda path: write_parquet(path, text, text_columns(columns)))
        ended = time.monotonic()
        self._next_write = ended + max(MIN_WRITE_INTERVAL, 20 * (ended - started))

    def _write_or_warn(self, path: Path, write: Callable[[Path], None]) -> None:
        def write_and_list(target: Path) -> None:
            with rewriting(target):
                write(target)

        if write_or_copy(path, write_and_list) != path and path not in self._locked_files:
            self._locked_files.add(path)
            warn(
                "stale-result",
                f"{path} is open in another program, so the table goes to a numbered copy beside it; "
                "close the file and repeat the sweep to update it",
            )


def table_file(folder: Path) -> Path:
    """Return the file with the current table of a sweep."""
    return newest_version(folder / TABLE_FILE)


def write_planned(folder: Path, num: int, added: Sequence[str]) -> None:
    """Write a sweep's planned number of runs, and the names of the runs added by later calls."""
    planned = {"runs": num, "added": added} if added else {"runs": num}
    write_listed(folder / PLAN_FILE, json.dumps(planned) + "\n")


def _plan_entry(folder: Path, key: str, default: T) -> T:
    value = read_json_object(folder / PLAN_FILE).get(key)
    return value if isinstance(value, type(default)) else default


def num_planned(folder: Path) -> int:
    """Return the planned number of runs of a sweep, or 0 if unknown."""
    return _plan_entry(folder, "runs", 0)


def read_added(folder: Path) -> set[str]:
    """Return the names of the runs that later calls have added to a sweep."""
    return set(_plan_entry(folder, "added", list[str]()))


def write_left_out(folder: Path, names: Sequence[str]) -> None:
    """Add the names of the invalid settings, if there are any, to the file that `write_planned` has written."""
    if names:
        planned = read_json_object(folder / PLAN_FILE)
        write_listed(folder / PLAN_FILE, json.dumps(planned | {"left_out": list(dict.fromkeys(names))}) + "\n")


def read_left_out(folder: Path) -> list[str]:
    """Return the names of the invalid settings that a sweep has left out."""
    return _plan_entry(folder, "left_out", [])


def text_columns(columns: Iterable[str]) -> list[str]:
    """Return the columns that hold names; even a name that looks like a number stays text."""
    names = list(columns)
    settings = takewhile(lambda name: name != RESULT_COLUMNS[0], names)  # metrics follow the results
    labels = [name for name in settings if is_label(name) and name not in RESULT_COLUMNS]
    return [*labels, "folder"] if "folder" in names else labels


def read_text(folder: Path) -> str:
    """Return the text of a sweep's table, without a byte order mark or outer whitespace added by an editor.

    Raises:
        PsgdsimError: the table is missing, or was saved in another format by another program.
    """
    try:
        content = checked(table_file(folder)).read_bytes()
    except OSError:
        raise PsgdsimError(f"{folder}: expected the folder of a sweep; it has no {TABLE_FILE}") from None
    with suppress(ValueError, csv.Error):
        text = content.decode("utf-8-sig").replace("\r\n", "\n").strip() + "\n"
        header, *rows = csv.reader(io.StringIO(text, newline=""))
        if {"status", "folder"} <= {*header} and all(len(row) == len(header) and any(row) for row in rows):
            return text
    expected = "expected the table as psgdsim wrote it, in UTF-8 with commas and the columns status and folder"
    raise DamagedFile(table_file(folder), expected)


def read_columns(text: str) -> dict[str, np.ndarray]:
    """Parse the text of `sweep.csv` into columns; columns that hold names stay text."""
    table, rows = read_lines(io.StringIO(text, newline="")), _parse_rows(text)
    return table | {name: np.asarray([row[name] for row in rows], str) for name in text_columns(table)}


def read_settings(text: str) -> dict[str, dict[str, str]]:
    """Return each run's settings as written in the text of `sweep.csv`, keyed by folder name."""
    settings = {}
    for row in _parse_rows(text):
        keys = takewhile(lambda name: name != RESULT_COLUMNS[0], row)
        settings[row["folder"]] = {key: row[key] for key in keys if row[key]}
    return settings


def _parse_rows(text: str) -> list[dict[str, str]]:
    lines = csv.reader(io.StringIO(text, newline=""))
    header = list(map(unescape_formula, next(lines, ())))
    return [dict(zip(header, map(unescape_formula, line), strict=True)) for line in lines]


def unquote_labels(settings: Mapping[str, str]) -> dict[str, str]:
    """Return settings without the quotes that YAML needs around a label that looks like a number."""
    is_quoted = re.compile(r"'[^']*'").fullmatch
    return {key: value[1:-1] if is_label(key) and is_quoted(value) else value for key, value in settings.items()}


def read_records(folder: Path) -> Iterator[SweepRecord]:
    """Yield the runs in a sweep's folder that have ended."""
    files = sorted(folder.glob(f"*/{RECORD_FILE}"))
    return filter(None, (read_record(file.parent) for file in files))


def read_record(folder: Path) -> SweepRecord | None:
    """Return the record in a run folder; None if the run is not part of a sweep, or has not ended."""
    try:
        content = json.loads((folder / RECORD_FILE).read_text(encoding="utf-8"))
        return SweepRecord(folder, content["key"], content["settings"], content["error"], content.get("baseline"))
    except (OSError, ValueError, LookupError, TypeError):  # also if a machine crash has truncated it
        return None


def added_baselines(runs: Iterable[StoredRun]) -> list[StoredRun]:
    """Return the completed runs on one worker that sweeps have added for the given runs."""
    records = filter(None, (read_record(run.folder) for run in runs))
    folders = [
        record.folder.resolve().parent / BASELINE_FOLDER / record.baseline for record in records if record.baseline
    ]
    return [run for run in load_existing_runs(dict.fromkeys(folders)) if run.summary["status"] == "completed"]


def summary_row(record: SweepRecord) -> dict[str, Any]:
    """Return the row of a run: settings, status and main metrics."""
    summary = read_summary(record.folder)
    final = summary.get("final") or {}
    return {
        **unquote_labels(record.settings),
        "status": "failed" if record.error else "completed",
        "time_s": summary.get("time_s"),
        "wall_s": summary.get("wall_s"),
        "steps": summary.get("steps"),
        "nbytes": (summary.get("bytes") or {}).get("total"),
        "ended_by": summary.get("ended_by"),
        **{name: final.get(name) for name in FINAL_METRICS},
        "error": record.error,
        "folder": record.folder.name,
        "samples": summary.get("samples"),
        **{name: summary.get(name) for name in RECOVERY_COLUMNS},
        **{name: summary[name] for name in STEP_TIME_COLUMNS if name in summary and name not in record.settings},
        **{name: final.get(name) for name in summary.get("metrics", ()) if name not in record.settings},
    }
