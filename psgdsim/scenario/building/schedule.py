"""When a run is evaluated, saved and stopped, from the scenario's keys and the strategy's `Steps`."""

from __future__ import annotations

import math
from collections.abc import Iterable
from dataclasses import replace
from functools import partial

from psgdsim.base.errors import ScenarioError
from psgdsim.core.metrics.base import MetricCriterion
from psgdsim.core.stop_rules import Schedule, StepIntervals, StopTarget
from psgdsim.core.task import Task
from psgdsim.scenario.building.evaluation_cost import affordable_grids
from psgdsim.scenario.building.privacy import private_epoch
from psgdsim.scenario.building.schedule_lengths import check_schedule_lengths
from psgdsim.scenario.checks import build_metric_set, metric_goals
from psgdsim.scenario.disturbances.fault_kinds import AvailabilityFault
from psgdsim.scenario.disturbances.faults import Fault
from psgdsim.scenario.fields import Interval
from psgdsim.scenario.schema import Scenario
from psgdsim.strategies.base import Strategy


def find_intervals(scenario: Scenario, strategy: Strategy, task: Task) -> StepIntervals:
    """Return the lengths that follow from the size of this machine's data."""
    steps_per_epoch = private_epoch(scenario) or strategy.steps.per_epoch(task, scenario.world_size)
    measured = replace(task, measures=build_metric_set(scenario, task.model))
    return StepIntervals(steps_per_epoch, *affordable_grids(scenario, strategy, measured, steps_per_epoch))


def build_schedule(scenario: Scenario, strategy: Strategy, task: Task, intervals: StepIntervals) -> Schedule:
    """Return the schedule of a run."""
    saved = None if scenario.checkpoint is None else scenario.checkpoint.every
    goals = metric_goals(scenario, task.model)
    target = scenario.target
    best = scenario.evaluate.keep_best
    aim = None
    if target is not None:
        aim = StopTarget(MetricCriterion(target.metric, goals[target.metric]), target.value, target.patience)
    accuracy = scenario.target_accuracy
    if accuracy is not None and strategy.models.is_personal:  # the server's model is not trained
        aim, accuracy = StopTarget(MetricCriterion("test_accuracy_mean", "max"), accuracy), None
    last_step = _last_step(scenario, intervals)
    has_short_round = last_step < math.inf and cuts_round(strategy, task, scenario.world_size, int(last_step))
    return Schedule(
        intervals=intervals,
        last_step=last_step,
        spare_checkpoint=int(last_step) - strategy.steps.period if has_short_round else None,
        evaluate_every=_steps_between_evaluations(scenario, intervals),
        evaluate_seconds=scenario.evaluate.seconds,
        has_grid=scenario.evaluate.every == "auto" and task.model.facts.has_values,
        changes_model=partial(strategy.steps.is_model_changed, task, scenario.world_size),
        target_accuracy=accuracy,
        max_time=scenario.max_time,
        checkpoint_every=_interval_steps(saved, intervals) if isinstance(saved, Interval) else None,
        checkpoint_seconds=saved if isinstance(saved, float) else None,
        target=aim,
        evaluates_start=scenario.evaluate.at_start or scenario.max_steps == 0,
        keep_best=None if best is None else MetricCriterion(best, goals[best]),
    )


def within_recordings(task: Task, scenario: Scenario, faults: Iterable[Fault]) -> Task:
    """Return a task that ends with the first recorded availability trace, as nothing is known of later times."""
    ends = [fault.end for fault in faults if isinstance(fault, AvailabilityFault) and fault.ends_run]
    if not ends:
        return task
    return replace(task, schedule=replace(task.schedule, max_time=min(*ends, scenario.max_time or math.inf)))


def cuts_round(strategy: Strategy, task: Task, world_size: int, step: int) -> bool:
    """Whether a run that ends with a step makes it otherwise than a longer run, to finish a round."""
    if not (strategy.is_lock_step and strategy.steps.period > 1 and task.model.facts.has_values):
        return False
    are_rounds_staggered = strategy.updates.fragments > 1
    return are_rounds_staggered or not strategy.steps.is_model_changed(task, world_size, step)


def limit_key(scenario: Scenario, schedule: Schedule) -> str:
    """Return the key that has set the last step; `target` does so for a privacy budget."""
    if schedule.last_step == scenario.max_steps:
        return "max_steps"
    is_by_epochs = scenario.epochs is not None and schedule.last_step == schedule.intervals.steps(scenario.epochs)
    return "epochs" if is_by_epochs else "target"


def check_length(scenario: Scenario, strategy: Strategy, task: Task) -> None:
    """Raise `ScenarioError` if a run's length does not fit its steps, or a schedule of its learning rate."""
    passes = 1 / task.schedule.intervals.steps_per_epoch
    if scenario.epochs is not None and scenario.epochs < round(passes):
        raise ScenarioError(
            f"scenario {scenario.name!r}: epochs: expected at least the {passes:.3g} passes over the data that one "
            f"step of {scenario.strategy.kind} makes; got {scenario.epochs}. To count its steps or rounds, write "
            f"max_steps: {scenario.epochs} instead"
        )
    if task.model.facts.has_values:
        check_schedule_lengths(scenario, task.schedule.last_step, counts_rounds=strategy.steps.has_epochs)


def _last_step(scenario: Scenario, intervals: StepIntervals) -> float:
    max_steps = math.inf if scenario.max_steps is None else scenario.max_steps
    return max_steps if scenario.epochs is None else min(max_steps, intervals.steps(scenario.epochs))


def _steps_between_evaluations(scenario: Scenario, intervals: StepIntervals) -> int | None:
    """Return `Schedule.evaluate_every`."""
    every = scenario.evaluate.every
    if isinstance(every, Interval):
        return _interval_steps(every, intervals)
    if every == "auto":  # the first points of the grid are so close that noise would use up a patience
        has_patience = scenario.target is not None and scenario.target.patience is not None
        return intervals.steps(1) if has_patience else None
    return None if every is None else 1


def _interval_steps(every: Interval, intervals: StepIntervals) -> int:
    return intervals.steps(every.count) if every.unit == "epoch" else every.count
