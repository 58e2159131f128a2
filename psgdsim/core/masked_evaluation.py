"""Evaluate a language model on data whose targets are -1 wherever a token does not count."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from functools import cached_property
from typing import Any, Final

from psgdsim.base.arrays import trees
from psgdsim.base.lazy import np
from psgdsim.base.types import Array, Params
from psgdsim.base.xla.jit import cached_jit
from psgdsim.core.evaluation import Evaluator, padded_batches
from psgdsim.core.metrics.base import WORKERS_KEY, EvaluationRow
from psgdsim.core.metrics.measures import SamplePredictions
from psgdsim.models import layers

_SAMPLE_COLUMN: Final = ".sample"
"""The column with the sample of each token."""


@dataclass(frozen=True)
class MaskedEvaluator(Evaluator):
    """An evaluator over the unmasked tokens: metrics get one row per token instead of one per sample."""

    def _mean_metrics(self, params: Params, inputs: Array, targets: np.ndarray) -> tuple[float | None, float | None]:
        if len(inputs) == 0:
            return None, None
        columns = self._predict_tokens(params, inputs, targets, self._evaluated_ids(inputs), has_metrics=False).columns
        return float(columns["test_loss"].mean(dtype=float)), float(columns["test_accuracy"].mean(dtype=float))

    def _predict(self, params: Params, ids: np.ndarray) -> SamplePredictions:
        has_metrics = any(metric.score is not None for metric in self.measures.metrics.values())
        return self._predict_tokens(
            params, self.dataset.test_inputs, self.dataset.test_targets, ids, has_metrics=has_metrics
        )

    def _select_predictions(
        self, predictions: SamplePredictions, _ids: np.ndarray, shard: np.ndarray
    ) -> SamplePredictions:
        starts, ends = (np.searchsorted(predictions.columns[_SAMPLE_COLUMN], shard, side) for side in ("left", "right"))
        return predictions.select(np.concatenate([np.arange(*span) for span in zip(starts, ends, strict=True)]))

    def _measure_predictions(self, params: Params, replicas: Mapping[int, Params]) -> EvaluationRow:
        row = super()._measure_predictions(params, replicas)
        if WORKERS_KEY in row:
            pairs = zip(row[WORKERS_KEY]["samples"], self._evaluated_shards, strict=True)
            row[WORKERS_KEY]["samples"] = [len(shard) if num_tokens else 0 for num_tokens, shard in pairs]
        return row

    def _predict_tokens(
        self, params: Params, inputs: Array, targets: np.ndarray, ids: np.ndarray, *, has_metrics: bool
    ) -> SamplePredictions:
        batches, truths = [], []
        for part, padded in padded_batches(ids, self._rows_per_call(params, inputs, targets)):
            rows, positions = np.nonzero(targets[part] >= 0)
            losses, hits = trees.to_host(self._token_scores(params, inputs[padded], targets[padded]))
            truths.append(targets[part][rows, positions])
            token_scores = {"test_loss": losses[rows, positions], "test_accuracy": hits[rows, positions]}
            batches.append(token_scores | {_SAMPLE_COLUMN: part[rows]})
            if has_metrics:
                outputs = np.asarray(self._predict_batch(params, inputs[padded], targets[padded])[0])
                batches[-1] |= self.measures.reduce(outputs[rows, positions], truths[-1])
        columns = {name: np.concatenate([batch[name] for batch in batches]) for name in batches[0]}
        return SamplePredictions(np.concatenate(truths), columns)

    @cached_property
    def _token_scores(self) -> Any:
        model, prepared = self.model, self.model.setup.prepared

        def token_scores(params: Params, inputs: Array, targets: Array) -> Any:
            if prepared is not None and prepared.token_scores is not None:
                return prepared.token_scores(params, inputs, targets)
            outputs = model.apply(params, inputs)
            return layers.cross_entropy(outputs, targets), layers.is_argmax(outputs, targets)

        return cached_jit(model, token_scores)
