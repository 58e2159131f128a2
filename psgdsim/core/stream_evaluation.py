"""Evaluate a PyTorch model on streams, whose batches cannot be cut or mixed."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from psgdsim.base.lazy import np
from psgdsim.base.types import Array, Params
from psgdsim.core.custom_loss_evaluation import CustomLossEvaluator


@dataclass(frozen=True)
class StreamEvaluator(CustomLossEvaluator):
    """An evaluator that weights batches by sample count; in `BatchSlots` all batches have equally many ids."""

    def _score_samples(self, params: Params, inputs: Array, targets: Array, ids: np.ndarray) -> dict[str, np.ndarray]:
        scores = super()._score_samples(params, inputs, targets, ids)
        return {name: values[:: inputs.width].repeat(inputs.batch_sizes(ids)) for name, values in scores.items()}

    def _num_samples(self, inputs: Array, ids: np.ndarray) -> int:
        return int(inputs.batch_sizes(ids).sum())

    def _predict(self, params: Params, ids: np.ndarray) -> Any:
        predictions = super()._predict(params, ids)
        slots: Any = self.dataset.test_inputs
        return predictions and predictions._replace(targets=np.zeros(slots.batch_sizes(ids).sum(), np.int32))
