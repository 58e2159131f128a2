"""Run an experiment in virtual time, by the fastest engine that applies."""

from __future__ import annotations

import gc
import math
import warnings
import zlib
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Final

from psgdsim.base.arrays.per_rank import EngineNotApplicable
from psgdsim.base.errors import (
    CodecError,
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
from psgdsim.base.xla.heap import LARGE_MODEL_NBYTES, keep_freed_memory
from psgdsim.core.evaluation import MetricSet
from psgdsim.core.stop_rules import Schedule
from psgdsim.core.task import Task
from psgdsim.core.trace import EngineName, Outcome, ProgressCallback, RunJournal
from psgdsim.scenario import dump
from psgdsim.scenario.experiment import Experiment
from psgdsim.sim import fast_paths
from psgdsim.sim.composition import run_vectorized
from psgdsim.sim.forecast import EVERY_PROGRAM, least_time_notice, slow_run_notice
from psgdsim.sim.group_clock.run import GroupClockRun
from psgdsim.sim.other_rates import KeptRun
from psgdsim.sim.recovery.resuming import (
    has_different_calls,
    has_different_timing,
    is_taped_checkpoint,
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
from psgdsim.sim.values.tape.backend import TapeBackend
from psgdsim.sim.values.tape.choice import create_tape
from psgdsim.sim.values.tape.recording import TapedRun
from psgdsim.strategies.symmetric import has_built_in_programs

FEW_GRADIENTS: Final = 1_000
"""Above this many gradients, a faster engine is worth the few compilations even with few ranks."""

FEW_RANKS: Final = 32
"""Above this many ranks, a faster engine pays off within a few steps."""

FEW_VALUES: Final = 2**26
"""Above this many parameters over all ranks, a faster engine saves memory, because the ranks share one model."""

MANY_NBYTES: Final = 2**31
"""Up to this size of all ranks' models [byte], the event-driven engine gives a PyTorch model the most cores."""

OnStart = Callable[[TapedRun], None]
"""Gets the engine of each attempt, before that runs."""


def run_sim(
    experiment: Experiment,
    progress: ProgressCallback | None = None,
    journal: RunJournal | None = None,
    kept: KeptRun | None = None,
) -> Outcome:
    """Run an experiment in virtual time.

    Args:
        experiment: the experiment to run.
        progress: called after every step of the first counting rank; from step 1 again if an engine is abandoned.
        journal: writes intermediate results periodically.
        kept: keeps the run for other learning rates, or has kept it at another rate.

    Returns:
        The outcome; `error` holds a program's error, if any.
    """
    keep_freed_memory(keeps_large=_has_small_model(experiment.task))
    if kept is not None and (repeated := kept.repeat(experiment, journal)) is not None:
        return repeated
    outcome = _run_fastest_engine(experiment, progress, journal, kept)
    if (host := experiment.task.model.host) is not None and host.device != "cpu":
        outcome.devices = [host.device]
    _add_fault_free_baseline(experiment, outcome)
    if kept is not None:
        kept.keep(experiment, outcome)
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
    experiment: Experiment, progress: ProgressCallback | None, journal: RunJournal | None, kept: KeptRun | None
) -> Outcome:
    if experiment.task.schedule.last_step == 0:
        return evaluate_only(experiment, journal)
    if processes.is_distributed():
        return _label_engine("vectorized", _run_distributed(_prepare_resume(experiment, journal), progress, journal))
    if experiment.task.model.facts.has_values:
        train = partial(_train, progress=progress, journal=journal, kept=kept)
        return train_to_target(train, _prepare_resume(experiment, journal), journal)
    result = _run_on_group_clock(experiment, progress, journal)
    if isinstance(result, Outcome):
        return result
    return _run_event_driven(_prepare_resume(experiment, journal), progress, journal, obstacle=result)


def _train(
    experiment: Experiment, progress: ProgressCallback | None, journal: RunJournal | None, kept: KeptRun | None
) -> Outcome:
    """Run a model with values, vectorized if possible.

    Vectorized workers and a tape compute many steps before they see an error. The run is then repeated call by call,
    so that the error names the rank and the time, and the results end there.
    """
    on_start: OnStart = (lambda _: None) if kept is None else partial(kept.follow, experiment)
    error = None
    if _is_vectorized(experiment):
        check_engine_memory(experiment, "vectorized")
        result = _try_vectorized(experiment, progress, journal, on_start)
        if isinstance(result, Outcome):
            return _label_engine("vectorized", result)
        error = result
        experiment = _start_again(experiment, journal)
    elif experiment.resumed is not None and is_vectorized_checkpoint(experiment.resumed):
        experiment = _start_again(experiment, journal)
    check_engine_memory(experiment, "event-driven")
    tape = create_tape(experiment) if error is None and _repays_compilation(experiment) else None
    if tape is not None and experiment.resumed is not None and not is_taped_checkpoint(experiment.resumed):
        logger.info("the run continues on a tape, which may round otherwise than the steps before")
    outcome = _run_event_driven(experiment, progress, journal, tape=tape, on_start=on_start)
    if tape is not None and isinstance(outcome.error, CodecError):
        outcome = _run_event_driven(_start_again(experiment, journal), progress, journal, on_start=on_start)
    _check_engine_error(experiment, "vectorized", error, outcome)
    return outcome


def _start_again(experiment: Experiment, journal: RunJournal | None) -> Experiment:
    """Discard what an engine has computed, and return the experiment for another engine."""
    gc.collect()  # free the abandoned run's deferred computations and arrays before the next run starts
    if experiment.resumed is not None:
        return _drop_checkpoint(experiment, journal, "the engine that wrote the checkpoint cannot continue this run")
    if journal is not None:
        journal.discard_results()
    return experiment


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
    experiment: Experiment,
    progress: ProgressCallback | None,
    journal: RunJournal | None,
    *,
    obstacle: str = "",
    tape: TapeBackend | None = None,
    on_start: OnStart = lambda _: None,
) -> Outcome:
    """Run the program of every rank, event by event; the key `obstacle` has ruled out the group clock."""
    if journal is not None and (line := slow_run_notice(experiment, obstacle) or _slow_faults_notice(experiment)):
        logger.info(line)
    simulation = Simulation(experiment, progress, journal, values=tape)
    on_start(simulation)
    outcome = simulation.run()
    return _label_engine("event-driven" if experiment.task.model.facts.has_values else "time only", outcome)


def _slow_faults_notice(experiment: Experiment) -> str | None:
    """Return a notice if only its faults keep a run with values from a faster engine, and that makes it slow."""
    if not (experiment.faults and experiment.task.model.facts.has_values) or _vectorizes_new_run(experiment):
        return None
    undisturbed = replace(experiment, faults=(), scenario=experiment.scenario.model_copy(update={"faults": ()}))
    num_updates = experiment.world_size * experiment.expected_steps / experiment.strategy.steps.period
    notice = least_time_notice(experiment, "faults", EVERY_PROGRAM, 0, num_updates)
    return notice if _vectorizes_new_run(undisturbed) else None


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


def _try_vectorized(
    experiment: Experiment, progress: ProgressCallback | None, journal: RunJournal | None, on_start: OnStart
) -> Outcome | BaseException | None:
    """Return the vectorized engine's outcome, or its error; None if the engine does not apply."""
    try:
        outcome = run_vectorized(experiment, progress, journal, on_start)
    except EngineNotApplicable as declined:
        return declined.__cause__
    except Exception as error:  # the user's model may raise anything; `_check_engine_error` tells that from a bug
        is_refused = isinstance(error, ScenarioError) and experiment.resumed is not None
        if is_refused or isinstance(error, Standstill):
            raise
        return error
    return outcome if isinstance(outcome.error, Interrupted | Standstill | TargetPassed | None) else outcome.error


def _cause_message(declined: EngineNotApplicable) -> str:
    """Return a vectorized program's error message; empty if there is none, or the error only ends the run."""
    if isinstance(declined.__cause__, Standstill | ScenarioError | None):
        return ""
    return format_error(declined.__cause__)


def _check_engine_error(
    experiment: Experiment, engine: EngineName, error: BaseException | None, repeated: Outcome
) -> None:
    """Raise an engine's error that the repeated run does not have, which is a bug of psgdsim.

    A user's program may instead have done what its `Engines` rule out. An update may overflow in only one rounding.
    """
    if repeated.error is not None or isinstance(error, CodecError | Standstill | ScenarioError | None):
        return
    if has_built_in_programs(experiment.strategy):
        error.add_note(
            f"the engine {engine!r} has failed where {repeated.engine!r} has not; execution: exact avoids it"
        )
        raise error
    failure = format_error(error)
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
        _check_engine_error(experiment, "time only", error, outcome)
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


def _has_small_model(task: Task) -> bool:
    return not task.model.facts.has_values or sum(task.backward.leaf_nbytes) < LARGE_MODEL_NBYTES


def _repays_compilation(experiment: Experiment) -> bool:
    num_gradients = experiment.world_size * experiment.expected_steps
    return pays_off(experiment.num_ranks, num_gradients, experiment.task.model.facts.least_values, experiment.task)


def _is_vectorized(experiment: Experiment) -> bool:
    """Return whether to try the vectorized engine before the event-driven one."""
    saved = experiment.resumed
    if saved is None:
        return _vectorizes_new_run(experiment)
    if is_vectorized_checkpoint(saved):  # only the engine that wrote a checkpoint can read it
        return fast_paths.VECTORIZED.applies(experiment)
    if _vectorizes_new_run(experiment):
        logger.info("the event-driven engine wrote the checkpoint and continues; a faster one may round otherwise")
    return False


def _vectorizes_new_run(experiment: Experiment) -> bool:
    task = experiment.task
    if not fast_paths.VECTORIZED.applies(experiment):
        return False
    # A PyTorch model gets the most cores from the event-driven engine, as long as all its copies fit into memory.
    is_narrow = experiment.num_ranks <= FEW_RANKS
    if task.model.is_opaque and is_narrow and experiment.num_ranks * sum(task.backward.leaf_nbytes) <= MANY_NBYTES:
        return False
    return _repays_compilation(experiment)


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
