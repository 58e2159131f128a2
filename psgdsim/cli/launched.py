"""Support for commands launched by mpirun, srun or torchrun, or as a Ray job."""

from __future__ import annotations

import contextlib
import itertools
import os
from pathlib import Path

import typer

from psgdsim.base.errors import PsgdsimError, ScenarioError
from psgdsim.compat.folders import is_killed_without_status


def hosts_of_job() -> Path | None:
    """Return the `--hosts` value for the Ray cluster if this command runs as a Ray job."""
    from psgdsim.real.launchers import ray_cluster

    return Path(ray_cluster.NAME) if ray_cluster.is_job(os.environ) else None


def is_to_resume(out: Path | None) -> bool:
    """Return whether a restarted job should resume the run in its folder.

    An earlier attempt without a checkpoint is moved aside, so that the run can begin again.
    """
    from psgdsim.real.launchers.external import find_group
    from psgdsim.real.launchers.launch import RESTART_VARIABLE

    counts = ("SLURM_RESTART_COUNT", "TORCHELASTIC_RESTART_COUNT", RESTART_VARIABLE)
    if out is None or all(os.environ.get(name, "") in ("", "0") for name in counts):
        return False
    group = find_group(os.environ)
    if (group is not None and group.rank > 0) or not _is_unfinished(out):
        return False
    if _has_checkpoint(out):
        return True
    names = (Path(f"{out.resolve()}.attempt{number}") for number in itertools.count(1))
    aside = next(name for name in names if not name.exists())
    try:
        out.resolve().rename(aside)
    except OSError as error:
        raise PsgdsimError(f"{out}: cannot move the earlier attempt to {aside}: {error.strerror}") from None
    typer.echo(
        f"{out}: the earlier attempt has no checkpoint; it is now in {aside}, and the run begins again", err=True
    )
    return False


def _is_unfinished(folder: Path) -> bool:
    from psgdsim.runs.results import recovery

    try:
        return bool(recovery.reopen(folder).summary["status"] != "completed")
    except PsgdsimError:
        return is_killed_without_status(folder)


def _has_checkpoint(folder: Path) -> bool:
    from psgdsim.core import run_checkpoints
    from psgdsim.real import last_steps

    if run_checkpoints.saved_steps(folder):
        return True
    return (folder / run_checkpoints.FOLDER).is_dir() and last_steps.gather(folder, None)[0] is not None


def refuse_launched_script(file: Path, launcher: str) -> None:
    """End each of a launcher's processes if the scenario has a script; its plugins must not be imported yet."""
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
    from psgdsim.real.worker.launched import first_rank, take_part

    group = find_group(os.environ)
    if group is None:
        return []
    refuse_launched_script(file, group.launcher)
    if group.rank > 0:
        code = take_part(group)
        raise typer.Exit(code)
    if restarts:
        raise ScenarioError(f"--restarts: {group.launcher} has started the ranks, and has to start them again")
    from psgdsim import scenario

    settings = group.settings(scenario.load(file, changes).num_ranks)
    stack.enter_context(first_rank(group))
    return settings
