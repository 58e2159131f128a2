"""The stop rules of a script's run: find the last step, and the scenario key that ends the run."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from psgdsim.base.errors import name_hint
from psgdsim.base.output.diagnostics import Diagnostic, no_effect
from psgdsim.core.metrics.base import MetricCriterion
from psgdsim.core.stop_rules import Schedule, StopTarget
from psgdsim.runs.script_runs import clock
from psgdsim.runs.workload import Mode
from psgdsim.scenario import Scenario
from psgdsim.scenario.fields import Interval
from psgdsim.scripts import tables
from psgdsim.scripts.record import ScriptRecord


class RunEnd(NamedTuple):
    """The last step of a run, and the value of `ended_by`."""

    step: int
    key: str


def _stop_target(scenario: Scenario) -> StopTarget | None:
    if scenario.target_accuracy is not None:
        return StopTarget(MetricCriterion("test_accuracy", "max"), scenario.target_accuracy)
    spec = scenario.target
    if spec is None:
        return None
    return StopTarget(MetricCriterion(spec.metric, tables.guess_goal(spec.metric)), spec.value, spec.patience)


def eval_interval(scenario: Scenario) -> int | None:
    """Return the steps between two rows of `evals.csv`; None leaves that to the script, whose epochs are unknown."""
    return _written_steps(scenario) or (1 if _has_loss_target(scenario) else None)


def _written_steps(scenario: Scenario) -> int | None:
    every = scenario.evaluate.every
    return every.count if isinstance(every, Interval) and every.unit == "step" else None


def _has_loss_target(scenario: Scenario) -> bool:
    return scenario.target is not None and scenario.target.metric == "train_loss"


def interval_warnings(scenario: Scenario, record: ScriptRecord) -> Iterator[Diagnostic]:
    """Warn if `evaluate.every` is ignored, or if the loss of a single step decides a target."""
    every, advice = scenario.evaluate.every, "set evaluate.every to a number of steps, such as '50 steps'"
    if _written_steps(scenario):
        return
    if _has_loss_target(scenario) and "train_loss" not in tables.logged_names(record):
        yield Diagnostic(
            "suspect-target",
            f"target: a script's train_loss is that of one step, so one lucky batch can decide; for a mean, {advice}",
        )
    elif isinstance(every, Interval) and every.count != 1:  # stored runs name one epoch
        yield no_effect("evaluate.every", f"with a script, whose epochs are unknown; {advice}")


def find_end(scenario: Scenario, record: ScriptRecord, mode: Mode) -> RunEnd:
    """Return the step at which the stop rules cut a record, ignoring the `max_time` of a simulation."""
    ends = _end_at_target(scenario, record)
    if scenario.max_steps is not None:
        ends.append(RunEnd(scenario.max_steps, "max_steps"))
    if mode == "real" and scenario.max_time is not None:
        steps = enumerate(record.ranks[0].steps, 1)
        ends += [RunEnd(number, "max_time") for number, step in steps if step.time >= scenario.max_time]
    return min([*ends, RunEnd(record.num_steps, "script")], key=lambda end: end.step)


def _end_at_target(scenario: Scenario, record: ScriptRecord) -> list[RunEnd]:
    target = _stop_target(scenario)
    if target is None:
        return []
    schedule = Schedule(math.inf, evaluate_every=1, target=target)
    every = eval_interval(scenario)
    rows = tables.eval_rows(record, record.num_steps, every)
    uses_step_loss = target.criterion.metric == "train_loss" and "train_loss" not in tables.logged_names(record)
    if uses_step_loss and every is not None:
        rows = [row for row in rows if row["step"] % every == 0]  # the last one moves while the script runs
    since_best: list[Mapping[str, Any]] = []
    for row in (row for row in rows if row["step"] and row.get(target.criterion.metric) is not None):
        since_best = [*schedule.since_best(since_best), row]
        if schedule.is_target_met([row]):
            return [RunEnd(row["step"], "target" if scenario.target else "target_accuracy")]
        if schedule.is_stalled(since_best):
            return [RunEnd(row["step"], "patience")]
    return []


def unknown_target_warning(scenario: Scenario, evals: Sequence[Mapping[str, Any]]) -> str | None:
    """Warn of a target whose metric the script has never logged."""
    target = _stop_target(scenario)
    names = {name for row in evals for name, value in row.items() if value is not None} - {"time", "step", "model"}
    if target is None or (metric := target.criterion.metric) in names:
        return None
    return f"target: the script has never called psgdsim.log({metric}=...); {name_hint(metric, names)}"


class StopCondition:
    """The test of whether a running script can stop; the record is checked less often as it grows."""

    def __init__(self, scenario: Scenario, mode: Mode) -> None:
        self._scenario = scenario
        self._mode = mode
        self._next_check = 0.0
        self._next_simulation = 2.0

    def __call__(self, record: ScriptRecord) -> bool:
        """Return whether the script can be stopped."""
        if record.num_steps < self._next_check:
            return False
        self._next_check = 1.01 * record.num_steps
        end = find_end(self._scenario, record, self._mode)
        return end.key not in ("script", "max_steps") or self._exceeds_max_time(record)

    def _exceeds_max_time(self, record: ScriptRecord) -> bool:
        limit = self._scenario.max_time
        num_steps = record.num_steps
        if limit is None or self._mode == "real" or num_steps < self._next_simulation:
            return False
        seconds: float = clock.simulate_step_times(self._scenario, record, num_steps).time
        self._next_simulation = num_steps * min(4.0, limit / (seconds or limit / 4))
        return bool(seconds >= limit)
