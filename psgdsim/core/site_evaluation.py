"""Evaluate a model on data that stays at its sites: each site scores its own samples, and the sums are merged."""

from __future__ import annotations

import itertools
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any, NoReturn

import msgspec

from psgdsim.base.errors import ProgramError
from psgdsim.base.lazy import np
from psgdsim.base.types import Params, without_worker_state
from psgdsim.core.evaluation import Evaluator, replicas_of_model, train_as_test
from psgdsim.core.metrics.base import ERROR_KEY, MISSING_SITES_KEY, STANDARD_GOALS, EvaluationRow, ModelView
from psgdsim.core.metrics.measures import MetricFailed, SamplePredictions, wrap_metric_errors
from psgdsim.core.metrics.workers import STATISTIC_SUFFIXES
from psgdsim.core.param_mismatch import explain_param_mismatch
from psgdsim.data.streams import BatchSlots
from psgdsim.models.base import TERMS_KEY


class SiteScores(msgspec.Struct, forbid_unknown_fields=True):
    """One site's scores of one model: all that an evaluation sends out of the site.

    Attributes:
        sums: for each column that is a mean, the sum of its terms at the site, and their number.
        metric_sums: the result of each metric's `sums`.
        own: the site's own value of each column of `MetricSet.of_workers`.
        num_samples: the number of test samples that `own` is from.
        problem: why a metric has failed, if one has.
    """

    sums: dict[str, tuple[float, float]] = {}
    metric_sums: dict[str, list[list[float]]] = {}
    own: dict[str, float | None] = {}
    num_samples: int = 0
    problem: str | None = None


@dataclass(frozen=True)
class SiteEvaluator(Evaluator):
    """An evaluator whose two halves may run in different processes: `score_site` at a site, and `merge` anywhere.

    Args:
        kind: the evaluator that the model and the data need.
    """

    kind: type[Evaluator] = field(default=Evaluator, kw_only=True)

    def evaluate(
        self, params: Params, replicas: Mapping[int, Params] | None = None, absent: Collection[int] = ()
    ) -> EvaluationRow:
        """Return the merged scores of all sites but the `absent` ones; this process must hold their samples."""
        ranks = [rank for rank in range(len(self.dataset.sites)) if rank not in absent]
        scores = {rank: self.score_site(rank, params, (replicas or {}).get(rank)) for rank in ranks}
        return self.merge(params, scores, replicas)

    def evaluate_all(
        self, models: Sequence[Params], replicas: Mapping[int, Sequence[Params]] | None, absent: Collection[int] = ()
    ) -> list[EvaluationRow]:
        """Return a row for each model, without the `absent` sites."""
        return [self.evaluate(model, replicas_of_model(replicas, i), absent) for i, model in enumerate(models)]

    def evaluate_worker(self, params: Params, worker: int) -> dict[str, float]:
        """Return the columns of `MetricSet.of_workers` for a model on one site's test samples, where defined."""
        with np.errstate(all="ignore"):
            own = self._own_values(self._on_test.predict(params, self._site_ids(worker, "test")))
        return {name: value for name, value in own.items() if value is not None}

    # --- at a site --------------------------------------------------------------------------------------------

    def score_site(self, rank: int, params: Params, replica: Params | None) -> SiteScores:
        """Return a site's scores of a model, and of the site's own model if that is another one."""
        scores = SiteScores()
        with (
            explain_param_mismatch("the model to evaluate", params, self.model, self.dataset),
            np.errstate(all="ignore"),
        ):
            try:
                self._fill_scores(scores, rank, params, replica)
            except MetricFailed as error:
                scores.problem = f"site {self.dataset.sites[rank].name}: {error}"
        return scores

    def _fill_scores(self, scores: SiteScores, rank: int, params: Params, replica: Params | None) -> None:
        site, test_ids = self.dataset.sites[rank], self._site_ids(rank, "test")
        predictions = None
        if not self.model.scores_clients:
            train_ids = self._site_ids(rank, "train")
            weight = self.scored_blocks[rank].weight if self.scored_blocks else site.num_train
            scale = weight / _num_samples(self.dataset.train_inputs, train_ids)
            scores.sums |= self._column_sums(self._on_train.predict(params, train_ids), "train", scale)
            predictions = self._on_test.predict(params, test_ids)
        if predictions is not None:
            scale = site.num_test / _num_samples(self.dataset.test_inputs, test_ids)
            scores.sums |= self._column_sums(predictions, "test", scale)
            scores.metric_sums = self._metric_sums(predictions, scale)
        if replica is not None or self.model.scores_clients:
            predictions = self._on_test.predict_for_worker(params, test_ids, rank, replica)
        scores.own = self._own_values(predictions)
        scores.num_samples = 0 if predictions is None else _num_samples(self.dataset.test_inputs, test_ids)

    def _site_ids(self, rank: int, split: str) -> np.ndarray:
        """Return the ids of the samples that a site evaluates, ascending; `max_rows` holds for each site."""
        span: range = getattr(self.dataset.sites[rank], f"{split}_ids")
        ids = self._on_test.choose_ids(getattr(self.dataset, f"{split}_inputs"), len(span))
        return np.asarray(span.start + ids)

    def _column_sums(self, found: SamplePredictions | None, split: str, scale: float) -> dict[str, tuple[float, float]]:
        """Return the sums of the columns that are means; `scale` extends them from a subsample to the whole site."""
        columns = {} if found is None else dict(found.columns)
        terms = columns.pop(f"test_{TERMS_KEY}", None)
        sums = {}
        for name, values in columns.items():
            column = split + name.removeprefix("test")
            if column in self._mean_columns and len(values):
                weight = scale * (len(values) if terms is None else float(terms.sum()))
                sums[column] = float(values.mean(dtype=float)) * weight, weight
        return sums

    def _metric_sums(self, found: SamplePredictions, scale: float) -> dict[str, list[list[float]]]:
        sums = {}
        for name, metric in self.measures.metrics.items():
            if metric.sums is not None:
                with wrap_metric_errors(name):
                    rows = np.asarray(metric.sums(found.columns[name], found.targets), float)
                    sums[name] = (scale * rows.reshape(len(rows), -1)).tolist()
        return sums

    def _own_values(self, found: SamplePredictions | None) -> dict[str, float | None]:
        return {name: self.measures.score_worker(name, found) for name in self.measures.of_workers}

    @cached_property
    def _mean_columns(self) -> set[str]:
        return {*STANDARD_GOALS, *self.measures.of_loss} - {*self.measures.unmerged}

    @cached_property
    def _on_test(self) -> Evaluator:
        return self.kind(self.model, self.dataset, self.max_rows, self.measures)

    @cached_property
    def _on_train(self) -> Evaluator:
        """An evaluator whose test samples are the training samples."""
        return self.kind(self.model, train_as_test(self.dataset), self.max_rows)

    # --- anywhere ---------------------------------------------------------------------------------------------

    def merge(
        self, params: Params, scores: Mapping[int, SiteScores], replicas: Mapping[int, Params] | None
    ) -> EvaluationRow:
        """Return the row of an evaluation, given the scores of the sites that have answered, by rank."""
        measures, ranks = self.measures, range(len(self.dataset.sites))
        answers = [scores[rank] for rank in ranks if rank in scores]
        row: EvaluationRow = {name: _total(name, answers) for name in (*STANDARD_GOALS, *measures.goals)}
        if measures.of_workers:
            own = [scores.get(rank, SiteScores()) for rank in ranks]
            table = {name: [site.own.get(name) for site in own] for name in measures.of_workers}
            row |= measures.worker_columns(table, [site.num_samples for site in own])
        if self.model.scores_clients:  # the server's model has no score of its own
            row |= {name: row[name + STATISTIC_SUFFIXES[0]] for name in measures.of_workers}
        if len(answers) < len(ranks):
            row[MISSING_SITES_KEY] = len(ranks) - len(answers)
        try:
            for problem in filter(None, (answer.problem for answer in answers)):
                raise MetricFailed(problem)
            with np.errstate(all="ignore"):
                row |= self._merge_metrics(answers) | self._measure_alone(params, row["train_loss"], replicas)
        except MetricFailed as error:
            row[ERROR_KEY] = self._log_failure(error)
        if MISSING_SITES_KEY in row:  # a total of the other sites would be that of other data
            row |= dict.fromkeys([*STANDARD_GOALS, *measures.goals])
        return row

    def _merge_metrics(self, answers: Sequence[SiteScores]) -> EvaluationRow:
        row = {}
        for name, metric in self.measures.metrics.items():
            parts = [np.array(answer.metric_sums[name]) for answer in answers if name in answer.metric_sums]
            if parts and metric.of_sums is not None:
                with wrap_metric_errors(name):  # a site has no rows for classes beyond its last
                    total = np.array([sum(rows) for rows in itertools.zip_longest(*parts, fillvalue=0.0)])
                    row[name] = float(metric.of_sums(total))
        return row

    def _measure_alone(self, params: Params, loss: Any, replicas: Mapping[int, Params] | None) -> EvaluationRow:
        """Return the metrics of the model that need no samples."""
        if not self.measures.needs_replicas:
            replicas = {}
        others = [] if replicas is None else [without_worker_state(replicas[rank]) for rank in sorted(replicas)]
        models = others if others or replicas is None else [params]
        view = ModelView(self.model, params, np.nan if loss is None else loss, models, _refuse, _refuse)
        row = {}
        for name, metric in self.measures.metrics.items():
            if metric.of_model is not None and name not in self.measures.unmerged:
                with wrap_metric_errors(name):
                    row[name] = float(metric.of_model(view))
        return row


def _num_samples(inputs: Any, ids: np.ndarray) -> int:
    return int(inputs.batch_sizes(ids).sum()) if isinstance(inputs, BatchSlots) else len(ids)


def _total(name: str, answers: Sequence[SiteScores]) -> float | None:
    """Return a column's mean over the samples of all sites."""
    pairs = [answer.sums[name] for answer in answers if name in answer.sums]
    weight = sum(weight for _, weight in pairs)
    return sum(total for total, _ in pairs) / weight if weight else None


def _refuse() -> NoReturn:
    raise ProgramError("it needs all samples in one place, but they stay at their sites")
