"""Run an experiment in virtual time, by the fastest method that applies."""

from __future__ import annotations

import gc
import math
import zlib
from collections.abc import Callable
from dataclasses import replace
from typing import Final

from psgdsim.base.errors import Interrupted, ScenarioError, Standstill, of_program
from psgdsim.base.lazy import jax
from psgdsim.base.log import logger
from psgdsim.base.per_rank import Parted
from psgdsim.base.xla.heap import keep_freed_memory
from psgdsim.core.stop_rules import Schedule
from psgdsim.core.task import Task
from psgdsim.core.trace import Journal, Outcome, Progress
from psgdsim.scenario import dump
from psgdsim.scenario.experiment import Experiment
from psgdsim.sim.async_server.run import can_run as can_run_async_server
from psgdsim.sim.async_server.run import has_written as is_of_async_server
from psgdsim.sim.async_server.run import run as run_async_server
from psgdsim.sim.ranks.resuming import is_of_spmd
from psgdsim.sim.simulation import Simulation
from psgdsim.sim.values import numbers, processes
from psgdsim.sim.values.devices import Devices
from psgdsim.sim.values.evaluations import Evaluations
from psgdsim.sim.values.shapes import Shapes

FEW_GRADIENTS: Final = 1_000
"""Above this many gradients, a fast path repays its few compilations even with few ranks."""

FEW_RANKS: Final = 32
"""Above this many ranks, a fast path pays off within a few steps."""

FEW_VALUES: Final = 2**26
"""Above this many parameters over all ranks, a fast path saves memory, because the ranks share one model."""

Shortcut = Callable[[Experiment, Progress | None, Journal | None], Outcome | None]
"""A fast path, which simulates all workers together; it returns None if it turns out not to apply."""


def kind_of(experiment: Experiment) -> str:
    """Return how the values of an experiment are computed: `exact` or `batched`."""
    return "exact" if experiment.strategy.models.is_bitwise else experiment.scenario.execution


def can_be_in_step(experiment: Experiment) -> bool:
    """Whether all workers of an experiment may be run as one program, as far as is known before it is run."""
    scenario, schedule = experiment.scenario, experiment.task.schedule
    return (
        experiment.strategy.engines.vectorized
        and experiment.strategy.is_lock_step
        and experiment.world_size > 1
        and kind_of(experiment) == "batched"
        and not (experiment.faults or experiment.changes or experiment.large)
        and not (
            experiment.strategy.num_servers
            and (scenario.codec_rate or scenario.server_rate or schedule.max_time is not None)
        )
    )


def run_sim(experiment: Experiment, progress: Progress | None = None, journal: Journal | None = None) -> Outcome:
    """Run an experiment in virtual time.

    Args:
        experiment: what to run.
        progress: called after every step of the first leader; it restarts at the first step if a fast path is
            abandoned.
        journal: writes intermediate results periodically.

    Returns:
        The outcome; `error` holds what went wrong in a program.
    """
    outcome = _run_fastest(experiment, progress, journal)
    if outcome.membership is not None and outcome.membership.num_steps and outcome.error is None:
        outcome.membership.step_seconds = _pace_without_faults(experiment, outcome)
    return outcome


def _pace_without_faults(experiment: Experiment, outcome: Outcome) -> float | None:
    """Return the time per step of the same run without faults [s]; None if the clock alone cannot tell."""
    assert outcome.membership is not None
    num_steps = outcome.membership.num_steps
    if not experiment.faults and num_steps == experiment.num_steps(outcome.rows):
        return outcome.time / num_steps
    task = replace(experiment.task, schedule=Schedule(experiment.task.schedule.steps_per_epoch, num_steps))
    scenario = experiment.scenario.model_copy(update={"trace": "off"})
    calm = Simulation(replace(experiment, scenario=scenario, task=task, faults=(), resumed=None), values=Shapes()).run()
    return calm.time / num_steps if calm.error is None else None


def _run_fastest(experiment: Experiment, progress: Progress | None, journal: Journal | None) -> Outcome:
    keep_freed_memory()
    if experiment.task.schedule.last_step == 0:
        return evaluate_only(experiment, journal)
    if processes.are_several():
        return _named("as one", _run_together(experiment, progress, journal))
    if not experiment.task.model.facts.has_values:
        return _named("without values", Simulation(experiment, progress, journal, values=Shapes()).run())
    shortcut = _shortcut(experiment)
    if shortcut is not None:
        way, run = shortcut
        outcome = run(experiment, progress, journal)
        if outcome is not None and isinstance(outcome.error, Interrupted | Standstill | None):
            return _named(way, outcome)
        del outcome
        gc.collect()  # free the abandoned run's deferred computations and arrays before the next run starts
        if journal is not None:
            journal.begin_again()
    if experiment.resumed is not None and (is_of_spmd(experiment.resumed) or is_of_async_server(experiment.resumed)):
        logger.info("the engine that wrote the checkpoint cannot continue this run, so it is computed from the start")
        experiment = replace(experiment, resumed=None)
        if journal is not None:
            journal.begin_again()
    return _named("rank by rank", Simulation(experiment, progress, journal).run())


def evaluate_only(experiment: Experiment, journal: Journal | None) -> Outcome:
    """Return the outcome of a run of no steps, in which no program starts."""
    processes.leave()
    reports = [experiment.start_log(rank, lambda: 0.0).report(numbers, "", 0) for rank in range(experiment.num_ranks)]
    outcome = Outcome(0.0, reports, [], [], devices=Devices(1).names)
    try:
        evaluations = Evaluations(experiment, journal)
        evaluations.begin()
        outcome.evals, outcome.models = evaluations.rows(), numbers(experiment.initial_models())
    except Exception as error:  # a user's model may raise anything
        outcome.error = of_program(error, "in the evaluation of the initial model")
    return outcome


def run_clock(experiment: Experiment) -> Outcome:
    """Run an experiment for its time alone, without values unless something that happens depends on them."""
    if experiment.task.schedule.last_step and not experiment.task.schedule.has_target:
        outcome = Simulation(experiment, values=Shapes()).run()
        if outcome.error is None:
            return _named("without values", outcome)
    return run_sim(experiment)


def _named(way: str, outcome: Outcome) -> Outcome:
    """Return an outcome that says how it was simulated, and on which devices."""
    outcome.way = way
    outcome.devices = outcome.devices or (["cpu"] if way == "without values" else Devices(1).names)
    return outcome


def pays_off(num_ranks: int, num_gradients: float, num_parameters: int = 0, task: Task | None = None) -> bool:
    """Return whether a fast path is worth compiling; `num_parameters` is a lower bound."""
    if num_ranks * num_parameters > FEW_VALUES:
        return True
    if num_ranks <= FEW_RANKS and num_gradients <= FEW_GRADIENTS:
        return False
    if task is None or jax.default_backend() != "cpu" or not task.has_convolutions:
        return True
    # In the fast paths' loops, a CPU takes two to five times as long for convolutions; only memory justifies that.
    return num_ranks * sum(math.prod(leaf.shape) for leaf in jax.tree.leaves(task.backward.shapes)) > FEW_VALUES


def _shortcut(experiment: Experiment) -> tuple[str, Shortcut] | None:
    """Return the name and function of the fast path for an experiment; None if none applies or pays off.

    The function returns None if it turns out not to apply. After an error, too, the run is repeated rank by rank, so
    that the error names its rank.
    """
    saved = experiment.resumed
    if saved is None:
        return _shortcut_of_new_run(experiment)
    if is_of_async_server(saved):  # only the engine that wrote a checkpoint can read it
        return ("as they come", run_async_server) if can_run_async_server(experiment) else None
    if is_of_spmd(saved):
        return ("as one", _run_in_step) if can_be_in_step(experiment) else None
    if _shortcut_of_new_run(experiment) is not None:
        logger.info("the event-driven engine wrote the checkpoint and continues; a new run would try a faster one")
    return None


def _shortcut_of_new_run(experiment: Experiment) -> tuple[str, Shortcut] | None:
    is_in_step = can_be_in_step(experiment)
    if experiment.large is not None or not (is_in_step or can_run_async_server(experiment)):
        return None  # with `timed_as`, each rank runs two programs
    task = experiment.task
    num_gradients = experiment.world_size * task.schedule.last_step
    if not pays_off(experiment.num_ranks, num_gradients, task.model.facts.least_values, task):
        return None
    return ("as one", _run_in_step) if is_in_step else ("as they come", run_async_server)


def _run_together(experiment: Experiment, progress: Progress | None, journal: Journal | None) -> Outcome:
    """Run all workers as one program on the devices of several processes, which disconnect afterwards."""
    if len(set(processes.gather(zlib.crc32(dump(experiment.scenario).encode())))) > 1:
        raise ScenarioError("--distributed: expected the same scenario in all processes, with no measured compute time")
    if experiment.world_size % jax.device_count():
        raise ScenarioError(
            f"world_size: expected a multiple of the {jax.device_count()} devices that --distributed has; got "
            f"{experiment.world_size}"
        )
    outcome = None
    if can_be_in_step(experiment) and experiment.task.model.facts.has_values and not experiment.task.schedule.is_saved:
        outcome = _run_in_step(experiment, progress, journal)
    processes.leave()
    if outcome is None or (outcome.error is not None and isinstance(outcome.error.__cause__, Parted)):
        raise ScenarioError(
            "--distributed: expected workers that all do the same (a synchronous server, a ring or local SGD), with "
            "execution: batched and without faults, changes, checkpoint or timed_as; run it in one process"
        )
    return outcome


def _run_in_step(experiment: Experiment, progress: Progress | None, journal: Journal | None) -> Outcome | None:
    """Run all workers as one program; return None if their control flow diverges."""
    try:
        outcome = Simulation(experiment, progress, journal, is_spmd=True).run()
    except Parted:
        return None
    outcome.devices = Devices(experiment.world_size).names
    return outcome
