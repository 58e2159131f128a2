"""Evaluate a language model on data whose targets are -1 wherever a token does not count."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from functools import cached_property
from typing import Any, Final

from psgdsim.base.lazy import jax, np
from psgdsim.base.types import Array, Params
from psgdsim.base.xla.jit import jit_of
from psgdsim.core.evaluation import Evaluator, in_parts
from psgdsim.core.metrics.base import WORKERS, Row
from psgdsim.core.metrics.measures import Predictions
from psgdsim.models import layers

_SAMPLE: Final = ".sample"
"""The column with the sample of each token."""


@dataclass(frozen=True)
class MaskedEvaluator(Evaluator):
    """An evaluator over the unmasked tokens: metrics get one row per token instead of one per sample."""

    def _mean_metrics(self, params: Params, inputs: Array, targets: np.ndarray) -> tuple[float | None, float | None]:
        if len(inputs) == 0:
            return None, None
        found = self._tokens(params, inputs, targets, self._ids(inputs), has_metrics=False).columns
        return float(found["test_loss"].mean(dtype=float)), float(found["test_accuracy"].mean(dtype=float))

    def _predict(self, params: Params, ids: np.ndarray) -> Predictions:
        has_metrics = any(metric.score is not None for metric in self.measures.metrics.values())
        return self._tokens(params, self.dataset.test_inputs, self.dataset.test_targets, ids, has_metrics=has_metrics)

    def _share(self, found: Predictions, _ids: np.ndarray, own: np.ndarray) -> Predictions:
        starts, ends = (np.searchsorted(found.columns[_SAMPLE], own, side) for side in ("left", "right"))
        return found.of(np.concatenate([np.arange(*each) for each in zip(starts, ends, strict=True)]))

    def _measure_predictions(self, params: Params, replicas: Mapping[int, Params]) -> Row:
        row = super()._measure_predictions(params, replicas)
        if WORKERS in row:
            pairs = zip(row[WORKERS]["samples"], self._evaluated_shards, strict=True)
            row[WORKERS]["samples"] = [len(own) if num_tokens else 0 for num_tokens, own in pairs]
        return row

    def _tokens(
        self, params: Params, inputs: Array, targets: np.ndarray, ids: np.ndarray, *, has_metrics: bool
    ) -> Predictions:
        batches, truths = [], []
        for part, padded in in_parts(ids, self._rows_per_call(params, inputs, targets)):
            rows, places = np.nonzero(targets[part] >= 0)
            losses, hits = jax.device_get(self._token_scores(params, inputs[padded], targets[padded]))
            truths.append(targets[part][rows, places])
            batches.append(
                {"test_loss": losses[rows, places], "test_accuracy": hits[rows, places], _SAMPLE: part[rows]}
            )
            if has_metrics:
                outputs = np.asarray(self._predict_batch(params, inputs[padded], targets[padded])[0])
                batches[-1] |= self.measures.reduce(outputs[rows, places], truths[-1])
        columns = {name: np.concatenate([each[name] for each in batches]) for name in batches[0]}
        return Predictions(np.concatenate(truths), columns)

    @cached_property
    def _token_scores(self) -> Any:
        model, prepared = self.model, self.model.setup.prepared

        def token_scores(params: Params, inputs: Array, targets: Array) -> Any:
            if prepared is not None and prepared.token_scores is not None:
                return prepared.token_scores(params, inputs, targets)
            outputs = model.apply(params, inputs)
            return layers.cross_entropy(outputs, targets), layers.is_argmax(outputs, targets)

        return jit_of(model, token_scores)
