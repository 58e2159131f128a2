"""Comparisons at an equal budget of time or bytes: each run counts with its last model within the budget."""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final, Literal, NamedTuple

from psgdsim.base.errors import PsgdsimError, format_value
from psgdsim.base.io.model_metadata import is_protected
from psgdsim.base.lazy import np
from psgdsim.base.units import SIZE, TIME, horizon, time_text
from psgdsim.core.evaluation_grid import is_resolved
from psgdsim.report.metrics import Quantity, metric_over
from psgdsim.report.units import bytes_text
from psgdsim.runs.results import StoredRun
from psgdsim.runs.results.progress import model_period
from psgdsim.scenario.stored import scenario_data

_MEGABYTE: Final = 1e6

_NEGLIGIBLE_EXCESS: Final = 1.01
"""A model that is this close after the budget stands in for the last one within it, if that was not evaluated."""


class Budget(NamedTuple):
    """A time [s], or the data that all ranks have sent [MB]."""

    quantity: Literal["time", "bytes"]
    amount: float

    def __str__(self) -> str:
        return time_text(self.amount) if self.quantity == "time" else bytes_text(self.amount * _MEGABYTE)


def parse_budget(text: object) -> Budget:
    """Return the budget of the option `at`; raise `PsgdsimError` unless it is a time or a size above 0."""
    for quantity, dimension, unit in (("time", TIME, 1.0), ("bytes", SIZE, _MEGABYTE)):
        with suppress(ValueError):
            if amount := dimension.parse(text):
                return Budget(quantity, amount / unit)  # type: ignore[arg-type]
    raise PsgdsimError(f"at: expected a time or a size above 0, such as '1 s' or '10 MB'; got {format_value(text)}")


def own_budget(run: StoredRun) -> Budget | None:
    """Return a run's `max_time`, if that has ended the run."""
    if run.summary.get("ended_by") != "max_time":
        return None
    return Budget("time", TIME.parse(scenario_data(run.folder)["max_time"]))


def check_budget(runs: Sequence[StoredRun], budget: Budget) -> None:
    """Raise `PsgdsimError` if a run has not recorded the quantity of a budget."""
    for run in runs:
        if is_protected(run.summary):
            raise PsgdsimError(f"at: {run.folder} is a real private run, which records no {budget.quantity}")


class ScoreWithin(NamedTuple):
    """A run's last evaluation within a budget; its values are NaN if there is none.

    Attributes:
        value: the value of the metric.
        step: the step of the evaluation.
        next_value: the value at the next evaluation if the last model within the budget may be much later than this
            one; else None.
    """

    value: float
    step: float
    next_value: float | None = None


def score_within(run: StoredRun, metric: str, budget: Budget) -> ScoreWithin:
    """Return a metric of a run's last model within a budget."""
    spent, values = metric_over(run, metric, budget.quantity)
    steps, _ = metric_over(run, metric, "step")
    num_within = int(np.searchsorted(spent, horizon(budget.amount), side="right"))
    last = ScoreWithin(float(values[num_within - 1]), steps[num_within - 1]) if num_within else _NO_SCORE
    if num_within == len(steps):
        return last
    step_before, spent_before = (steps[num_within - 1], spent[num_within - 1]) if num_within else (0, 0.0)
    has_skipped_models = steps[num_within] - step_before > model_period(run)
    if not has_skipped_models:
        return last
    if spent[num_within] <= _NEGLIGIBLE_EXCESS * budget.amount:
        return ScoreWithin(float(values[num_within]), steps[num_within])
    return last if is_resolved(spent_before, budget.amount) else last._replace(next_value=float(values[num_within]))


_NO_SCORE: Final = ScoreWithin(math.nan, math.nan)


def spent_until(step_of: Callable[[StoredRun], float], metric: str, quantity: Quantity) -> Callable[[StoredRun], float]:
    """Return a measure of the time [s], bytes [MB] or steps until one of a run's evaluations."""

    def measure(run: StoredRun) -> float:
        spent = metric_over(run, metric, quantity)[0][metric_over(run, metric, "step")[0] == step_of(run)]
        return float(spent[0]) if len(spent) else math.nan

    return measure
