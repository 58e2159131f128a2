"""The life cycle of every run: `prepare` reads the inputs, and `execute` writes the run folder."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any, NamedTuple

from psgdsim.base.errors import CheckpointError, ScenarioError
from psgdsim.base.io.atomic import recording_writes
from psgdsim.base.output.diagnostics import Diagnostic, with_code
from psgdsim.base.output.log import log_progress, logger, messages_to
from psgdsim.base.system import signals
from psgdsim.core import run_checkpoints
from psgdsim.core.trace import Outcome, ProgressCallback, StatusWatcher
from psgdsim.runs.folder import (
    RunStart,
    create_run_folder,
    discard_run_folder,
    list_results,
    record_device,
    write_results,
)
from psgdsim.runs.migrate.summaries import without_partial_counts
from psgdsim.runs.preflight import make_workload, refuse_if_ended
from psgdsim.runs.results import StoredRun
from psgdsim.runs.results.identity import RunIdentity, compute_identity
from psgdsim.runs.results.private import backdate_files
from psgdsim.runs.results.timeline import can_defer
from psgdsim.runs.workload import ActiveRun, Mode, Workload
from psgdsim.scenario import Scenario
from psgdsim.scenario.building.privacy import noise_depends_on_rounds
from psgdsim.scenario.building.schedule_lengths import schedules_of_run_length
from psgdsim.scenario.cluster import placement
from psgdsim.scenario.cluster.hosts import HostsFile
from psgdsim.scenario.experiment import Experiment
from psgdsim.scenario.non_defaults import non_default_settings
from psgdsim.scenario.site_keys import with_implied_sites
from psgdsim.scenario.warnings.rules import warnings_after, warnings_before


class PreparedRun(NamedTuple):
    """A run that has read all inputs and has not written any file yet.

    Attributes:
        workload: the strategy or the script, in the run's mode.
        experiment: the experiment, which starts from the beginning.
        identity: the run's identity.
        machines: the machines of a hosts file, if any.
        stage: called with the name of each stage.
        started: the value of `time.perf_counter` when the preparation began [s].
    """

    workload: Workload
    experiment: Experiment
    identity: RunIdentity
    machines: HostsFile | None
    stage: Callable[[str], None] | None
    started: float


@contextmanager
def prepare(
    resolved: Scenario,
    mode: Mode,
    start: RunStart,
    machines: HostsFile | None = None,
    stage: Callable[[str], None] | None = None,
) -> Iterator[PreparedRun]:
    """Read a scenario's inputs and build the experiment; call `execute` within the block."""
    is_spread = mode == "real" and (machines is not None or resolved.real.processes == "manual")
    workload = make_workload(with_implied_sites(resolved) if is_spread else resolved, mode)
    if stage is not None:
        stage(workload.loading_stage)
    started = time.perf_counter()
    with signals.end_on_second_signal(), workload.set_up_process(machines):
        # The inputs are hashed first, so that later edits do not count as read.
        identity = start.identity or compute_identity(resolved, mode, workload.scenario)
        identity = replace(identity, probe=identity.probe or start.probe)
        experiment = workload.build(start)
        identity = replace(identity, derived={**identity.derived, **_derived_settings(resolved, experiment.scenario)})
        if start.may_defer_timeline and mode == "sim" and can_defer(experiment, resolved, identity):
            experiment = replace(experiment, defers_timeline=True)
        yield PreparedRun(workload, experiment, identity, machines, stage, started)


def execute(
    prepared: PreparedRun,
    folder: Path,
    start: RunStart,
    progress: ProgressCallback | None = None,
    *,
    is_named: bool = True,
) -> StoredRun:
    """Fill a claimed folder: train from `start`, and write the results; `log.txt` gets all messages meanwhile.

    The folder's path is announced unless the user chose the path. A signal ends the training, but not the saving.
    """
    workload = prepared.workload
    with signals.defer_interrupts(), recording_writes() as written, _open_run(prepared, folder, start, progress) as run:
        if not is_named:
            log_progress(f"run folder: {folder}")
        with messages_to(run.live.add_line, logging.DEBUG), workload.device_context(run.experiment):
            early_warnings = _warn_before_training(workload, run)
            outcome = workload.train(run)
            _warn_after_training(run.experiment, outcome)
            outcome.warnings[:0] = early_warnings
            summary = _build_summary(prepared, run, outcome)
            run.live.enter_stage("saving")
        write_results(run.live, run.experiment, summary, outcome)
        list_results(folder, written)
        if outcome.error is None and (checkpoint := run.experiment.scenario.checkpoint) is not None:
            run_checkpoints.prune_intact(folder, summary["steps"], checkpoint.keep, run.live.protected_steps)
    if run.experiment.is_protected:
        backdate_files(folder)
    return StoredRun(folder, summary, outcome.error)


@contextmanager
def _open_run(
    prepared: PreparedRun, folder: Path, start: RunStart, progress: ProgressCallback | None
) -> Iterator[ActiveRun]:
    """Write a run's first files for a `with` block; remove them if the block rejects the scenario."""
    experiment = replace(prepared.experiment, resumed=start.state)
    if prepared.workload.mode == "sim" and start.state is not None:  # real ranks get their states piece by piece
        from psgdsim.sim.recovery.resuming import continued_from

        state = start.state._replace(ranks=run_checkpoints.load_arrays(start.state.ranks))
        start, experiment = start._replace(state=state), continued_from(experiment, state)
    with prepared.workload.device_context(experiment):
        live = create_run_folder(folder, experiment, prepared.identity, start, prepared.stage)
    if isinstance(progress, StatusWatcher):
        live.on_status = progress.note
    try:
        yield ActiveRun(experiment, start, prepared.machines, live, progress)
    except ScenarioError:  # nothing was started
        discard_run_folder(live, is_resumed=start.agreement is not None)
        raise
    except BaseException:
        live.end()
        raise
    live.end()


def _warn_before_training(workload: Workload, run: ActiveRun) -> list[Diagnostic]:
    """Show the description of a run and the warnings that are known before training; return the warnings."""
    experiment = run.experiment
    warnings = [*run.start.warnings, *workload.mode_warnings(), *warnings_before(experiment)]
    if run.machines is not None:
        warnings += with_code("placement", placement.placement_warnings(experiment.scenario, run.machines))
    for line in (*workload.describe(experiment), *warnings):
        logger.info(line)
    return warnings


def _warn_after_training(experiment: Experiment, outcome: Outcome) -> None:
    if experiment.task.schedule.last_step:
        outcome.warnings += warnings_after(experiment, outcome)
    for line in outcome.warnings:
        logger.info(line)


def _build_summary(prepared: PreparedRun, run: ActiveRun, outcome: Outcome) -> dict[str, Any]:
    """Record the device, and return the workload's summary with the entries that depend on the starting point."""
    start = run.start
    record_device(prepared.identity, outcome, run.live)
    if start.move_warning:
        outcome.warnings.append(start.move_warning)
    wall = start.totals.wall + time.perf_counter() - prepared.started
    summary = prepared.workload.finalize(run, outcome, wall)
    summary |= _reuse_entries(start, outcome)
    if start.move_warning:
        summary["bytes"].pop("link_total", None)
    return without_partial_counts(summary, prepared.identity.version)


def extend_shorter_run(resolved: Scenario, folder: Path, start: RunStart) -> StoredRun | None:
    """Simulate a scenario from the last checkpoint of a shorter run; return None if that fails."""
    source = start.reused_run.source
    assert source is not None
    if noise_depends_on_rounds(resolved) or schedules_of_run_length(resolved):
        return None
    try:
        state = run_checkpoints.load(source, max(run_checkpoints.saved_steps(source), default=0))
        start = start._replace(state=state)
        with prepare(resolved, "sim", start) as prepared:
            refuse_if_ended(folder, replace(prepared.experiment, resumed=state))
            return execute(prepared, folder, start)
    except (CheckpointError, ScenarioError):
        return None


def _reuse_entries(start: RunStart, outcome: Outcome) -> dict[str, str]:
    """Return the summary entry that names the reused run, if any."""
    source = start.reused_run.source
    if source is not None and start.state is not None:
        return {"continued_from": source.name}
    return {"values_from": outcome.values_from} if outcome.values_from else {}


def _derived_settings(resolved: Scenario, built: Scenario) -> dict[str, Any]:
    """Return the settings that building the experiment has replaced."""
    if built is resolved:
        return {}
    before, after = non_default_settings(resolved), non_default_settings(built)
    return {key: after.get(key) for key in before | after if after.get(key) != before.get(key)}
