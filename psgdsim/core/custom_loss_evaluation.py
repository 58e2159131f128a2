"""Evaluate a model whose loss and metrics the user's PyTorch code computes from whole batches."""

from __future__ import annotations

from dataclasses import dataclass
from functools import cached_property
from typing import Any

from psgdsim.base.lazy import np
from psgdsim.base.types import BROADCAST, WORKER_STATE, Array, Params, without_worker_state
from psgdsim.base.xla.jit import cached_jit
from psgdsim.core.evaluation import MAX_STREAMED_EVAL_ROWS, Evaluator
from psgdsim.core.metrics.base import EvaluationRow
from psgdsim.core.metrics.measures import SamplePredictions
from psgdsim.core.metrics.workers import STATISTIC_SUFFIXES
from psgdsim.models.base import TERMS_KEY, ScoredClient, UserLoss, batch_key


@dataclass(frozen=True)
class CustomLossEvaluator(Evaluator):
    """An evaluator that averages over consecutive batches of the training's size, weighted by size."""

    @property
    def _user_loss(self) -> UserLoss:
        assert self.model.own_loss is not None
        return self.model.own_loss

    def _standard_metrics(self, params: Params) -> EvaluationRow:
        data, row = self.dataset, dict.fromkeys(["train_loss", "test_loss", "test_accuracy"])
        if self._user_loss.is_personal:
            return row
        splits = ("train", data.train_inputs, data.train_targets), ("test", data.test_inputs, data.test_targets)
        for split, inputs, targets in splits[1:] if self.is_brief else splits:
            scores = self._score_samples(params, inputs, targets, self._evaluated_ids(inputs))
            for name, values in scores.items():
                if name != TERMS_KEY:
                    row[f"{split}_{name}"] = float(values.mean()) if len(values) else None
        return row

    def _score_samples(self, params: Params, inputs: Array, targets: Array, ids: np.ndarray) -> dict[str, np.ndarray]:
        ids = self._usable_ids(ids)
        return self._user_loss.scores(params, inputs[ids], targets[ids], self._num_samples(inputs, ids))

    def _usable_ids(self, ids: np.ndarray) -> np.ndarray:
        return ids[: len(ids) - len(ids) % self._user_loss.rows] if self._user_loss.needs_full_batches else ids

    def _sample_limit(self, inputs: Array) -> int:
        return super()._sample_limit(inputs) if self._user_loss.is_whole else self.max_rows or MAX_STREAMED_EVAL_ROWS

    def _gradient_batches(self, _params: Params, ids: np.ndarray) -> list[np.ndarray]:
        ids, rows = self._usable_ids(ids), self._user_loss.rows
        batches = [ids[start : start + rows] for start in range(0, len(ids), rows)]
        return batches[:-1] if len(batches[-1]) == 1 < rows and batches[:-1] else batches  # it cannot be normalised

    def _measure_predictions(self, params: Params, replicas: Any) -> EvaluationRow:
        def predict_shard(worker: int, shard: np.ndarray) -> Any:
            if replicas and worker not in replicas:
                return None
            return self.predict_for_worker(params, shard, worker, replicas.get(worker))

        if not self.measures.of_workers:
            return {}
        row = self.measures.score_workers([predict_shard(*pair) for pair in enumerate(self._evaluated_shards)])
        if self._user_loss.is_personal:  # the server's model has no score of its own
            row |= {name: row[name + STATISTIC_SUFFIXES[0]] for name in self.measures.of_workers}
        return row

    def predict_for_worker(
        self, params: Params, ids: np.ndarray, worker: int, replica: Params | None, /
    ) -> SamplePredictions | None:
        """Return the predictions of a worker's own model, or of the user's `evaluate` for that worker."""
        return self.predict(self._worker_inputs(worker, params, replica), ids)

    def _worker_inputs(self, worker: int, params: Params, replica: Params | None) -> Params:
        """Return the model that scores a worker, with the worker's state if the user's `evaluate` takes that."""
        own = params if replica is None else self.with_state(without_worker_state(replica))
        if not self._user_loss.is_personal:
            return own
        state, broadcast = ((replica or {}).get(key, np.zeros(0, np.uint8)) for key in (WORKER_STATE, BROADCAST))
        return own | ScoredClient(worker, len(self._evaluated_shards), state, broadcast).as_inputs()

    def _measure_model(self, params: Params, loss: Any, replicas: Any) -> EvaluationRow:
        models = replicas and {rank: without_worker_state(replica) for rank, replica in replicas.items()}
        return super()._measure_model(params, loss, models)

    def _predict(self, params: Params, ids: np.ndarray) -> Any:
        data, ids = self.dataset, self._usable_ids(ids)
        scores = self._score_samples(params, data.test_inputs, data.test_targets, ids)
        return SamplePredictions(ids, {f"test_{name}": values for name, values in scores.items()}) if len(ids) else None

    @property
    def _state_rows(self) -> int:
        return self._user_loss.rows

    def _state_after(self, params: Params, ids: np.ndarray) -> Any:
        return self._next_state(params, self.dataset.train_inputs[ids], self.dataset.train_targets[ids], ids)

    @cached_property
    def _next_state(self) -> Any:
        prepared: Any = self.model.setup.prepared

        def next_state(params: Params, inputs: Array, targets: Array, ids: Array) -> Any:
            return prepared.mean_loss(params, inputs, targets, ids, batch_key(ids))[1]

        return cached_jit(self.model, next_state)
