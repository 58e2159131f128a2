"""Support for commands launched by mpirun, srun or torchrun, or as a Ray job."""

from __future__ import annotations

import contextlib
import itertools
import os
from collections.abc import Sequence
from pathlib import Path

import typer

from psgdsim.base.errors import PsgdsimError, ScenarioError, explain_os_error
from psgdsim.cli import output
from psgdsim.runs.migrate.folders import is_killed_without_status


def ray_job_hosts() -> Path | None:
    """Return the `--hosts` value for the Ray cluster if this command runs as a Ray job."""
    from psgdsim.real.launchers import ray_cluster

    return Path(ray_cluster.NAME) if ray_cluster.is_job(os.environ) else None


def should_resume(out: Path | None, file: Path | None = None, changes: Sequence[str] = ()) -> bool:
    """Return whether a restarted job should resume the run in `out`.

    An earlier attempt without a checkpoint is moved aside, so that the run can begin again.

    Args:
        out: the run folder.
        file: the command's scenario.
        changes: the command's overrides.
    """
    if out is None or not (_is_requeued() or "TORCHELASTIC_RUN_ID" in os.environ):
        return False
    from psgdsim.real.launchers.external import find_group

    group = find_group(os.environ)
    if group is not None and group.rank > 0:
        return False
    if not (_is_requeued() or _is_written_by_this_job(out, file, changes)) or not _is_unfinished(out):
        return False
    if _has_checkpoint(out):
        return True
    names = (Path(f"{out.resolve()}.attempt{number}") for number in itertools.count(1))
    aside = next(name for name in names if not name.exists())
    with explain_os_error(f"{out}: cannot move the earlier attempt to {aside}"):
        out.resolve().rename(aside)
    output.print_message(
        f"{out}: the earlier attempt has no checkpoint; it is now in {aside}, and the run begins again"
    )
    return False


def _is_env_set(name: str) -> bool:
    return os.environ.get(name, "") not in ("", "0")


def _is_requeued() -> bool:
    """Return whether a scheduler reports an earlier start of this job, whichever job wrote the folder."""
    from psgdsim.real.launchers.launch import RESTART_VARIABLE

    has_only_count = _is_env_set("TORCHELASTIC_RESTART_COUNT") and "TORCHELASTIC_RUN_ID" not in os.environ
    return has_only_count or _is_env_set("SLURM_RESTART_COUNT") or _is_env_set(RESTART_VARIABLE)


def _is_written_by_this_job(folder: Path, file: Path | None, changes: Sequence[str]) -> bool:
    """Return whether this task's torchrun job has written a folder."""
    from psgdsim import scenario
    from psgdsim.real.launchers import torchrun
    from psgdsim.runs.results import backup
    from psgdsim.runs.results.identity import read_identity
    from psgdsim.scenario.non_defaults import non_default_settings

    identity = read_identity(folder) or read_identity(folder / backup.BACKUP_FOLDER)
    if identity is None:
        return False
    job = torchrun.job_from_env(os.environ)
    if torchrun.is_same_agent(identity.job, job):
        return True
    if not torchrun.may_be_same_job(identity.job, job, has_restarted=_is_env_set("TORCHELASTIC_RESTART_COUNT")):
        return False
    if file is None:
        return True
    ignored = {"real": None}  # the port changes with each rendezvous
    return {**identity.settings, **ignored} == {**non_default_settings(scenario.load(file, changes)), **ignored}


def _is_unfinished(folder: Path) -> bool:
    from psgdsim.runs.results import recovery

    try:
        return bool(recovery.reopen_run(folder).summary["status"] != "completed")
    except PsgdsimError:
        return is_killed_without_status(folder)


def _has_checkpoint(folder: Path) -> bool:
    from psgdsim.core import run_checkpoints
    from psgdsim.real import last_steps

    if run_checkpoints.saved_steps(folder):
        return True
    return (folder / run_checkpoints.FOLDER).is_dir() and last_steps.merge_into_checkpoint(folder, None)[0] is not None


def refuse_launched_script(file: Path, launcher: str) -> None:
    """End each launched process if the scenario has a script; plugins must not be imported yet."""
    from psgdsim.scenario.yaml.reader import parse

    data = None
    with contextlib.suppress(OSError, ValueError, ScenarioError):  # only the first process needs the file
        data = parse(file.read_text(encoding="utf-8"), str(file)).data
    if isinstance(data, dict) and data.get("script") is not None:
        raise ScenarioError(
            f"script: psgdsim starts a script's ranks itself: run it once, without {launcher}; for several machines, "
            "use --hosts FILE, `psgdsim submit`, or a shell of salloc"
        )


def join_group(file: Path, changes: list[str], restarts: int, stack: contextlib.ExitStack) -> list[str]:
    """Join the process group of a launcher, if any. Only the first process returns; the others run as workers.

    Returns:
        The overrides that configure real mode for this group.
    """
    from psgdsim.real.launchers.external import find_group
    from psgdsim.real.worker.launched import run_task_rank, running_first_rank

    group = find_group(os.environ)
    if group is None:
        return []
    refuse_launched_script(file, group.launcher)
    if group.rank > 0:
        raise typer.Exit(run_task_rank(group))
    if restarts:
        raise ScenarioError(f"--restarts: {group.launcher} has started the ranks, and has to start them again")
    from psgdsim import scenario

    settings = group.settings(scenario.load(file, changes).num_ranks)
    stack.enter_context(running_first_rank(group))
    return settings
