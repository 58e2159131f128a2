"""The metric interface, and the rows of an evaluation."""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import groupby
from typing import Any, Final, Literal, NamedTuple

from psgdsim.base.lazy import np
from psgdsim.base.parts.registry import PartRegistry
from psgdsim.base.types import Params
from psgdsim.core.metrics.positive import PositiveClass
from psgdsim.data.base import Dataset
from psgdsim.models.base import Model

Goal = Literal["max", "min"]

EvaluationRow = dict[str, Any]
"""The result of evaluating one model: a number or None for each metric, and possibly `WORKERS_KEY` and `ERROR_KEY`."""

WORKERS_KEY: Final = "workers"
"""The key of a row's values per worker: for `samples` and each metric, a list with one entry per worker."""

ERROR_KEY: Final = "problem"
"""The key of a row's error message, if a metric has failed."""

MISSING_SITES_KEY: Final = "missing_sites"
"""The key of the number of sites that were away, if any; such a row has no totals, and uses up no patience."""

RESULT_KEY: Final = "is_result"
"""In a run of several models, the key that is 1 for the models whose mean metrics are the result, and otherwise 0."""

STANDARD_GOALS: Final[Mapping[str, Goal]] = {"train_loss": "min", "test_loss": "min", "test_accuracy": "max"}
"""The metrics that every evaluation reports."""

_NON_METRIC_KEYS: Final = frozenset({"time", "step", "model", RESULT_KEY, WORKERS_KEY, ERROR_KEY})

RESERVED_NAMES: Final = frozenset(
    {
        *STANDARD_GOALS,
        *_NON_METRIC_KEYS,
        "worker",
        "samples",
        "loss",
        "bytes",
        "staleness",
        "time_s",
        "wall_s",
        "steps",
        "nbytes",
    }
    | {"status", "error", "folder", "ended_by", "seed", "name", "test_perplexity"}
)
"""Names that tables and trackers use for other columns."""


@dataclass(frozen=True)
class ModelView:
    """The argument of `Metric.of_model`.

    Attributes:
        model: the model's functions.
        params: the model's parameters.
        train_loss: the mean loss on the evaluated training samples.
        replicas: the parameters of each worker, for a metric with `needs_replicas`; only one entry if all workers have
            the same, and none if unknown.
        gradient: `() -> gradient` of the mean training loss over the evaluated samples, as a list of arrays.
        min_loss: `() -> loss`, the result of `Facts.min_loss` for the evaluated samples.
    """

    model: Model
    params: Params
    train_loss: float
    replicas: Sequence[Params]
    gradient: Callable[[], list[np.ndarray]]
    min_loss: Callable[[], float]


@dataclass(frozen=True)
class Metric:
    """A number that each evaluation reports; NaN means undefined. Give either `score` or `of_model`.

    Args:
        score: `(outputs, targets) -> number`, of numpy arrays with one row per test sample. The outputs of a classifier
            are logits. With `evaluate.per_worker`, `score` is also called with the samples of each worker, where a
            `ValueError` counts as undefined.
        goal: `max` if larger values are better, `min` if smaller values are.
        per_sample: `(outputs, targets) -> array` with one row per sample. Applied to each batch; `score` gets
            the results instead of the outputs, which for a language model may not fit into memory.
        of_model: `(ModelView) -> number`, for a metric that does not use the test samples.
        name: the metric's column; by default the registered name.
        needs_classes: whether the outputs must be logits, `(*targets.shape, classes)`, or one score per sample.
        needs_replicas: whether `of_model` reads `ModelView.replicas`, which must be collected from the workers.
        check: `(model)`; raises a `ValueError` if the metric does not apply to the model.
        for_data: `(dataset) -> Metric`, for a metric that depends on the data, such as on `class_names`. The result
            replaces this metric.
        positive: the class that is scored against the rest, which the run reports.
        sums: for data at sites: `(outputs, targets) -> matrix`, with the arguments of `score`. The sites' matrices are
            added, with zeros for missing rows. Without it, only each site has a `score`.
        of_sums: `(matrix) -> number`, the score that follows from the sum of `sums`.
        needs_samples: whether `of_model` calls `ModelView.gradient` or `min_loss`, which data at sites rules out.

    Example:
        >>> import numpy as np
        >>> error = Metric(lambda outputs, targets: np.abs(outputs - targets).mean(), goal="min")
        >>> float(error.score(np.array([1.0, 2.0]), np.array([1.0, 3.0])))
        0.5
    """

    score: Callable[[np.ndarray, np.ndarray], Any] | None = None
    goal: Goal = "max"
    per_sample: Callable[[np.ndarray, np.ndarray], np.ndarray] | None = None
    of_model: Callable[[ModelView], Any] | None = None
    name: str | None = None
    needs_classes: bool = False
    needs_replicas: bool = False
    check: Callable[[Model], None] | None = None
    for_data: Callable[[Dataset], Metric] | None = None
    positive: PositiveClass | None = None
    sums: Callable[[np.ndarray, np.ndarray], Any] | None = None
    of_sums: Callable[[np.ndarray], Any] | None = None
    needs_samples: bool = False

    @property
    def is_mergeable(self) -> bool:
        """Whether the metric has a value for data that stays at its sites."""
        return self.sums is not None if self.of_model is None else not self.needs_samples

    def __post_init__(self) -> None:
        if (self.score is None) == (self.of_model is None):
            raise ValueError(f"expected a Metric with either score or of_model; got {'both' if self.score else 'none'}")
        if (self.sums is None) != (self.of_sums is None) or (self.sums is not None and self.score is None):
            raise ValueError("sums: expected both sums and of_sums, beside score")
        if self.goal not in ("max", "min"):
            raise ValueError(f"goal: expected 'max' or 'min'; got {self.goal!r}")
        if self.name is not None and not re.fullmatch(r"[a-z][a-z0-9_]*", self.name):
            raise ValueError(f"name: expected snake_case, such as 'weighted_f1'; got {self.name!r}")


def _rename_metric(metric: Metric, name: str | None = None) -> Metric:
    """Rename a metric.

    Args:
        metric: the result of a factory.
        name: the metric's column, if not its usual name.
    """
    return metric if name is None else replace(metric, name=name)


metrics = PartRegistry("metric", product=Metric, finish=_rename_metric)
register_metric = metrics.register


def metric_values(row: Mapping[str, Any]) -> dict[str, Any]:
    """Return the metrics of an evaluation's row."""
    return {name: value for name, value in row.items() if name not in _NON_METRIC_KEYS}


def result_models(rows: Sequence[Mapping[str, Any]]) -> list[int]:
    """Return the indices of those rows of one evaluation that make up the result."""
    return [index for index, row in enumerate(rows) if row.get(RESULT_KEY, 1)]


def result_metrics(rows: Sequence[Mapping[str, Any]]) -> dict[str, Any]:
    """Return the metrics of one evaluation: those of its model, or the means over the seeds of several.

    Example:
        >>> result_metrics([{"f1": 0.25, "is_result": 1}, {"f1": 0.75, "is_result": 1}, {"f1": 1.0, "is_result": 0}])
        {'f1': 0.5}
    """
    first, *others = (metric_values(rows[index]) for index in result_models(rows))
    if not others:
        return first
    return {name: mean_over_seeds([row.get(name) for row in (first, *others)]) for name in first}


def mean_over_seeds(values: Sequence[float | None]) -> float | None:
    """Return the mean of a metric over models; None if a model has no value."""
    known = [value for value in values if value is not None]
    return sum(known) / len(known) if len(known) == len(values) else None


class MetricCriterion(NamedTuple):
    """A column of evaluations by which models are judged."""

    metric: str
    goal: Goal

    def merit(self, value: float | None) -> float:
        """Return a number that is larger for better values; minus infinity for None and NaN."""
        if value is None or math.isnan(value):
            return -math.inf
        return value if self.goal == "max" else -value

    def best(self, rows: Iterable[Mapping[str, Any]]) -> float | None:
        """Return the best result among the evaluations that the rows belong to, or None if none has a value."""
        evaluations = (list(of_step) for _, of_step in groupby(rows, lambda row: row.get("step")))
        values = (result_metrics(of_step).get(self.metric) for of_step in evaluations)
        return max(values, key=self.merit, default=None)


class BestEvaluation(NamedTuple):
    """An evaluation's result in a metric, and the model that stands for it: among several seeds, the first."""

    metric: str
    goal: Goal
    value: float
    step: int
    model: int

    @classmethod
    def from_rows(cls, criterion: MetricCriterion, step: int, rows: Sequence[EvaluationRow]) -> BestEvaluation | None:
        """Return the result in an evaluation's rows; None unless its value is finite."""
        value = criterion.best(rows)
        if value is None or not math.isfinite(value):
            return None
        return cls(*criterion, value, step, result_models(rows)[0])

    def beats(self, other: BestEvaluation | None) -> bool:
        """Whether this model is better than another one; of two equally good ones, the earlier is better."""
        merit = MetricCriterion(self.metric, self.goal).merit
        return other is None or (merit(self.value), -self.step) > (merit(other.value), -other.step)
