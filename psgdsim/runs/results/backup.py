"""Back up a run's results while it resumes; they are replaced only by results with more progress."""

from __future__ import annotations

import json
import shutil
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from psgdsim.base.errors import PsgdsimError
from psgdsim.runs.results import identity

BEFORE: Final = "before"
"""The earlier results, while the run is being resumed."""

LAST_COMPLETED: Final = "last_completed"
"""The results of a completed run whose extension was stopped, until one completes."""

FAILED: Final = "failed_resume"
"""The results of an attempt that did not replace the earlier ones."""

SUMMARY: Final = "summary.json"

RESULTS: Final = (
    *(SUMMARY, "steps.csv", "evals.csv", "links.csv", "link_series.csv", "trace.json", "params.npz"),
    "worker_evals.csv",
    *("scenario.yaml", identity.AS_WRITTEN, identity.FILE, "log.txt", "live", "output", "record", "sweep.json"),
)
"""The files that one attempt writes. Other files in a run folder may belong to the user and are left alone.

The summary is moved out first and moved back last, so a folder with a summary has complete results.
"""

_MARK: Final = ".psgdsim"
"""A marker file that distinguishes psgdsim's `before/` from a user's folder of that name."""


def set_aside(folder: Path) -> None:
    """Move the results of a run, but not its checkpoints, to `before/`.

    If an earlier resume was killed, the existing backup is kept.

    Raises:
        PsgdsimError: the user has a folder of this name.
    """
    kept = folder / BEFORE
    if kept.exists():
        if (folder / SUMMARY).exists() or not ((kept / _MARK).exists() or (kept / "scenario.yaml").exists()):
            raise PsgdsimError(f"{kept}: resume keeps the earlier results under this name; rename it")
        _clear(folder)
        return
    kept.mkdir()
    (kept / _MARK).touch()
    _move(folder, kept, RESULTS)


def recover(folder: Path) -> None:
    """Clean up after a process that was killed just before or just after it resumed a run."""
    kept = folder / BEFORE
    if (folder / SUMMARY).exists():
        if (kept / _MARK).exists():
            settle(folder)
    elif kept.exists() and not (folder / "live").exists():
        _restore(folder)


def settle(folder: Path) -> Path:
    """Decide whether a finished attempt replaces the earlier results; return the folder of the attempt's results."""
    kept = folder / BEFORE
    old, new = _summary(kept), _summary(folder)
    if not new and not (folder / "live").exists():  # the attempt was rejected
        _restore(folder)
    elif old and _is_setback(old, new):
        _remove(folder / FAILED)
        (folder / FAILED).mkdir(exist_ok=True)
        _move(folder, folder / FAILED, RESULTS)
        _restore(folder)
        return folder / FAILED
    elif new.get("status") == "completed":
        for name in (BEFORE, LAST_COMPLETED, FAILED):
            _remove(folder / name)
    else:
        if old.get("status") == "completed":
            (folder / LAST_COMPLETED).mkdir(exist_ok=True)
            _move(kept, folder / LAST_COMPLETED, RESULTS)
        _remove(kept)
    return folder


def _is_setback(old: Mapping[str, Any], new: Mapping[str, Any]) -> bool:
    """Whether replacing the old results with the new ones would lose progress."""
    if not new or (old["status"], new["status"]) == ("completed", "failed"):
        return True
    has_less = new["steps"] < old["steps"] or bool(old.get("params_sha256") and not new.get("params_sha256"))
    return new["status"] != "completed" and has_less


def _summary(folder: Path) -> dict[str, Any]:
    try:
        return dict(json.loads((folder / SUMMARY).read_bytes()))
    except (OSError, ValueError):
        return {}


def _restore(folder: Path) -> None:
    _move(folder / BEFORE, folder, RESULTS[::-1])
    _remove(folder / BEFORE)


def _move(source: Path, target: Path, names: tuple[str, ...]) -> None:
    for name in names:
        if (source / name).exists():
            _delete(target / name)
            (source / name).rename(target / name)


def _remove(folder: Path) -> None:
    """Remove a folder of results, unless the user has files in it, too."""
    with suppress(OSError):
        _clear(folder)
        _delete(folder / _MARK)
        folder.rmdir()


def _clear(folder: Path) -> None:
    for name in RESULTS:
        _delete(folder / name)


def _delete(path: Path) -> None:
    if path.is_dir() and not path.is_symlink():
        shutil.rmtree(path)
    else:
        path.unlink(missing_ok=True)
