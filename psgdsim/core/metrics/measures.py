"""The metrics that a scenario asks for, and their scores on a model's predictions."""

from __future__ import annotations

import math
from collections.abc import Hashable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple

from psgdsim.base.errors import PsgdsimError, format_error, format_value
from psgdsim.base.grouping import group_pairs
from psgdsim.base.lazy import np
from psgdsim.base.user_code.repeatable import RepeatableFunction
from psgdsim.base.user_code.sources import is_built_in
from psgdsim.core.metrics.base import (
    RESULT_KEY,
    STANDARD_GOALS,
    WORKERS_KEY,
    EvaluationRow,
    Goal,
    Metric,
    MetricCriterion,
    mean_over_seeds,
)
from psgdsim.core.metrics.mean_model import DISTANCE_COLUMN
from psgdsim.core.metrics.workers import STATISTIC_SUFFIXES, worker_statistics
from psgdsim.core.privacy import EPSILON_COLUMN, PrivacyAccountant
from psgdsim.data.base import Dataset


class MetricFailed(PsgdsimError):
    """A metric has raised an error, or returned something else than a number."""


@contextmanager
def wrap_metric_errors(name: str) -> Iterator[None]:
    """Report any error in a block as a failure of a metric."""
    try:
        yield
    except Exception as error:  # user code can raise anything
        raise MetricFailed(f"metric {name!r} failed: {format_error(error)}") from error


class SamplePredictions(NamedTuple):
    """The targets of test samples, and the outputs that each metric needs, one row per sample."""

    targets: np.ndarray
    columns: Mapping[str, np.ndarray]

    def select(self, indices: np.ndarray) -> SamplePredictions:
        """Return the predictions of the samples at the given indices."""
        return SamplePredictions(
            self.targets[indices], {name: column[indices] for name, column in self.columns.items()}
        )


def _repeatable(metric: Metric, seed: int) -> Metric:
    """Return a metric whose value does not depend on the evaluations before it, which differ between the modes."""
    functions = {name: getattr(metric, name) for name in ("score", "per_sample", "of_model")}
    users = {name: function for name, function in functions.items() if function and not is_built_in(function)}
    seeded: dict[str, Any] = {name: RepeatableFunction("it", seed, function) for name, function in users.items()}
    return replace(metric, **seeded)


@dataclass(frozen=True)
class MetricSet:
    """The values that an evaluation reports besides loss and accuracy.

    Args:
        metrics: the metrics by column name.
        of_workers: the columns that are also computed for each worker; empty without `evaluate.per_worker` or
            personal models.
        test_shards: the ids of each worker's test samples, for the columns in `of_workers`.
        needs_replicas: whether workers have different models, and an evaluation needs every worker's model.
        scores_mean: whether workers have different models, whose mean is the run's result.
        settings: the setting of each trained model; see `Models.settings`.
        of_loss: the goal of each further value of a model's `UserLoss`, by column name.
        is_private: whether the strategy declares a privacy budget.
        scores_own_models: whether clients with local parameters also score their models before the server averages.
        accountant: the privacy accountant, which gives the column `epsilon`.
        public_columns: the only scores that a real private run reports; None in any other run.
        unmerged: the columns that have no total, because the data stays at its sites and their sums do not give one.
    """

    metrics: Mapping[str, Metric] = field(default_factory=dict)
    of_workers: Sequence[str] = ()
    test_shards: Sequence[np.ndarray] = ()
    needs_replicas: bool = False
    scores_mean: bool = False
    settings: Sequence[Hashable] = ()
    of_loss: Mapping[str, Goal] = field(default_factory=dict)
    is_private: bool = False
    scores_own_models: bool = False
    accountant: PrivacyAccountant | None = None
    unmerged: Sequence[str] = ()
    public_columns: Sequence[str] | None = None

    @property
    def reads_workers(self) -> bool:
        """Whether an evaluation begins by collecting the workers' models."""
        return self.needs_replicas or self.scores_mean

    @property
    def goals(self) -> dict[str, Goal]:
        """The goal of each additional column of an evaluation."""
        goals = {**self.of_loss, **{name: metric.goal for name, metric in self.metrics.items()}}
        if self.scores_mean:
            goals[DISTANCE_COLUMN] = "min"
        if self.is_private:
            goals[EPSILON_COLUMN] = "min"
        all_goals = {**STANDARD_GOALS, **goals}
        return goals | {name + suffix: all_goals[name] for name in self.of_workers for suffix in STATISTIC_SUFFIXES}

    def after(self, step: int, rows: Sequence[EvaluationRow], distances: Sequence[float] = ()) -> list[EvaluationRow]:
        """Return the rows of an evaluation with the columns that need no samples, and without secrets.

        `distances` has each `MeanModel.distance`, and is empty if all workers have the same models.
        """
        if self.scores_mean:
            rows = [row | {DISTANCE_COLUMN: distances[i] if distances else 0.0} for i, row in enumerate(rows)]
        if len(rows) > 1:
            rows = self._mark_result(rows)
        if (public := self.public_columns) is not None:
            rows = [dict.fromkeys(STANDARD_GOALS) | {name: row.get(name) for name in public} for row in rows]
        return [
            row | ({} if self.accountant is None else {EPSILON_COLUMN: self.accountant.epsilon(step)}) for row in rows
        ]

    def _mark_result(self, rows: Sequence[EvaluationRow]) -> list[EvaluationRow]:
        """Mark the seeds of the setting with the lowest mean training loss; the test samples choose nothing."""
        settings = self.settings if len(self.settings) == len(rows) else [None] * len(rows)
        losses = group_pairs(zip(settings, (row.get("train_loss") for row in rows), strict=True))
        merit = MetricCriterion("train_loss", "min").merit
        chosen = max(losses, key=lambda setting: merit(mean_over_seeds(losses[setting])))
        return [row | {RESULT_KEY: int(setting == chosen)} for row, setting in zip(rows, settings, strict=True)]

    def for_data(self, dataset: Dataset, seed: int = 0) -> MetricSet:
        """Return the measures with `for_data` applied, and seeded; a `ValueError` says what does not fit."""
        fitted = {name: metric.for_data(dataset) for name, metric in self.metrics.items() if metric.for_data}
        metrics = {**self.metrics, **fitted}
        return replace(self, metrics={name: _repeatable(metric, seed) for name, metric in metrics.items()})

    @property
    def positive_classes(self) -> dict[str, str]:
        """The name of the positive class of each metric that has one."""
        return {name: metric.positive.name for name, metric in self.metrics.items() if metric.positive}

    def lines(self) -> Iterator[str]:
        """Yield the lines to print before the first step."""
        for name, metric in self.metrics.items():
            if (positive := metric.positive) is not None:
                guess = f", {positive.reason}; the metric's key `positive` chooses another" if positive.reason else ""
                yield f"{name}: the positive class is {format_value(positive.name)}{guess}"

    def reduce(self, outputs: np.ndarray, targets: np.ndarray) -> dict[str, np.ndarray]:
        """Return each scored metric's values for a batch: the result of `per_sample`, or the outputs."""
        columns = {}
        for name, metric in self.metrics.items():
            if metric.score is not None:
                with wrap_metric_errors(name):
                    columns[name] = np.asarray(metric.per_sample(outputs, targets)) if metric.per_sample else outputs
                    if columns[name].shape[:1] != targets.shape[:1]:
                        raise ValueError(
                            f"expected {len(targets)} rows from per_sample; got shape {columns[name].shape}"
                        )
        return columns

    def score(self, name: str, found: SamplePredictions) -> float:
        """Return the value of a metric, or of `test_loss` or `test_accuracy`."""
        score: Any = self.metrics[name].score if name in self.metrics else lambda values, _: values.mean(dtype=float)
        with wrap_metric_errors(name):
            return float(score(found.columns[name], found.targets))

    def score_workers(self, shares: Sequence[SamplePredictions | None]) -> EvaluationRow:
        """Return the statistics over workers and each worker's values; a worker without predictions has no value."""
        table = {name: [self.score_worker(name, share) for share in shares] for name in self.of_workers}
        return self.worker_columns(table, [0 if share is None else len(share.targets) for share in shares])

    def worker_columns(self, table: Mapping[str, list[float | None]], samples: list[int]) -> EvaluationRow:
        """Return the result of `score_workers`, given each column's values and the numbers of samples, by rank."""
        row: EvaluationRow = {}
        for name, values in table.items():
            row |= worker_statistics(name, self.goals[name + STATISTIC_SUFFIXES[0]], values)
        return row | {WORKERS_KEY: {"samples": samples, **table}}

    def score_worker(self, name: str, share: SamplePredictions | None) -> float | None:
        """Return a worker's value of a column; None where it is undefined."""
        try:
            value = math.nan if share is None else self.score(name, share)
        except MetricFailed as error:
            if not isinstance(error.__cause__, ValueError):  # how libraries refuse samples that lack a class
                raise
            return None
        return None if math.isnan(value) else value
