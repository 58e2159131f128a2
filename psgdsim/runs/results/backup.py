"""Back up a run's results during a resume; only results with more progress replace the backup.

The process may be killed between any two changes. The changes are ordered so that `recover` can always tell which files
belong to which attempt.
"""

from __future__ import annotations

import shutil
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from psgdsim.base.errors import PsgdsimError
from psgdsim.base.io import file_list
from psgdsim.base.io.files import read_json_object
from psgdsim.base.system import files
from psgdsim.runs.migrate.folders import is_unmarked_backup
from psgdsim.runs.migrate.summaries import upgrade_summary
from psgdsim.runs.results import identity
from psgdsim.scenario.stored import AS_WRITTEN, scenario_data

BACKUP_FOLDER: Final = "before"
"""The earlier results, while the run is being resumed."""

LAST_COMPLETED: Final = "last_completed"
"""The results of a completed run whose extension was stopped, until an extension completes."""

FAILED_FOLDER: Final = "failed_resume"
"""The results of an attempt that did not replace the earlier ones."""

SUMMARY: Final = "summary.json"

SCENARIO: Final = "scenario.yaml"

SETTINGS_FILES: Final = (SCENARIO, AS_WRITTEN, identity.FILE)
"""An attempt's settings files; `scenario.yaml` marks an attempt, so is written last and removed first."""

RESULT_FILES: Final = (
    *(file_list.FILE, SUMMARY, "live"),
    *("steps.csv", "evals.csv", "worker_evals.csv", "links.csv", "link_series.csv", "trace.json", "network.json"),
    *("params.npz", "personal.npz", "meaning.json", *SETTINGS_FILES, "log.txt", "output", "record", "sweep.json"),
)
"""The files that one attempt writes. Other files in a run folder may belong to the user and are left alone.

The list, the summary and `live/` are moved out first and back last, so a reader never finds a run that lacks files.
"""

_BACKUP_MARKER: Final = ".psgdsim"
"""A marker file that distinguishes psgdsim's `before/` from a user's folder of that name."""

_MOVING_MARKER: Final = ".psgdsim-moving"
"""A marker file in `before/` while an attempt's files are split between `before/` and the run folder."""


def back_up_results(folder: Path) -> None:
    """Move a run's results, except checkpoints, to `before/`.

    If an earlier resume was killed, the existing backup is kept, and so are the stop rules set by that resume.

    Raises:
        PsgdsimError: the user has a folder of this name, or a file cannot be moved; nothing has changed then.
    """
    backup = folder / BACKUP_FOLDER
    if backup.exists():
        if (folder / SUMMARY).exists() or not _is_backup(backup):
            raise PsgdsimError(f"{backup}: resume keeps the earlier results under this name; rename it")
        _remove_results(folder, spared=SETTINGS_FILES)
        return
    backup.mkdir()
    (backup / _MOVING_MARKER).touch()
    try:
        _move_files(folder, backup, RESULT_FILES)
    except PermissionError as error:
        _restore(folder)
        raise PsgdsimError(f"{error.filename}: resume cannot replace it: {error.strerror}") from None
    (backup / _MOVING_MARKER).rename(backup / _BACKUP_MARKER)


def continue_output(folder: Path) -> None:
    """Start the ranks' output files with the output from before the run was resumed."""
    with suppress(FileNotFoundError):
        shutil.copytree(folder / BACKUP_FOLDER / "output", folder / "output", dirs_exist_ok=True)


def recover(folder: Path) -> None:
    """Undo or complete the moves of a process that was killed just before or just after resuming a run."""
    backup = folder / BACKUP_FOLDER
    if (backup / _MOVING_MARKER).exists():
        _restore(folder)
    elif (folder / SUMMARY).exists() and (backup / _BACKUP_MARKER).exists():
        commit_or_restore(folder)
    elif _is_backup(backup) and not ((folder / SUMMARY).exists() or (folder / SCENARIO).exists()):
        _restore(folder)
    with suppress(OSError):
        backup.rmdir()  # it is empty before it gets its marker, and after it has lost it


def _is_backup(backup: Path) -> bool:
    return (backup / _BACKUP_MARKER).exists() or is_unmarked_backup(backup)


def commit_or_restore(folder: Path) -> Path:
    """Decide whether a finished attempt replaces the earlier results; return the folder of the attempt's results."""
    backup = folder / BACKUP_FOLDER
    old, new = read_summary(backup), read_summary(folder)
    if not new and not (folder / "live").exists():  # the attempt was rejected
        _restore(folder)
    elif old and _loses_progress(old, new):
        _remove_folder(folder / FAILED_FOLDER)
        (folder / FAILED_FOLDER).mkdir(exist_ok=True)
        _move_files(folder, folder / FAILED_FOLDER, RESULT_FILES)
        _restore(folder)
        return folder / FAILED_FOLDER
    elif new.get("status") == "completed":
        # `recover` repeats this as long as `before/` exists.
        for name in (LAST_COMPLETED, FAILED_FOLDER, BACKUP_FOLDER):
            _remove_folder(folder / name)
    else:
        if old.get("status") == "completed":
            (folder / LAST_COMPLETED).mkdir(exist_ok=True)
            _move_files(backup, folder / LAST_COMPLETED, RESULT_FILES[::-1])
        _remove_folder(backup)
    return folder


def _loses_progress(old: Mapping[str, Any], new: Mapping[str, Any]) -> bool:
    """Whether replacing the old results with the new ones would lose progress."""
    if not new or (old["status"], new["status"]) == ("completed", "failed"):
        return True
    has_less = new["steps"] < old["steps"] or bool(old.get("params_sha256") and not new.get("params_sha256"))
    return new["status"] != "completed" and has_less


def read_summary(folder: Path) -> dict[str, Any]:
    """Return the summary in a folder; empty if the file is missing or damaged."""
    return upgrade_summary(read_json_object(folder / SUMMARY), folder, scenario_data)


def _restore(folder: Path) -> None:
    backup = folder / BACKUP_FOLDER
    if not (backup / _MOVING_MARKER).exists():
        _remove_results(folder)
        (backup / _MOVING_MARKER).touch()
    _move_files(backup, folder, RESULT_FILES[::-1])
    _remove_folder(backup)


def _move_files(source: Path, target: Path, names: tuple[str, ...]) -> None:
    for name in names:
        if (source / name).exists():
            files.remove(target / name)
            files.replace(source / name, target / name)


def _remove_folder(folder: Path) -> None:
    """Remove a folder of results, unless the folder also contains user files."""
    with suppress(OSError):
        _remove_results(folder)
        files.remove(folder / _BACKUP_MARKER)
        files.remove(folder / _MOVING_MARKER)
        folder.rmdir()


def _remove_results(folder: Path, spared: tuple[str, ...] = ()) -> None:
    for name in RESULT_FILES:
        if name not in spared:
            files.remove(folder / name)
