"""The stop rules of a script's run: find the last step, and the scenario key that ends the run."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from psgdsim.base.errors import nearest
from psgdsim.core.metrics.base import Criterion
from psgdsim.core.stop_rules import Schedule, Target
from psgdsim.runs.of_scripts import clock
from psgdsim.runs.workload import Mode
from psgdsim.scenario import Scenario
from psgdsim.scenario.fields import Interval
from psgdsim.scripts import tables
from psgdsim.scripts.record import Record


class End(NamedTuple):
    """The last step of a run, and the value of `ended_by`."""

    step: int
    key: str


def _target(scenario: Scenario) -> Target | None:
    if scenario.target_accuracy is not None:
        return Target(Criterion("test_accuracy", "max"), scenario.target_accuracy)
    given = scenario.target
    if given is None:
        return None
    return Target(Criterion(given.metric, tables.goal_of(given.metric)), given.value, given.patience)


def interval_of(scenario: Scenario) -> int | None:
    """Return the steps between two rows of `evals.csv`; None leaves that to the script, whose epochs are unknown."""
    every = scenario.evaluate.every
    if isinstance(every, Interval) and every.unit == "step":
        return every.count
    return 1 if scenario.target is not None and scenario.target.metric == "train_loss" else None


def end_of(scenario: Scenario, record: Record, mode: Mode) -> End:
    """Return the step at which the stop rules cut a record, ignoring the `max_time` of a simulation."""
    ends = _at_target(scenario, record)
    if scenario.max_steps is not None:
        ends.append(End(scenario.max_steps, "max_steps"))
    if mode == "real" and scenario.max_time is not None:
        steps = enumerate(record.ranks[0].steps, 1)
        ends += [End(number, "max_time") for number, step in steps if step.time >= scenario.max_time]
    return min([*ends, End(record.num_steps, "script")], key=lambda end: end.step)


def _at_target(scenario: Scenario, record: Record) -> list[End]:
    target = _target(scenario)
    if target is None:
        return []
    schedule = Schedule(1, math.inf, evaluate_every=1, target=target)
    every = interval_of(scenario)
    rows = tables.evaluations(record, record.num_steps, every)
    is_of_steps = target.criterion.metric == "train_loss" and "train_loss" not in tables.logged_names(record)
    if is_of_steps and every is not None:
        rows = [row for row in rows if row["step"] % every == 0]  # the last one moves while the script runs
    judged: list[Mapping[str, Any]] = []
    for row in (row for row in rows if row["step"] and row.get(target.criterion.metric) is not None):
        judged = [*schedule.since_best(judged), row]
        if schedule.is_target_met([row]):
            return [End(row["step"], "target" if scenario.target else "target_accuracy")]
        if schedule.is_stalled(judged):
            return [End(row["step"], "patience")]
    return []


def unknown_target(scenario: Scenario, evals: Sequence[Mapping[str, Any]]) -> str | None:
    """Warn of a target whose metric the script has never logged."""
    target = _target(scenario)
    names = {name for row in evals for name, value in row.items() if value is not None} - {"time", "step", "model"}
    if target is None or (metric := target.criterion.metric) in names:
        return None
    return f"target: the script has never called psgdsim.log({metric}=...); {nearest(metric, names)}"


class Enough:
    """The test of whether a running script can stop; the record is checked less often as it grows."""

    def __init__(self, scenario: Scenario, mode: Mode) -> None:
        self._scenario = scenario
        self._mode = mode
        self._next_look = 0.0
        self._next_simulation = 2.0

    def __call__(self, record: Record) -> bool:
        """Return whether the script can be stopped."""
        if record.num_steps < self._next_look:
            return False
        self._next_look = 1.01 * record.num_steps
        return end_of(self._scenario, record, self._mode).key not in ("script", "max_steps") or self._is_late(record)

    def _is_late(self, record: Record) -> bool:
        limit = self._scenario.max_time
        num_steps = record.num_steps
        if limit is None or self._mode == "real" or num_steps < self._next_simulation:
            return False
        seconds: float = clock.probe(self._scenario, record, num_steps).time
        self._next_simulation = num_steps * min(4.0, limit / (seconds or limit / 4))
        return bool(seconds >= limit)
