"""Run an experiment in virtual time, by the fastest engine that applies."""

from __future__ import annotations

import gc
import math
import warnings
import zlib
from dataclasses import replace
from functools import partial
from typing import Final

from psgdsim.base.arrays.per_rank import EngineNotApplicable
from psgdsim.base.errors import (
    Interrupted,
    ProgramError,
    ScenarioError,
    Standstill,
    TargetPassed,
    format_error,
    wrap_program_error,
)
from psgdsim.base.lazy import jax
from psgdsim.base.output.diagnostics import Diagnostic
from psgdsim.base.output.log import logger
from psgdsim.base.xla.heap import keep_freed_memory
from psgdsim.core.evaluation import MetricSet
from psgdsim.core.stop_rules import Schedule
from psgdsim.core.task import Task
from psgdsim.core.trace import EngineName, Outcome, ProgressCallback, RunJournal
from psgdsim.scenario import dump
from psgdsim.scenario.experiment import Experiment
from psgdsim.sim import fast_paths
from psgdsim.sim.arrivals_first import run as arrivals_first
from psgdsim.sim.composition import run_vectorized
from psgdsim.sim.forecast import EVERY_PROGRAM, least_time_notice, slow_run_notice
from psgdsim.sim.group_clock.run import GroupClockRun
from psgdsim.sim.recovery.resuming import (
    has_different_calls,
    has_different_timing,
    is_vectorized_checkpoint,
    no_replay_reason,
    previous_end_steps,
)
from psgdsim.sim.simulation import Simulation
from psgdsim.sim.targets import train_to_target
from psgdsim.sim.unsupported import check_sim_support
from psgdsim.sim.values import processes, to_numpy
from psgdsim.sim.values.devices import DeviceMesh
from psgdsim.sim.values.evaluations import SimEvaluations
from psgdsim.sim.values.memory import check_engine_memory
from psgdsim.sim.values.shapes import ShapeBackend
from psgdsim.strategies.symmetric import has_built_in_programs

FEW_GRADIENTS: Final = 1_000
"""Above this many gradients, a faster engine is worth the few compilations even with few ranks."""

FEW_RANKS: Final = 32
"""Above this many ranks, a faster engine pays off within a few steps."""

FEW_VALUES: Final = 2**26
"""Above this many parameters over all ranks, a faster engine saves memory, because the ranks share one model."""

MANY_NBYTES: Final = 2**31
"""Up to this size of all ranks' models [byte], the event-driven engine gives a PyTorch model the most cores."""


def run_sim(
    experiment: Experiment, progress: ProgressCallback | None = None, journal: RunJournal | None = None
) -> Outcome:
    """Run an experiment in virtual time.

    Args:
        experiment: the experiment to run.
        progress: called after every step of the first counting rank; from step 1 again if an engine is abandoned.
        journal: writes intermediate results periodically.

    Returns:
        The outcome; `error` holds a program's error, if any.
    """
    keep_freed_memory()
    outcome = _run_fastest_engine(experiment, progress, journal)
    if (host := experiment.task.model.host) is not None and host.device != "cpu":
        outcome.devices = [host.device]
    _add_fault_free_baseline(experiment, outcome)
    return outcome


def _add_fault_free_baseline(experiment: Experiment, outcome: Outcome) -> None:
    """Time the same steps without faults and checkpoints, so that the summary can state the cost of both."""
    history = outcome.membership
    has_losses = history is not None or outcome.restarts is not None or experiment.times_checkpoints
    if outcome.error is None and has_losses:
        fault_free = _run_fault_free(experiment, outcome)
        if fault_free is not None and isinstance(fault_free.error, Interrupted):
            outcome.error = fault_free.error
        else:
            outcome.calm = fault_free
    if history is not None and outcome.calm is not None:
        history.step_seconds = outcome.calm.time / experiment.num_steps(outcome.rows)
        history.end = outcome.time


def _run_fault_free(experiment: Experiment, outcome: Outcome) -> Outcome | None:
    """Run the same steps without faults and checkpoints; return None if that fails (the run reports why).

    After a signal, the returned outcome is incomplete and `error` is `Interrupted`.
    """
    if not (experiment.faults or experiment.times_checkpoints):
        return replace(outcome)
    schedule = Schedule(experiment.num_steps(outcome.rows))
    scenario = experiment.scenario.model_copy(update={"trace": "off", "checkpoint": None})
    # Metrics take no time, but a program that computes some would need values.
    measures = MetricSet(accountant=experiment.task.measures.accountant)
    task = replace(experiment.task, schedule=schedule, measures=measures)
    undisturbed = replace(experiment, scenario=scenario, task=task, faults=(), resumed=None)
    if fast_paths.GROUP_CLOCK.name in outcome.ways:
        result = _run_on_group_clock(undisturbed, keeps_series=False)
        if isinstance(result, Outcome):
            return result
    fault_free = _label_engine("time only", Simulation(undisturbed, values=ShapeBackend()).run_totals())
    if isinstance(fault_free.error, Interrupted | None):
        return fault_free
    if outcome.membership is not None:  # its history has an estimate, which the summary calls so
        return None
    logger.info("efficiency: the clock of this run depends on its values, so it is trained again without faults")
    fault_free = _label_engine("event-driven", Simulation(undisturbed).run_totals())
    if isinstance(fault_free.error, Interrupted | None):
        return fault_free
    message = f"efficiency is unknown, because the same run without faults fails: {format_error(fault_free.error)}"
    outcome.warnings.append(Diagnostic("missing-results", message))
    return None


def _run_fastest_engine(
    experiment: Experiment, progress: ProgressCallback | None, journal: RunJournal | None
) -> Outcome:
    if experiment.task.schedule.last_step == 0:
        return evaluate_only(experiment, journal)
    if processes.is_distributed():
        return _label_engine("vectorized", _run_distributed(_prepare_resume(experiment, journal), progress, journal))
    if experiment.task.model.facts.has_values:
        train = partial(_train, progress=progress, journal=journal)
        return train_to_target(train, _prepare_resume(experiment, journal), journal)
    result = _run_on_group_clock(experiment, progress, journal)
    if isinstance(result, Outcome):
        return result
    return _run_event_driven(_prepare_resume(experiment, journal), progress, journal, obstacle=result)


def _train(experiment: Experiment, progress: ProgressCallback | None, journal: RunJournal | None) -> Outcome:
    """Run a model with values on a faster engine, or else on the event-driven one."""
    failure = ""
    if (engine := _choose_faster_engine(experiment)) is not None:
        check_engine_memory(experiment, engine)
        result = _try_engine(engine, experiment, progress, journal)
        if isinstance(result, Outcome):
            return _label_engine(engine, result)
        failure = result
        gc.collect()  # free the abandoned run's deferred computations and arrays before the next run starts
        if journal is not None:
            journal.discard_results()
    saved = experiment.resumed
    if saved is not None and (is_vectorized_checkpoint(saved) or arrivals_first.wrote_checkpoint(saved)):
        reason = "the engine that wrote the checkpoint cannot continue this run"
        experiment = _drop_checkpoint(experiment, journal, reason)
    check_engine_memory(experiment, "event-driven")
    outcome = _run_event_driven(experiment, progress, journal)
    _warn_engine_failed(failure, engine, outcome)
    return outcome


def _run_on_group_clock(
    experiment: Experiment,
    progress: ProgressCallback | None = None,
    journal: RunJournal | None = None,
    *,
    keeps_series: bool = True,
    shapes: ShapeBackend | None = None,
    is_rough: bool = False,
) -> Outcome | str:
    """Run on the group clock; return the outcome, or the scenario key (if any) that rules the clock out."""
    if not fast_paths.GROUP_CLOCK.applies(experiment):
        return fast_paths.GROUP_CLOCK.blocking_key(experiment)
    check_sim_support(experiment)
    if experiment.resumed is not None:
        experiment = _drop_checkpoint(experiment, journal, "the run has no values to restore")
    try:
        run = GroupClockRun(experiment, progress, journal, shapes=shapes, is_rough=is_rough)
        return _label_engine("time only", run.run(keeps_series=keeps_series))
    except EngineNotApplicable as declined:
        if journal is not None:
            journal.discard_results()
        return str(declined)


def _run_event_driven(
    experiment: Experiment, progress: ProgressCallback | None, journal: RunJournal | None, obstacle: str = ""
) -> Outcome:
    """Run the program of every rank, event by event; the key `obstacle` has ruled out the group clock."""
    if journal is not None and (line := slow_run_notice(experiment, obstacle) or _slow_faults_notice(experiment)):
        logger.info(line)
    outcome = Simulation(experiment, progress, journal).run()
    return _label_engine("event-driven" if experiment.task.model.facts.has_values else "time only", outcome)


def _slow_faults_notice(experiment: Experiment) -> str | None:
    """Return a notice if only its faults keep a run with values from a faster engine, and that makes it slow."""
    if not (experiment.faults and experiment.task.model.facts.has_values) or _faster_engine_of_new_run(experiment):
        return None
    undisturbed = replace(experiment, faults=(), scenario=experiment.scenario.model_copy(update={"faults": ()}))
    num_updates = experiment.world_size * experiment.expected_steps / experiment.strategy.steps.period
    notice = least_time_notice(experiment, "faults", EVERY_PROGRAM, 0, num_updates)
    return notice if _faster_engine_of_new_run(undisturbed) else None


def _prepare_resume(experiment: Experiment, journal: RunJournal | None) -> Experiment:
    """Return the experiment to resume; drop the checkpoint if the saved steps cannot be replayed exactly."""
    if (saved := experiment.resumed) is None:
        return experiment
    if has_different_calls(saved):
        return _drop_checkpoint(
            experiment, journal, "the checkpoint is of a release that simulated the run differently"
        )
    if obstacle := no_replay_reason(saved):
        return _drop_checkpoint(experiment, journal, f"{obstacle}; the run cannot be replayed")
    if has_different_timing(saved, experiment):
        reason = "with these keys of checkpoint and real, the earlier steps take another course"
        return _drop_checkpoint(experiment, journal, reason)
    if not experiment.strategy.models.is_personal:
        return experiment
    schedule = replace(experiment.task.schedule, former_ends=tuple(previous_end_steps(saved)))
    return replace(experiment, task=replace(experiment.task, schedule=schedule))


def _try_engine(
    engine: EngineName, experiment: Experiment, progress: ProgressCallback | None, journal: RunJournal | None
) -> Outcome | str:
    """Return a faster engine's outcome or error message; the message is empty if the engine does not apply.

    After an error, too, the event-driven engine repeats the run, because that engine's errors name the rank and the
    step.
    """
    run = run_vectorized if engine == "vectorized" else arrivals_first.run
    try:
        outcome = run(experiment, progress, journal)
    except EngineNotApplicable as declined:
        return _cause_message(declined)
    except Exception as error:
        is_refused = isinstance(error, ScenarioError) and experiment.resumed is not None
        if is_refused or isinstance(error, Standstill):
            raise
        return format_error(error)
    if isinstance(outcome.error, Interrupted | Standstill | TargetPassed | None):
        return outcome
    return format_error(outcome.error)


def _cause_message(declined: EngineNotApplicable) -> str:
    """Return a vectorized program's error message; empty if there is none, or the error only ends the run."""
    if isinstance(declined.__cause__, Standstill | ScenarioError | None):
        return ""
    return format_error(declined.__cause__)


def _warn_engine_failed(failure: str, engine: EngineName | None, repeated: Outcome) -> None:
    """Warn of an engine's error that the repeated run does not have, which may indicate a bug in the engine."""
    if failure and repeated.error is None:
        message = f"the engine {engine!r} failed, so {repeated.engine!r} computed the run; the error was: {failure}"
        logger.debug(message)
        warnings.warn(message, RuntimeWarning, stacklevel=2)


def _drop_checkpoint(experiment: Experiment, journal: RunJournal | None, reason: str) -> Experiment:
    """Return a resumed experiment without its checkpoint."""
    logger.info(f"{reason}, so it is computed from the start")
    if journal is not None:
        journal.discard_results()
    return replace(experiment, resumed=None)


def evaluate_only(experiment: Experiment, journal: RunJournal | None) -> Outcome:
    """Return the outcome of a run of no steps, in which no program starts."""
    processes.leave_group()
    reports = [experiment.start_log(rank, lambda: 0.0).report(to_numpy, "", 0) for rank in range(experiment.num_ranks)]
    outcome = Outcome(0.0, reports, [], [], devices=DeviceMesh(1).names)
    try:
        evaluations = SimEvaluations(experiment, journal)
        evaluations.evaluate_initial()
        outcome.evals = evaluations.rows()
        outcome.models = to_numpy(experiment.initial_models())
        outcome.personal = experiment.task.model.setup.personal
    except Exception as error:  # a user's model may raise anything
        outcome.error = wrap_program_error(error, "in the evaluation of the initial model")
    return outcome


def run_without_values(
    experiment: Experiment, shapes: ShapeBackend | None = None, *, keeps_series: bool = True, is_rough: bool = False
) -> Outcome:
    """Run the programs on shapes, on the fastest clock; no target is ever reached. See `StepTimer` for `is_rough`."""
    result = _run_on_group_clock(experiment, keeps_series=keeps_series, shapes=shapes, is_rough=is_rough)
    if isinstance(result, Outcome):
        return result
    return Simulation(experiment, values=shapes or ShapeBackend()).run(keeps_series=keeps_series)


def run_clock(experiment: Experiment) -> Outcome:
    """Simulate only the timing of an experiment, unless the events depend on computed values."""
    error = None
    if experiment.task.schedule.last_step and fast_paths.NO_VALUES.applies(experiment):
        outcome = run_without_values(experiment)
        if isinstance(error := outcome.error, Interrupted | None):
            return _label_engine("time only", outcome)
    outcome = run_sim(experiment)
    if not isinstance(error, ProgramError | None):  # `ShapeBackend` raises that where values are needed
        _warn_engine_failed(format_error(error), "time only", outcome)
    return outcome


def run_timed(experiment: Experiment) -> Outcome:
    """Simulate only an experiment's timing, without models or losses; timing must not depend on array values.

    Raises:
        PsgdsimError: the run fails.
    """
    outcome = Simulation(experiment, values=ShapeBackend()).run(keeps_series=False)
    if outcome.error is not None:
        raise outcome.error
    return outcome


def _label_engine(engine: EngineName, outcome: Outcome) -> Outcome:
    """Record the engine and the devices in an outcome, and return the outcome."""
    outcome.engine = engine
    if not outcome.devices:
        outcome.devices = ["cpu"] if engine == "time only" else DeviceMesh(1).names
    return outcome


def pays_off(num_ranks: int, num_gradients: float, num_parameters: int = 0, task: Task | None = None) -> bool:
    """Return whether a faster engine is worth compiling; `num_parameters` is a lower bound."""
    if num_ranks * num_parameters > FEW_VALUES:
        return True
    if num_ranks <= FEW_RANKS and num_gradients <= FEW_GRADIENTS:
        return False
    if task is None or jax.default_backend() != "cpu" or not task.has_convolutions:
        return True
    # In the faster engines' loops, a CPU takes two to five times as long for convolutions; only memory justifies that.
    return num_ranks * sum(math.prod(leaf.shape) for leaf in jax.tree.leaves(task.backward.shapes)) > FEW_VALUES


def _choose_faster_engine(experiment: Experiment) -> EngineName | None:
    """Return the engine to try before the event-driven one; None if none applies or pays off."""
    saved = experiment.resumed
    if saved is None:
        return _faster_engine_of_new_run(experiment)
    if arrivals_first.wrote_checkpoint(saved):  # only the engine that wrote a checkpoint can read it
        return "arrivals first" if fast_paths.ARRIVALS_FIRST.applies(experiment) else None
    if is_vectorized_checkpoint(saved):
        return "vectorized" if fast_paths.VECTORIZED.applies(experiment) else None
    if _faster_engine_of_new_run(experiment) is not None:
        logger.info("the event-driven engine wrote the checkpoint and continues; a faster one may round otherwise")
    return None


def _faster_engine_of_new_run(experiment: Experiment) -> EngineName | None:
    task = experiment.task
    is_vectorized = fast_paths.VECTORIZED.applies(experiment)
    if not (is_vectorized or fast_paths.ARRIVALS_FIRST.applies(experiment)):
        return None
    is_wide = is_vectorized and experiment.num_ranks > FEW_RANKS
    if is_vectorized and not is_wide and _prefers_fused_steps(experiment):
        return None
    # A PyTorch model gets the most cores from the event-driven engine, as long as all its copies fit into memory.
    if task.model.is_opaque and not is_wide and experiment.num_ranks * sum(task.backward.leaf_nbytes) <= MANY_NBYTES:
        return None
    num_gradients = experiment.world_size * experiment.expected_steps
    if not pays_off(experiment.num_ranks, num_gradients, task.model.facts.least_values, task):
        return None
    return "vectorized" if is_vectorized else "arrivals first"


def _prefers_fused_steps(experiment: Experiment) -> bool:
    """Return whether few workers take local steps, which the event-driven engine computes faster, a round at once.

    Plain local SGD is an exception, because another engine would round its results differently.
    """
    strategy = experiment.strategy
    is_plain = not (strategy.steps.has_own_optimizer or experiment.large or strategy.recovery.elasticity)
    return strategy.steps.period > 1 and has_built_in_programs(strategy) and not is_plain


def _run_distributed(experiment: Experiment, progress: ProgressCallback | None, journal: RunJournal | None) -> Outcome:
    """Run the vectorized engine on the devices of several processes, which disconnect afterwards."""
    if len(set(processes.all_gather(zlib.crc32(dump(experiment.scenario).encode())))) > 1:
        raise ScenarioError("--distributed: expected the same scenario in all processes, with no measured compute time")
    if experiment.world_size % jax.device_count():
        raise ScenarioError(
            f"world_size: expected a multiple of the {jax.device_count()} devices that --distributed has; got "
            f"{experiment.world_size}"
        )
    outcome = None
    failure = ""
    task = experiment.task
    if fast_paths.VECTORIZED.applies(experiment) and task.model.facts.has_values and not task.schedule.is_saved:
        check_engine_memory(experiment, "vectorized")
        try:
            outcome = run_vectorized(experiment, progress, journal)
        except EngineNotApplicable as declined:
            failure = _cause_message(declined)
    processes.leave_group()
    if outcome is not None:
        return outcome
    message = (
        "--distributed: expected workers that all do the same (a synchronous server, a ring or local SGD), with "
        "execution: batched and without checkpoint or lost ranks; run it in one process"
    )
    if failure:
        message += f"; the error was: {failure}"
    raise ScenarioError(message)
