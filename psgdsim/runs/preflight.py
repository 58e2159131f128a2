"""Checks that reject a run before anything is started or written."""

from __future__ import annotations

import os
from datetime import datetime
from pathlib import Path
from typing import Literal

from psgdsim.base import torch_versions
from psgdsim.base.errors import PsgdsimError, ScenarioError
from psgdsim.base.system import shell
from psgdsim.base.system.platforms import require_unix
from psgdsim.base.wording import for_caller, for_real_mode, for_simulation, setting_advice
from psgdsim.real.launchers.ray_cluster import find_hosts
from psgdsim.real.net.tls import CERTS_VARIABLE
from psgdsim.runs.emulation import limits
from psgdsim.runs.results.backup import read_summary
from psgdsim.runs.results.recovery import is_unused
from psgdsim.scenario import Scenario
from psgdsim.scenario.building.privacy import ends_at_epsilon
from psgdsim.scenario.cluster import placement
from psgdsim.scenario.cluster.hosts import Hosts
from psgdsim.scenario.experiment import Experiment, limit_key
from psgdsim.scenario.stored import has_script
from psgdsim.scripts import files, record, recording

Mode = Literal["sim", "real"]


def check(
    resolved: Scenario,
    mode: Mode,
    out: str | os.PathLike[str] | None,
    hosts: str | os.PathLike[str] | Hosts | None = None,
    *,
    is_for_slurm: bool = False,
) -> tuple[Path, Hosts | None]:
    """Validate a new run; return its folder and its machines. See `psgdsim.run` for the arguments."""
    if resolved.script is not None:
        check_script(resolved, mode, has_hosts=hosts is not None, is_for_slurm=is_for_slurm)
    if mode == "real":
        _refuse_simulation_only(resolved)
        check_collectives(resolved)
    machines = read_hosts(hosts, mode, resolved)
    return _choose_folder(resolved.name, mode, out), machines


def check_script(resolved: Scenario, mode: Mode, *, has_hosts: bool = False, is_for_slurm: bool = False) -> None:
    """Raise `ScenarioError` if a scenario's script cannot be started, or its record does not fit; run nothing."""
    script = resolved.script
    assert script is not None
    if script.record is None:
        require_unix("script", "a script.record from another machine")
    files.check(script)
    if mode == "real" and (script.record is not None or not script.values):
        key = "record" if script.values else "values"
        raise ScenarioError(f"script.{key}: real mode runs the script, with values: use {for_simulation()}")
    if mode == "real":
        _check_real_script(resolved, has_hosts=has_hosts)
    if script.record is not None:
        num = record.read(Path(script.record)).world_size
        if num != resolved.world_size:
            raise ScenarioError(f"world_size: expected {num}, as in {script.name}; got {resolved.world_size}")
    elif script.values and (mode == "sim" or not (has_hosts or is_for_slurm or "SLURM_JOB_NODELIST" in os.environ)):
        recording.check_memory(resolved.world_size)


def _check_real_script(resolved: Scenario, *, has_hosts: bool) -> None:
    """Refuse the features of real mode that need psgdsim's own messages."""
    real, hosts = resolved.real, for_caller("--hosts FILE", "hosts=")
    kernel = for_caller("--emulate kernel", setting_advice("real.emulate", "kernel"))
    refused = {
        "real.processes": (real.processes == "manual", f"psgdsim starts a script's ranks itself: use {hosts}"),
        "real.emulate": (real.emulate == "user", f"a script's messages can only be delayed on links: use {kernel}"),
        "real.port": (real.ports[0], "a script's back end chooses its own ports: leave it out, and open them all"),
        "real.restarts": (real.restarts, "a script's ranks are not started again: leave it out"),
        "real.record": (real.record, "a script cannot be replayed: leave it out; script.record times a run again"),
        "real.collectives": (real.collectives != "tcp", "a script chooses its own back end: leave it out"),
        "faults": (resolved.faults, f"real mode cannot apply them to a script: use {for_simulation()}"),
        "changes": (resolved.changes, f"real mode cannot apply them to a script: use {for_simulation()}"),
    }
    for key, (is_set, reason) in refused.items():
        if is_set:
            raise ScenarioError(f"{key}: {reason}")
    if real.emulate == "kernel":
        limits.check(resolved, has_hosts=has_hosts)


def read_hosts(path: str | os.PathLike[str] | Hosts | None, mode: Mode, resolved: Scenario) -> Hosts | None:
    """Return the machines of a hosts file, if given; raise if they cannot hold all ranks."""
    if path is None:
        return None
    if mode != "real":
        raise ScenarioError(f"hosts {path}: only real mode runs on machines: add {for_real_mode()}")
    machines = path if isinstance(path, Hosts) else find_hosts(path)
    placement.place(resolved, machines)
    return machines


def refuse_if_ended(folder: Path, experiment: Experiment) -> None:
    """Refuse to resume a run that has met a stop rule."""
    saved = experiment.resumed
    schedule = experiment.task.schedule
    resolved = experiment.scenario
    to_continue = f"to continue, {for_caller('--set', 'let overrides= set')}"
    if saved is not None and schedule.last_step <= saved.step:
        if ends_at_epsilon(resolved) and limit_key(resolved, schedule) == "target":
            spent = f"{folder}: the run has spent its epsilon by step {saved.step}"
            raise ScenarioError(f"{spent}; {to_continue} a higher target.value or target=null")
        both = f"; the earlier of epochs={resolved.epochs} and max_steps={resolved.max_steps} ends it"
        raise ScenarioError(
            f"{folder}: the run has ended after step {saved.step}; {to_continue} epochs or max_steps"
            + both * (None not in (resolved.epochs, resolved.max_steps))
        )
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


def _refuse_simulation_only(resolved: Scenario) -> None:
    needs_driver = {"changes": resolved.changes, "faults": any(spec.build().needs_driver for spec in resolved.faults)}
    for key, is_needed in needs_driver.items():
        if is_needed and resolved.real.emulate == "none":
            emulation = for_caller("--emulate user", setting_advice("real.emulate", "user"))
            raise ScenarioError(
                f"{key}: real mode cannot carry these out; got {len(getattr(resolved, key))} in scenario "
                f"{resolved.name!r}: use {emulation}, {for_simulation()}, or {setting_advice(key, '[]')}"
            )
    if resolved.script is None and not resolved.model.build().has_values:
        raise ScenarioError(
            f"model: {resolved.model.kind!r} has no values that could be trained for real: use {for_simulation()}"
        )


def check_collectives(resolved: Scenario) -> None:
    """Refuse the features of real mode that need all messages on psgdsim's own connections, beside an engine."""
    real = resolved.real
    if real.collectives == "tcp":
        return
    require_unix(f"real.collectives: {real.collectives}", "tcp")
    refused = {
        "real.emulate": (real.emulate != "none", "delayed"),
        "real.record": (real.record is not None, "replayed"),
        CERTS_VARIABLE: (os.environ.get(CERTS_VARIABLE), "encrypted"),
    }
    for key, (is_set, lack) in refused.items():
        if is_set:
            raise ScenarioError(
                f"real.collectives: expected tcp beside {key}; got {real.collectives}, whose messages cannot be {lack}"
            )
    if requirement := torch_versions.unmet_requirement():
        raise ScenarioError(f"real.collectives: {real.collectives} {requirement}")


def _choose_folder(name: str, mode: str, out: str | os.PathLike[str] | None) -> Path:
    """Return the folder for a run; raise `PsgdsimError` if it is not empty."""
    stamp = datetime.now().astimezone().strftime("%Y%m%d-%H%M%S-%f")[:-3]
    folder = Path("runs") / f"{name}-{mode}-{stamp}" if out is None else Path(out)
    try:
        is_taken = folder.exists() and not is_unused(folder)
    except OSError as error:
        raise PsgdsimError(f"cannot write to {folder}: {error.strerror}") from None
    if is_taken:
        other = f"choose another {for_caller('--out', 'out=')} or remove it"
        raise PsgdsimError(f"{folder}: not empty; a run never overwrites: {other}{_about_content(folder)}")
    return folder


def _about_content(folder: Path) -> str:
    """Return what else can be done with the run in a folder, if it has one."""
    if has_script(folder):  # it cannot be resumed
        return ""
    if (folder / "live").exists():
        return f"; {for_caller('`psgdsim resume`', for_resuming(folder))} completes its run if that was killed"
    status = read_summary(folder).get("status")
    if status in ("stopped", "failed"):
        return f"; its run has {status}, and {for_resuming(folder)} continues it"
    return for_caller("", f"; psgdsim.load_run({str(folder)!r}) opens its run") if status == "completed" else ""


def for_resuming(folder: Path) -> str:
    """Return how the caller resumes a run."""
    return for_caller(f"`psgdsim resume {shell.quote(folder)}`", f"psgdsim.resume({str(folder)!r})")
