"""Execute a validated run in this process, in either mode."""

from __future__ import annotations

import contextlib
import logging
import time
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple

from psgdsim import scenario
from psgdsim.base.errors import CheckpointError, ScenarioError
from psgdsim.base.log import log_finding, log_progress, logger, messages_to
from psgdsim.base.xla.jit import compile_clock, use_cache_on_disk
from psgdsim.core import run_checkpoints
from psgdsim.core.trace import Outcome, Progress, Watcher
from psgdsim.real.launchers import devices
from psgdsim.runs.folder import Start, create, discard, record_device, write_results
from psgdsim.runs.judge import check_divergence, judge
from psgdsim.runs.machine_limits import within_limits
from psgdsim.runs.of_scripts.execute import execute_script
from psgdsim.runs.preflight import Mode, refuse_if_ended
from psgdsim.runs.restarts import Attempts
from psgdsim.runs.results import RunResult
from psgdsim.runs.results.identity import Identity, identify, settings_of
from psgdsim.runs.results.live import Live
from psgdsim.runs.results.provenance import MODELLED_BYTES, is_before
from psgdsim.runs.results.summary import summarize
from psgdsim.runs.results.traffic import COUNTS_LINKS_SINCE
from psgdsim.runs.without_accelerator import without_accelerator
from psgdsim.scenario import Scenario
from psgdsim.scenario.building.privacy import has_noise_for_length
from psgdsim.scenario.cluster import placement
from psgdsim.scenario.cluster.hosts import Hosts
from psgdsim.scenario.cluster.relay import relay_remarks
from psgdsim.scenario.experiment import Experiment, build
from psgdsim.scenario.reading.own_parts import with_all_plugins
from psgdsim.scenario.schema import NULL_IN_REAL_MODE
from psgdsim.scenario.warnings.rules import warnings_after, warnings_before

NOT_EMULATED: Final = "checkpoint.write_rate and read_rate have no effect in emulation, which uses the real disk"
ON_ENGINE: Final = (
    "real.collectives: {engine} chooses its own algorithms, so the last digits differ from a simulation's, "
    f"{MODELLED_BYTES}, and the token does not protect its messages"
)
NOT_SHARDED: Final = "strategy.shard is only simulated: real ranks keep whole models, and compute the same values"


class Prepared(NamedTuple):
    """A run whose data is read, and of which nothing is written yet.

    Attributes:
        experiment: the experiment, which starts from the beginning.
        mode: `sim` or `real`.
        identity: its identity.
        warnings: warnings about it.
        started: the value of `time.perf_counter` when the preparation began [s].
        compiled_before: the time that this process had spent compiling by then [s].
    """

    experiment: Experiment
    mode: Mode
    identity: Identity
    warnings: tuple[str, ...]
    started: float
    compiled_before: float


def execute(
    resolved: Scenario,
    mode: Mode,
    folder: Path,
    start: Start,
    machines: Hosts | None = None,
    progress: Progress | None = None,
    stage: Callable[[str], None] | None = None,
    *,
    is_named: bool = True,
) -> RunResult:
    """Run a scenario from the beginning or from a checkpoint.

    See `psgdsim.run` for the arguments. The folder is announced unless the user has named it.
    """
    if resolved.script is not None:
        return execute_script(resolved, mode, folder, start, machines, progress, stage, is_named=is_named)
    with within_limits(resolved, mode, machines):
        prepared = prepare(resolved, mode, start, stage)
        refuse_if_ended(folder, replace(prepared.experiment, resumed=start.state))
        return execute_prepared(prepared, folder, start, machines, progress, stage, is_named=is_named)


def prepare(resolved: Scenario, mode: Mode, start: Start, stage: Callable[[str], None] | None) -> Prepared:
    """Read the data of a scenario and build its experiment."""
    if stage is not None:
        stage("reading the data")
    started = time.perf_counter()
    if _computes_here(resolved, mode) and devices.gpus():
        devices.prepare(resolved, is_real=False)
    use_cache_on_disk()
    compiled_before = compile_clock().seconds
    is_timed = mode == "sim" or resolved.real.emulate != "none"
    identity = start.identity or identify(resolved, mode)  # hash first, so later edits do not count as read
    ignored = [key for key in NULL_IN_REAL_MODE if mode == "real" and getattr(resolved, key) is not None]
    notes = tuple(f"{key} has no effect in real mode: {NULL_IN_REAL_MODE[key]}" for key in ignored)
    effective = resolved.model_copy(update=dict.fromkeys(ignored)) if ignored else resolved
    if mode == "real" and resolved.strategy.build().models.shard is not None:
        notes += (NOT_SHARDED,)
    if mode == "real" and resolved.real.collectives != "tcp":
        notes += (ON_ENGINE.format(engine=resolved.real.collectives),)
    if mode == "real" and is_timed and (saved := resolved.checkpoint) and (saved.write_rate or saved.read_rate):
        notes += (NOT_EMULATED,)
    reused = start.cache and start.cache.experiment(effective, start.head_start.source, time.perf_counter)
    with on_own_devices(resolved, mode):
        experiment = reused or build(effective, clock=time.perf_counter, is_timed=is_timed)
    identity = replace(identity, derived={**identity.derived, **_derived(resolved, experiment.scenario)})
    return Prepared(experiment, mode, identity, notes, started, compiled_before)


def _computes_here(resolved: Scenario, mode: Mode) -> bool:
    """Whether this process runs the model: to simulate, to evaluate it without a step, or to time it for emulation."""
    if mode == "sim" or resolved.max_steps == 0:
        return True
    compute = resolved.compute.build()
    return resolved.real.emulate != "none" and compute.resolve is not None and compute.flop_rate is None


def on_own_devices(resolved: Scenario, mode: Mode) -> contextlib.AbstractContextManager[None]:
    """Return a context in which a coordinator leaves the accelerators to the ranks."""
    return contextlib.nullcontext() if _computes_here(resolved, mode) else without_accelerator()


def execute_prepared(
    prepared: Prepared,
    folder: Path,
    start: Start,
    machines: Hosts | None,
    progress: Progress | None,
    stage: Callable[[str], None] | None,
    *,
    is_named: bool = True,
) -> RunResult:
    """Run a prepared experiment from `start`; all that is logged meanwhile goes to its `log.txt`."""
    experiment, mode, identity, notes, started, compiled_before = prepared
    if mode == "sim" and start.state is not None:  # real ranks get their states piece by piece, from the file
        start = start._replace(state=start.state._replace(ranks=run_checkpoints.in_memory(start.state.ranks)))
    start = start._replace(warnings=(*start.warnings, *notes))
    experiment = replace(experiment, resumed=start.state)
    is_new = not folder.exists()
    with on_own_devices(experiment.scenario, mode):
        live = create(folder, experiment, identity, start, stage)
    if isinstance(progress, Watcher):
        live.on_status = progress.note
    if not is_named:
        log_progress(f"run folder: {folder}")
    try:
        with messages_to(live.add_line, logging.DEBUG), on_own_devices(experiment.scenario, mode):
            attempts = Attempts(experiment, live, start.losses, start.totals)
            outcome = _drive(experiment, mode, progress, live, machines, start, attempts)
            record_device(identity, outcome, live)
            outcome.warnings += filter(None, [start.move])
            judge(experiment, mode, outcome)
            compiling = start.totals.compiling + compile_clock().seconds - compiled_before if mode == "sim" else None
            wall = start.totals.wall + time.perf_counter() - started
            summary = summarize(experiment, mode, outcome, wall, compiling)
            summary |= live.best.summary() | _origin(start, outcome)
            summary |= attempts.summary()
            if start.move or is_before(identity.version, COUNTS_LINKS_SINCE):
                summary["bytes"].pop("link_total", None)
            live.enter("saving")
        write_results(live, summary, outcome)
        if outcome.error is None and (keeping := experiment.scenario.checkpoint) is not None:
            run_checkpoints.prune_whole(folder, summary["steps"], keeping.keep, live.spared)
    except ScenarioError:  # nothing was started
        discard(live, is_new=is_new)
        raise
    except BaseException:
        live.end()
        raise
    live.end()
    return RunResult(folder, summary, outcome.error)


def continued(resolved: Scenario, folder: Path, start: Start) -> RunResult | None:
    """Simulate a scenario from the last checkpoint of its head start, a shorter run of it; None if that fails."""
    source = start.head_start.source
    assert source is not None
    if has_noise_for_length(resolved):
        return None
    try:
        state = run_checkpoints.load(source, max(run_checkpoints.saved_steps(source), default=0))
        return execute(resolved, "sim", folder, start._replace(state=state))
    except (CheckpointError, ScenarioError):
        return None


def _origin(start: Start, outcome: Outcome) -> dict[str, str]:
    """Return the summary's entry for the other run that this one has taken values from."""
    source = start.head_start.source
    if source is not None and start.state is not None:
        return {"continued_from": source.name}
    return {"values_from": outcome.values_from} if outcome.values_from else {}


def _derived(resolved: Scenario, built: Scenario) -> dict[str, Any]:
    """Return the settings that building the experiment has replaced."""
    before, after = settings_of(resolved), settings_of(built)
    return {key: after.get(key) for key in before | after if after.get(key) != before.get(key)}


def _drive(
    experiment: Experiment,
    mode: Mode,
    progress: Progress | None,
    live: Live,
    machines: Hosts | None,
    start: Start,
    attempts: Attempts,
) -> Outcome:
    """Run an experiment, and report warnings before and after it."""
    before = [*start.warnings, *warnings_before(experiment)]
    before += [] if machines is None else placement.differences(experiment.scenario, machines)
    for line in experiment.lines():
        logger.info(line)
    for line in before:
        (logger.info if line in experiment.assumptions else log_finding)(line)
    outcome = None
    if start.state is None:
        outcome = start.head_start.outcome(experiment, live, start.cache)
    if outcome is None:
        outcome = _run_in(mode, experiment, progress, live, machines, attempts)
    check_divergence(experiment, outcome)
    outcome.warnings += warnings_after(experiment, outcome) if experiment.task.schedule.last_step else ()
    for line in outcome.warnings:
        log_finding(line)
    outcome.warnings[:0] = before
    return outcome


def _simulate(experiment: Experiment, progress: Progress | None, live: Live) -> Outcome:
    from psgdsim.runs.gpu_processes import offer_gpus
    from psgdsim.runs.shared_variables import SharedVariables
    from psgdsim.sim.run import run_sim

    offer_gpus(experiment)
    host = experiment.task.model.host
    if host is not None and host.start_process is None:  # several processes need jax on the CPU
        for line in devices.split_warnings(experiment.task.model):
            logger.warning(line)
    live.enter("compiling and simulating")
    shared = SharedVariables(experiment)
    outcome = run_sim(experiment, progress, live)
    outcome.warnings += shared.warnings()
    return outcome


def _run_in(
    mode: Mode,
    experiment: Experiment,
    progress: Progress | None,
    live: Live,
    machines: Hosts | None,
    attempts: Attempts,
) -> Outcome:
    if experiment.task.schedule.last_step == 0:
        from psgdsim.sim.run import evaluate_only

        live.enter("evaluating")
        if mode == "real":
            logger.info("max_steps is 0: the model is evaluated in this process, and no worker is needed")
        return evaluate_only(experiment, live)
    if mode == "sim":
        return _simulate(experiment, progress, live)

    from psgdsim.real import inputs
    from psgdsim.real.coordinator.run import run_real
    from psgdsim.runs.emulation import group_factory

    for_workers = with_all_plugins(experiment.scenario)
    text = scenario.dump(for_workers)
    is_local = machines is None and for_workers.real.processes == "local"
    digests = inputs.of_coordinator(for_workers, experiment.task.dataset, is_local=is_local)
    make_group = group_factory(experiment, has_hosts=machines is not None)
    output = live.run_folder / "output"
    run = partial(run_real, progress=progress, journal=live, hosts=machines, output=output, inputs=digests)
    outcome = attempts.run(lambda resumed, restarts: run(resumed, text, make_group=make_group, restarts=restarts))
    outcome.warnings += relay_remarks(experiment.scenario, machines, outcome)
    return outcome
