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

_NEGLIGIBLE_RATIO: Final = 1.01
"""A model this shortly before the budget stands in for the last one within it, if that has no score."""

_NEGLIGIBLE_CHANGE: Final = 0.005
"""If the scores of two close evaluations differ by less than this share, the first stands for the models between."""


class ComparisonBudget(NamedTuple):
    """A time [s], or the data that all ranks have sent [MB]."""

    quantity: Literal["time", "bytes"]
    amount: float

    def __str__(self) -> str:
        return time_text(self.amount) if self.quantity == "time" else bytes_text(self.amount * _MEGABYTE)


def parse_budget(text: object) -> ComparisonBudget:
    """Return the budget of the option `at`; raise `PsgdsimError` unless it is a time or a size above 0."""
    for quantity, dimension, unit in (("time", TIME, 1.0), ("bytes", SIZE, _MEGABYTE)):
        with suppress(ValueError):
            if amount := dimension.parse(text):
                return ComparisonBudget(quantity, amount / unit)  # type: ignore[arg-type]
    raise PsgdsimError(f"at: expected a time or a size above 0, such as '1 s' or '10 MB'; got {format_value(text)}")


def own_budget(run: StoredRun) -> ComparisonBudget | None:
    """Return a run's `max_time`, if that has ended the run."""
    if run.summary.get("ended_by") != "max_time":
        return None
    return ComparisonBudget("time", TIME.parse(scenario_data(run.folder)["max_time"]))


def check_budget(runs: Sequence[StoredRun], budget: ComparisonBudget) -> None:
    """Raise `PsgdsimError` if a run has not recorded the quantity of a budget."""
    for run in runs:
        if is_protected(run.summary):
            raise PsgdsimError(f"at: {run.folder} is a real private run, which records no {budget.quantity}")


class ScoreWithin(NamedTuple):
    """A run's last evaluation within a budget; its values are NaN if there is none.

    Attributes:
        value: the value of the metric.
        step: the step of the evaluation.
        next_value: the value at the next evaluation if the last model within the budget was not evaluated, and may
            have another value than this one; else None.
    """

    value: float
    step: float
    next_value: float | None = None


def score_within(run: StoredRun, metric: str, budget: ComparisonBudget) -> ScoreWithin:
    """Return a metric of a run's last model within a budget."""
    spent, values = metric_over(run, metric, budget.quantity)
    steps, _ = metric_over(run, metric, "step")
    num_within = int(np.searchsorted(spent, horizon(budget.amount), side="right"))
    last = ScoreWithin(float(values[num_within - 1]), steps[num_within - 1]) if num_within else _NO_SCORE
    if num_within == len(steps):
        return last
    step_before, spent_before = (steps[num_within - 1], spent[num_within - 1]) if num_within else (0, 0.0)
    following = ScoreWithin(float(values[num_within]), steps[num_within])
    share_of_gap = model_period(run) / (following.step - step_before or 1)
    next_model_at = spent_before + share_of_gap * (spent[num_within] - spent_before)
    if next_model_at > horizon(budget.amount):
        return last
    if budget.amount <= _NEGLIGIBLE_RATIO * spent_before:
        return last
    is_level = math.isclose(last.value, following.value, rel_tol=_NEGLIGIBLE_CHANGE)
    return last if is_level and is_resolved(spent_before, budget.amount) else last._replace(next_value=following.value)


_NO_SCORE: Final = ScoreWithin(math.nan, math.nan)


def spent_until(step_of: Callable[[StoredRun], float], metric: str, quantity: Quantity) -> Callable[[StoredRun], float]:
    """Return a measure of the time [s], bytes [MB] or steps until one of a run's evaluations."""

    def measure(run: StoredRun) -> float:
        spent = metric_over(run, metric, quantity)[0][metric_over(run, metric, "step")[0] == step_of(run)]
        return float(spent[0]) if len(spent) else math.nan

    return measure
