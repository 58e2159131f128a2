"""Repeat a call of `run`: answer it with the finished simulation in its folder, or make room for a new attempt."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, Final

from psgdsim._version import LAST_CORRECTION
from psgdsim.base.errors import PsgdsimError, explain_os_error, format_list
from psgdsim.base.output.log import logger
from psgdsim.base.user_code.outside_inputs import OpenedFiles, file_digests
from psgdsim.base.user_code.repeatable import keeping_loads
from psgdsim.core import run_checkpoints
from psgdsim.data import in_memory
from psgdsim.runs import fork_guard
from psgdsim.runs.probe import CodeProbe, has_user_code, probed_scenario, run_probe, store_probe, user_constants
from psgdsim.runs.results import StoredRun, backup, load_run
from psgdsim.runs.results.claim import is_claimed
from psgdsim.runs.results.identity import LOCAL_PART_PREFIX, OBJECT_PREFIX, RunIdentity, compute_identity, read_identity
from psgdsim.runs.results.provenance import is_outdated, psgdsim_versions
from psgdsim.runs.results.recovery import load_partial_run
from psgdsim.runs.results.remarks import read_remarks
from psgdsim.runs.sweeps.plan import reserve_name
from psgdsim.runs.sweeps.reuse import matches_local_device
from psgdsim.scenario import Scenario
from psgdsim.scenario.file_digests import has_changed
from psgdsim.scenario.non_defaults import non_default_settings
from psgdsim.scenario.stored import resume_obstacle

_KEYS_OF_SAVED_DATA: Final = ("path", "test_path", "header", "as_text", "as_passed")


def finished_run(resolved: Scenario, folder: Path) -> StoredRun | None:
    """Return the completed simulation of a scenario in a folder; None if there is none, or it is outdated.

    Raises:
        PsgdsimError: the folder's simulation has another scenario, other inputs or another kind of device.
    """
    stored = read_identity(folder)
    if stored is None or stored.mode != "sim" or not (folder / backup.SUMMARY).exists():
        return None
    run = load_run(folder)
    if run.summary["status"] != "completed" or outdated_run(resolved, folder):
        return None
    wanted = compute_identity(resolved, "sim")
    probe = CodeProbe.from_document(stored.probe)
    if differences := _differing_keys(run, stored, wanted) or _probe_differences(probe, resolved):
        raise PsgdsimError(
            f"{folder}: its run differs in {format_list(differences, 5)}; a run never overwrites: choose another out=, "
            "leave that out for a new folder, or remove this one"
        )
    if is_outdated(run):  # another command has claimed it
        return None
    check = "" if probe is None or probe.error else ", as are the first updates and a small evaluation"
    if has_user_code(resolved) and not check:
        check = "; only the hash of your code could be compared"
    logger.info(f"{folder}: reusing its finished simulation, whose scenario and inputs are the same{check}")
    for warning in read_remarks(run.summary):
        logger.info(warning)
    return run


def outdated_run(resolved: Scenario, folder: Path) -> StoredRun | None:
    """Return the completed simulation of a scenario in a folder, if a later release may have corrected it."""
    if not (folder / backup.SUMMARY).exists() or is_claimed(folder):
        return None
    try:
        run = load_run(folder)
    except PsgdsimError:  # the files may be the user's
        return None
    if not is_outdated(run) or (run.summary["mode"], run.summary["status"]) != ("sim", "completed"):
        return None
    return run if _has_scenario_and_files(run, compute_identity(resolved, "sim")) else None


def _has_scenario_and_files(run: StoredRun, wanted: RunIdentity) -> bool:
    """Whether a run is the wanted one, apart from objects and local parts, which another release hashes differently."""
    if (stored := read_identity(run.folder)) is not None:
        own = OBJECT_PREFIX, LOCAL_PART_PREFIX, in_memory.FOLDER.as_posix()
        files = (name for name in wanted.inputs if not name.startswith(own))
        if any(has_changed(stored.inputs, name, wanted.inputs[name]) for name in files):
            return False
        if _without_saved_data(stored.settings) == _without_saved_data(wanted.settings):
            return True
    try:
        return non_default_settings(run.scenario) == wanted.settings  # the defaults may have changed
    except PsgdsimError:
        return False


def _without_saved_data(settings: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return settings without the keys that read the argument `data=`, which each release saves in its own way."""
    data = settings.get("data") or {}
    if Path(data.get("path") or "").parent != in_memory.FOLDER:
        return settings
    return {**settings, "data": {key: value for key, value in data.items() if key not in _KEYS_OF_SAVED_DATA}}


def move_outdated_aside(run: StoredRun) -> None:
    """Rename the folder of an outdated run, so that its recomputation can take the name."""
    reason = f"it is of psgdsim {psgdsim_versions(run)[0]}, and results were corrected up to {LAST_CORRECTION}"
    target = _move_aside(run, "outdated")
    logger.info(f"{run.folder}: recomputing its run, because {reason}; the old one is in {target}")


def _move_aside(run: StoredRun, adjective: str) -> Path:
    folder = run.folder.absolute()
    taken = {path.name.lower() for path in folder.parent.iterdir()}
    name = reserve_name(f"{folder.name}-{adjective}", taken)
    target = (run.folder if run.folder.name else folder).with_name(name)  # `out` may be "."
    with explain_os_error(f"{run.folder}: cannot move its {adjective} run to {target}"):
        run.folder.rename(target)
    return target


def unfinished_run(folder: Path) -> StoredRun | None:
    """Return the run in a folder if it was stopped, was killed or has failed."""
    if resume_obstacle(folder) or is_claimed(folder):
        return None
    try:
        run = load_partial_run(folder)
    except PsgdsimError:
        return None
    has_results = (folder / backup.BACKUP_FOLDER).exists()  # of a completed run that was being extended
    return run if run.summary["status"] in ("stopped", "killed", "failed") and not has_results else None


def move_attempt_aside(out: Path) -> None:
    """Rename the folder of an unfinished run, if there is one, so that another attempt can take its name."""
    if (run := unfinished_run(out)) is None:
        return
    target = _move_aside(run, "unfinished")
    has_progress = bool(run_checkpoints.saved_steps(target))
    advice = f"; psgdsim.resume({str(target)!r}) would continue it from its checkpoint" if has_progress else ""
    logger.info(f"{run.folder}: starting again; its {run.summary['status']} run is now in {target}{advice}")


def run_with_probe(resolved: Scenario, simulate: Callable[[], StoredRun]) -> StoredRun:
    """Make a run; if it has the user's code and completes, give it the probe that `finished_run` repeats."""
    if not has_user_code(resolved):
        return simulate()
    files = OpenedFiles()
    started = time.time()
    loaded: list[Any] = []
    with files.recording(), keeping_loads(loaded):
        run = simulate()
    if run.error is None:
        run_files = file_digests(files.paths, unchanged_since=started)
        store_probe(run.folder, run_probe(probed_scenario(resolved), resolved, loaded), run_files)
    return run


def _probe_differences(stored: CodeProbe | None, resolved: Scenario) -> list[str]:
    if stored is None:
        return []
    if fork_guard.is_needed():  # this process cannot compute
        now = stored._replace(constants=user_constants(resolved))
    else:
        now = run_probe(stored.scenario, resolved)
    difference = stored.difference(now) or stored.changed_file(file_digests(stored.run_files))
    return [] if difference is None else [f"what your code computes ({difference})"]


def _differing_keys(run: StoredRun, stored: RunIdentity, wanted: RunIdentity) -> list[str]:
    """Return the keys of the scenario and the names of the inputs that differ."""
    if stored.key == wanted.key:
        return [] if matches_local_device(run.folder, stored) else ["its device"]
    names = []
    for old, new in ((stored.settings, wanted.settings), (stored.inputs, wanted.inputs)):
        names += [key for key in {**old, **new} if old.get(key) != new.get(key)]
    return names or ["the order of its keys"]
