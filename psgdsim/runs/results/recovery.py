"""Open the folder of a run whose process may have been killed at any moment."""

from __future__ import annotations

import shutil
import socket
from pathlib import Path

from psgdsim.base.errors import PsgdsimError
from psgdsim.base.io.atomic import leftover_temp_files
from psgdsim.base.io.file_list import DamagedFile
from psgdsim.base.output.log import logger
from psgdsim.core import run_checkpoints
from psgdsim.runs.results import backup, liveness
from psgdsim.runs.results.claim import LOCK_FILE
from psgdsim.runs.results.identity import read_identity
from psgdsim.runs.results.read import StoredRun, load_run
from psgdsim.scenario.stored import scenario_data


def reopen_run(folder: Path) -> StoredRun:
    """Open an inactive run, after completing any clean-up that the run's process left undone.

    Raises:
        PsgdsimError: the folder contains no run, or the run is still running.
    """
    _require_not_running(folder)
    backup.recover(folder)
    run = load_partial_run(folder)
    if run.summary["status"] == "running":  # the writer's clock is ahead
        run.summary["status"] = "killed"
    if run.summary["status"] == "completed" and (folder / "live").exists():
        if (checkpoint := scenario_data(folder).get("checkpoint")) is not None:
            suspects = run_checkpoints.saved_steps(folder)
            run_checkpoints.prune_intact(folder, run.summary["steps"], checkpoint["keep"], suspects)
        remove_drafts(folder)
        shutil.rmtree(folder / "live")
    return run


def load_partial_run(folder: Path) -> StoredRun:
    """Open a run like `load_run`, even if the folder has settings but no status, or has lost its summary."""
    try:
        return load_run(folder)
    except PsgdsimError as error:
        if isinstance(error, DamagedFile) and error.args[0] != folder / backup.SUMMARY:
            raise
        identity = read_identity(folder)
        if identity is None or (folder / backup.SUMMARY).exists() or not (folder / backup.SCENARIO).exists():
            raise
    return StoredRun(folder, {"status": "killed", "mode": identity.mode, "steps": 0, "time_s": 0.0})


def _require_not_running(folder: Path) -> None:
    """Wait for the heartbeat of a run that appears active, and raise if one arrives."""
    status = folder / "live" / "status.json"
    summary = load_run(folder).summary if liveness.is_alive(status) else {}
    if summary.get("status") not in ("running", "completed"):  # a completed run still removes files
        return
    machine = summary.get("machine")
    if machine not in (None, socket.gethostname()):
        logger.info(f"{folder}: waiting up to {liveness.HEARTBEAT_TIMEOUT:g} s for a heartbeat from {machine}")
    if not liveness.confirm_dead(status):
        raise PsgdsimError(f"{folder}: the run is still running")


def holds_run(folder: Path) -> bool:
    """Whether a run has begun in a folder; the user may have a `scenario.yaml` or a `summary.json` too."""
    return read_identity(folder) is not None or all((folder / name).exists() for name in (backup.SCENARIO, "steps.csv"))


def is_unused(folder: Path) -> bool:
    """Whether a folder is empty, apart from a claim and the files of a run killed before writing `scenario.yaml`."""
    names = {path.name for path in set(folder.iterdir()).difference(_draft_files(folder))} - {LOCK_FILE}
    is_ours = names.issubset(backup.SETTINGS_FILES) and read_identity(folder) is not None
    return not names or (is_ours and backup.SCENARIO not in names)


def remove_drafts(folder: Path) -> None:
    """Remove the partly written files that a killed run has left."""
    for path in _draft_files(folder):
        path.unlink(missing_ok=True)


def _draft_files(folder: Path) -> list[Path]:
    results = [path for path, name in leftover_temp_files(folder).items() if name in backup.RESULT_FILES]
    return [*results, *leftover_temp_files(folder / run_checkpoints.FOLDER)]
