"""Choose the workload of a run, and reject a bad run before anything is started or written."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime
from pathlib import Path

from psgdsim.base.errors import PsgdsimError, ScenarioError, explain_os_error
from psgdsim.base.output.wording import cli_or_python, real_mode_advice
from psgdsim.runs.restarts import resume_command
from psgdsim.runs.results.backup import read_summary
from psgdsim.runs.results.claim import claim_folder
from psgdsim.runs.results.recovery import is_unused
from psgdsim.runs.strategy_workload import StrategyWorkload
from psgdsim.runs.workload import Mode, Workload
from psgdsim.scenario import Scenario
from psgdsim.scenario.building.privacy import ends_at_epsilon
from psgdsim.scenario.building.schedule import limit_key
from psgdsim.scenario.cluster import placement
from psgdsim.scenario.cluster.hosts import HostsFile
from psgdsim.scenario.cluster.relay import check_multicast
from psgdsim.scenario.experiment import Experiment
from psgdsim.scenario.names import file_stem
from psgdsim.scenario.stored import resume_obstacle


def make_workload(resolved: Scenario, mode: Mode) -> Workload:
    """Return the workload of a scenario: a strategy or a script."""
    if resolved.script is None:
        return StrategyWorkload(resolved, mode)
    from psgdsim.runs.script_runs.workload import ScriptWorkload

    return ScriptWorkload(resolved, mode)


def check(
    resolved: Scenario,
    mode: Mode,
    out: str | os.PathLike[str] | None,
    hosts: str | os.PathLike[str] | HostsFile | None = None,
    *,
    is_for_slurm: bool = False,
) -> tuple[Path, HostsFile | None]:
    """Validate a new run; return the run folder and the machines. See `psgdsim.run` for the arguments."""
    make_workload(resolved, mode).check(has_hosts=hosts is not None, is_for_slurm=is_for_slurm)
    machines = read_hosts(hosts, mode, resolved)
    if mode == "real":
        check_multicast(resolved, machines)
    stamp = datetime.now().astimezone().strftime("%Y%m%d-%H%M%S-%f")[:-3]
    folder = Path("runs") / f"{file_stem(resolved.name)}-{mode}-{stamp}" if out is None else Path(out)
    require_unused(folder)
    return folder, machines


@contextmanager
def claim_run_folder(folder: Path) -> Iterator[None]:
    """Claim the folder of a new run for a block, which reads the inputs and executes the run."""
    with claim_folder(folder):
        require_unused(folder)  # another run may have completed since `check`
        yield


def hosts_for_mode(path: str | os.PathLike[str] | HostsFile, mode: str) -> HostsFile:
    """Read a hosts file, which only real mode accepts."""
    from psgdsim.real.launchers.ray_cluster import find_hosts

    if mode != "real":
        raise ScenarioError(f"hosts {path}: only real mode runs on machines: add {real_mode_advice()}")
    return path if isinstance(path, HostsFile) else find_hosts(path)


def read_hosts(path: str | os.PathLike[str] | HostsFile | None, mode: Mode, resolved: Scenario) -> HostsFile | None:
    """Return the machines of a hosts file, if given; raise if the machines cannot hold all ranks."""
    if path is None:
        return None
    machines = hosts_for_mode(path, mode)
    placement.place_ranks(resolved, machines)
    return machines


def refuse_if_ended(folder: Path, experiment: Experiment) -> None:
    """Refuse to resume a run that has met a stop rule."""
    saved = experiment.resumed
    schedule = experiment.task.schedule
    resolved = experiment.scenario
    to_continue = f"to continue, {cli_or_python('--set', 'let overrides= set')}"
    if saved is not None and schedule.last_step <= saved.step:
        if ends_at_epsilon(resolved) and limit_key(resolved, schedule) == "target":
            spent = f"{folder}: the run has spent its epsilon by step {saved.step}"
            raise ScenarioError(f"{spent}; {to_continue} a higher target.value or target=null")
        message = f"{folder}: the run has ended after step {saved.step}; {to_continue} epochs or max_steps"
        if None not in (resolved.epochs, resolved.max_steps):
            message += f"; the earlier of epochs={resolved.epochs} and max_steps={resolved.max_steps} ends it"
        raise ScenarioError(message)
    if saved is not None and schedule.is_target_met(saved.evals):
        reached, advice = f"target_accuracy={resolved.target_accuracy}", "a higher one or target_accuracy=null"
        if resolved.target is not None:
            reached, advice = f"{resolved.target.metric} {resolved.target.value:g}", "target.value or target=null"
        raise ScenarioError(f"{folder}: the run has reached {reached} by step {saved.step}; {to_continue} {advice}")
    if saved is not None and resolved.target is not None and schedule.is_stalled(saved.evals):
        raise ScenarioError(
            f"{folder}: by step {saved.step}, {resolved.target.metric} has not improved for "
            f"target.patience={resolved.target.patience} evaluations; {to_continue} a higher one or target=null"
        )


def require_unused(folder: Path) -> None:
    """Raise `PsgdsimError` unless a folder is new or empty."""
    with explain_os_error(f"cannot write to {folder}"):
        is_taken = folder.exists() and not is_unused(folder)
    if is_taken:
        other = f"choose another {cli_or_python('--out', 'out=')} or remove it"
        raise PsgdsimError(f"{folder}: not empty; a run never overwrites: {other}{_existing_run_advice(folder)}")


def _existing_run_advice(folder: Path) -> str:
    """Return advice on resuming or opening the run that is already in a folder, if any."""
    if resume_obstacle(folder):
        return ""
    if (folder / "live").exists():
        return f"; {cli_or_python('`psgdsim resume`', resume_command(folder))} completes its run if that was killed"
    status = read_summary(folder).get("status")
    if status in ("stopped", "failed"):
        return f"; its run has {status}, and {resume_command(folder)} continues it"
    return cli_or_python("", f"; psgdsim.load_run({str(folder)!r}) opens its run") if status == "completed" else ""
