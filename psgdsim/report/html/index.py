"""Find the runs and sweeps in a folder, and their progress."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from typing import Final, NamedTuple

from psgdsim.base.errors import PsgdsimError, format_count
from psgdsim.base.grouping import group_pairs
from psgdsim.base.io import file_list
from psgdsim.report.compare.differences import differing_settings
from psgdsim.report.compare.groups import SeedGroup
from psgdsim.runs.results import load_run
from psgdsim.runs.results.claim import is_claimed
from psgdsim.runs.results.time_left import completed_fraction, is_paused
from psgdsim.runs.sweeps import load_sweep
from psgdsim.runs.sweeps.table import TABLE_FILE, num_planned

MAX_DEPTH: Final = 4
"""How many levels of folders are searched."""

_SUMMARY_FILES: Final = ("summary.json", "live/status.json")
_READ_ERRORS: Final = (PsgdsimError, OSError, ValueError, LookupError, TypeError, StopIteration)
"""The errors of reading a folder that is damaged, or changes meanwhile."""


class FolderProgress(NamedTuple):
    """The progress of a run or a sweep.

    Args:
        status: as in `summary.json`, or `unreadable` if the files are damaged.
        what: a short description.
        detail: the number of runs, the stage or the error.
        part: how much is done, 0 to 1, or None if unknown.
        left: estimated seconds until the end, or None if unknown.
        accuracy: the latest test accuracy; for a sweep, the best accuracy.
        changed: time of the last change [s since 1970].
        scenario: the name of a run's scenario; empty for a sweep.
        seconds: a run's training time so far [s], or None.
        nbytes: the amount that a run's ranks have sent so far [byte], or None.
    """

    status: str
    what: str = ""
    detail: str = ""
    part: float | None = None
    left: float | None = None
    accuracy: float | None = None
    changed: float = 0.0
    scenario: str = ""
    seconds: float | None = None
    nbytes: int | None = None


def find_folders(folder: Path) -> dict[str, Path]:
    """Return the runs and sweeps in a folder, keyed by relative path; links are not followed."""
    if is_sweep(folder) or _is_run(folder):
        return {folder.resolve().name or "run": folder}
    return dict(_walk_folders(folder, "", MAX_DEPTH))


def sweep_run_folders(sweep: Path) -> dict[str, Path]:
    """Return the run folders of a sweep, keyed by name."""
    return dict(_walk_folders(sweep, "", 1))


def _walk_folders(folder: Path, prefix: str, depth: int) -> Iterator[tuple[str, Path]]:
    with suppress(OSError), os.scandir(folder) as entries:
        for entry in sorted(entries, key=lambda entry: entry.name):
            path, name = Path(entry.path), prefix + entry.name
            if entry.name.startswith(".") or not entry.is_dir(follow_symlinks=False):
                continue
            if is_sweep(path) or _is_run(path):
                yield name, path
            elif depth > 1:
                yield from _walk_folders(path, f"{name}/", depth - 1)


def is_sweep(folder: Path) -> bool:
    """Whether a folder holds a sweep."""
    return _has_file(folder, TABLE_FILE)


def _is_run(folder: Path) -> bool:
    return any(_has_file(folder, name) for name in _SUMMARY_FILES)


def _has_file(folder: Path, name: str) -> bool:
    """Whether a folder has a file, or has lost it and is to be shown as damaged."""
    with suppress(PermissionError):  # such as a colleague's `runs/data`
        if (folder / name).is_file():
            return True
    return name in file_list.read_list(folder)


def read_progress(folder: Path) -> FolderProgress:
    """Return the progress of a run or a sweep."""
    try:
        if is_sweep(folder):
            return _sweep_progress(folder)
        summary_file = file_list.checked(folder / _SUMMARY_FILES[0])
        file = summary_file if summary_file.is_file() else folder / _SUMMARY_FILES[1]
        changed = file.stat().st_mtime
        read = _finished_run_progress if file.name == _SUMMARY_FILES[0] else _run_progress
        return read(folder, changed)
    except _READ_ERRORS as error:
        return FolderProgress("unreadable", detail=str(error))


@lru_cache(maxsize=10_000)
def _finished_run_progress(folder: Path, changed: float) -> FolderProgress:
    """Return the state of a run that does not change any more."""
    return _run_progress(folder, changed)


def _run_progress(folder: Path, changed: float) -> FolderProgress:
    summary = load_run(folder).summary
    status, part = summary["status"], completed_fraction(summary)
    mode, stage = "simulated" if summary["mode"] == "sim" else "over TCP", summary.get("stage", "")
    return FolderProgress(
        status,
        what=f"{format_count(summary['world_size'], 'worker')}, {mode}",
        detail=str(summary.get("error", {}).get("message") or (stage if not part or is_paused(summary) else "")),
        part=part,
        left=summary.get("left_s") if status == "running" else None,
        accuracy=summary["final"]["test_accuracy"],
        changed=changed,
        scenario=str(summary["scenario"]),
        seconds=summary["time_s"],
        nbytes=summary["bytes"]["total"],
    )


def run_labels(folders: Mapping[str, Path], states: Mapping[str, FolderProgress]) -> dict[str, str]:
    """Return a label for each run: the scenario name and the distinguishing settings."""
    by_scenario = group_pairs((progress.scenario, name) for name, progress in states.items() if progress.scenario)
    labels: dict[str, str] = {}
    for scenario, names in by_scenario.items():
        shared = [scenario] if len(by_scenario) > 1 else []
        for name, label in zip(names, _folder_labels([folders[name] for name in names]), strict=True):
            labels[name] = ", ".join(filter(None, [*shared, label]))
    return labels


def _folder_labels(folders: Sequence[Path]) -> Sequence[str]:
    with suppress(*_READ_ERRORS):
        versions = tuple((folder / "scenario.yaml").stat().st_mtime_ns for folder in folders)
        return _cached_labels(tuple(folders), versions)
    return [""] * len(folders)


@lru_cache(maxsize=64)
def _cached_labels(folders: tuple[Path, ...], _versions: tuple[int, ...]) -> Sequence[str]:
    """Return the runs' labels, cached: a list refreshes every few seconds and may have thousands of runs."""
    per_run = differing_settings([load_run(folder) for folder in folders])
    return [SeedGroup(values, ()).name if values else "" for values in per_run]


def _sweep_progress(folder: Path) -> FolderProgress:
    table = load_sweep(folder).table
    num_ended, num_failed = len(table["status"]), int((table["status"] == "failed").sum())
    num = max(num_ended, num_planned(folder))
    running = [run for run in map(read_progress, sweep_run_folders(folder).values()) if run.status == "running"]
    done, seconds = num_ended + sum(run.part or 0 for run in running), table["wall_s"][table["wall_s"] > 0]
    left = None
    if num_ended == num:
        status, detail = ("failed", f"{num_failed} of {num} runs") if num_failed else ("completed", "")
    elif is_claimed(folder):
        status, detail = "running", f"{num_ended} of {num} runs" + (f" ({num_failed} failed)" if num_failed else "")
        left = float(seconds.mean()) * (num - done) / max(1, len(running)) if len(seconds) else None
    else:
        status, detail = "killed", f"{num_ended} of {num} runs; the same command continues it"
    accuracies = table["test_accuracy"][table["test_accuracy"] >= 0]
    return FolderProgress(
        status,
        what=f"sweep of {num} runs",
        detail=detail,
        part=done / num if num else None,
        left=left,
        accuracy=float(accuracies.max()) if len(accuracies) else None,
        changed=(folder / TABLE_FILE).stat().st_mtime,
    )
