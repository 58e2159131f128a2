"""Evaluate a model's loss, accuracy and other metrics over a data set."""

from __future__ import annotations

import math
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property, partial
from operator import itemgetter
from typing import Any

from psgdsim.base import rng
from psgdsim.base.arrays import trees
from psgdsim.base.lazy import jax, jnp, np
from psgdsim.base.output.log import logger
from psgdsim.base.types import Array, Params
from psgdsim.base.xla.jit import cached_jit
from psgdsim.core.metrics.base import ERROR_KEY, WORKERS_KEY, EvaluationRow, ModelView
from psgdsim.core.metrics.measures import MetricFailed, MetricSet, SamplePredictions, wrap_metric_errors
from psgdsim.core.param_mismatch import explain_param_mismatch
from psgdsim.data.base import Dataset
from psgdsim.data.blocks.weights import ScoredBlock
from psgdsim.data.streams import MAX_STREAMED_EVAL_ROWS, BatchSlots, is_streamed
from psgdsim.models.base import TERMS_KEY, Model, batch_key, split_state

__all__ = ["MAX_STREAMED_EVAL_ROWS", "Evaluator", "MetricSet"]

EVALUATION_ROWS = 8192
"""Samples per call during evaluation; bounds the memory for activations."""

MAX_OUTPUTS = 2**23
"""The maximum number of outputs per call; for language models, this bounds the samples per call."""

MAX_PIXELS = 2**17
"""The pixels per call of a convolutional network; with more, the activations take gigabytes, and twice the time."""

STATE_ROWS = 32
"""The size of the batches from which a model's state is recomputed."""

MAX_VALUES = 2**28
"""If samples times parameters exceeds this, an evaluation uses the model's `expected_loss`, if any."""

BACKWARD_FACTOR = 8
"""A gradient call keeps the activations of all layers, and so gets fewer samples by this factor."""

MAX_KEPT_OUTPUTS = 2**28
"""The maximum number of outputs that are kept for a metric without `per_sample`."""


@dataclass(frozen=True)
class Evaluator:
    """Evaluates models.

    Args:
        max_rows: the maximum number of samples; a larger set is subsampled at random, the same way every time.
        measures: further values to report.
        scored_blocks: the blocks of training samples with their weights; empty if all samples count the same.
        is_brief: whether the training samples are left out.
    """

    model: Model
    dataset: Dataset
    max_rows: int | None = None
    measures: MetricSet = field(default_factory=MetricSet)
    scored_blocks: tuple[ScoredBlock, ...] = field(default=(), kw_only=True, compare=False)
    is_brief: bool = field(default=False, kw_only=True)

    @cached_property
    def brief(self) -> Evaluator:
        """The evaluator that scores only the test samples."""
        return replace(self, is_brief=True, scored_blocks=())

    def evaluate(self, params: Params, replicas: Mapping[int, Params] | None = None) -> EvaluationRow:
        """Return `train_loss`, `test_loss`, `test_accuracy` and the measures; None where not applicable.

        A metric that fails does not raise, so that the training is not lost; the error is in the row.

        Args:
            params: the parameters.
            replicas: each worker's parameters, by rank, if needed by the measures; empty if all workers have `params`,
                and None if unknown.
        """
        with explain_param_mismatch("the model to evaluate", params, self.model, self.dataset):
            full_params = self.with_state(params)
            row = self._standard_metrics(full_params)
            row |= {name: mean for name, mean in self._means_over_blocks(full_params).items() if name in row}
        row |= {name: row.get(name) for name in self.measures.goals}
        try:
            with np.errstate(all="ignore"):  # a model that has diverged
                row |= self._measure_model(params, row["train_loss"], replicas if self.measures.needs_replicas else {})
                row |= self._measure_predictions(full_params, replicas or {})
        except MetricFailed as error:
            row[ERROR_KEY] = self._log_failure(error)
        return row

    def _log_failure(self, error: MetricFailed) -> str:
        """Log the first failure of a metric, and return the message."""
        if not self._logged_errors:
            logger.info(f"{error}; the training continues")
        self._logged_errors.add(str(error))
        return str(error)

    def evaluate_all(
        self,
        models: Sequence[Params],
        replicas: Mapping[int, Sequence[Params]] | None,
        absent: Collection[int] = (),  # noqa: ARG002
    ) -> list[EvaluationRow]:
        """Return a row for each model.

        Args:
            models: the models.
            replicas: all models of each worker; otherwise as in `evaluate`.
            absent: the workers that are down, whose samples count nevertheless unless they stay at sites.
        """
        return [self.evaluate(model, replicas_of_model(replicas, i)) for i, model in enumerate(models)]

    def predict(self, params: Params, ids: np.ndarray) -> SamplePredictions | None:
        """Return the predictions for the test samples `ids`; None if there are none."""
        return self._predict(params, ids) if len(ids) else None

    def predict_for_worker(
        self, params: Params, ids: np.ndarray, _worker: int, replica: Params | None, /
    ) -> SamplePredictions | None:
        """Return the predictions of a worker's own model, if it has one."""
        return self.predict(params if replica is None else self.with_state(replica), ids)

    def evaluate_worker(self, params: Params, worker: int) -> dict[str, float]:
        """Return the columns of `MetricSet.of_workers` for a model on one worker's test samples, where defined."""
        shard = self._evaluated_shards[worker]
        with np.errstate(all="ignore"):
            row = self.measures.score_workers([self._predict(self.with_state(params), shard) if len(shard) else None])
        return {name: value for name in self.measures.of_workers if (value := row[WORKERS_KEY][name][0]) is not None}

    @cached_property
    def _logged_errors(self) -> set[str]:
        return set()

    def with_state(self, params: Params) -> Any:
        """Return the parameters with the model state; unless that is the one to score, it is recomputed."""
        if self.model.stateful_apply is None:
            return params
        trained, state = split_state(params)
        if state and not self.model.recomputes_state:
            return params
        params, size = jax.device_put(trained), (self.model.facts.state_batches, self._state_rows)
        for ids in rng.stream(0, "model state").integers(len(self.dataset.train_inputs), size=size):
            params |= self._state_after(params, ids)
        return params

    @property
    def _state_rows(self) -> int:
        return STATE_ROWS

    def _state_after(self, params: Params, ids: np.ndarray) -> Any:
        return self._next_state(params, self.dataset.train_inputs[ids], ids)

    @cached_property
    def _next_state(self) -> Any:
        train: Any = self.model.stateful_apply

        def next_state(params: Params, inputs: Array, ids: Array) -> Any:
            return train(params, inputs, batch_key(ids))[1]

        return cached_jit(self.model, next_state)

    def _standard_metrics(self, params: Params) -> EvaluationRow:
        train_loss = None
        if not self.is_brief:
            train_loss, _ = self._mean_metrics(params, self.dataset.train_inputs, self.dataset.train_targets)
        test_loss, accuracy = self._mean_metrics(params, self.dataset.test_inputs, self.dataset.test_targets)
        return {"train_loss": train_loss, "test_loss": test_loss, "test_accuracy": accuracy}

    def _means_over_blocks(self, params: Params) -> dict[str, float]:
        """Return the columns of the training samples, with the weights of `scored_blocks`."""
        own_loss = self.model.own_loss
        if own_loss is not None and own_loss.is_whole:  # the user's `evaluate` scores a split as a whole
            return {}
        means: list[dict[str, float]] = []
        weights = []
        for ids, weight in self._evaluated_blocks:
            if (predictions := self._on_train.predict(params, ids)) is not None:
                columns = dict(predictions.columns)
                terms = columns.pop(f"test_{TERMS_KEY}", None)
                num_terms = len(predictions.targets) if terms is None else terms.sum()
                means.append({name: values.mean(dtype=float) for name, values in columns.items()})
                weights.append(weight * num_terms / self._num_samples(self.dataset.train_inputs, ids))
        return {
            name.replace("test_", "train_", 1): float(np.average([mean[name] for mean in means], weights=weights))
            for name in (means[0] if means else ())
        }

    def _num_samples(self, inputs: Array, ids: np.ndarray) -> int:  # noqa: ARG002
        return len(ids)

    @cached_property
    def _evaluated_blocks(self) -> list[ScoredBlock]:
        """`scored_blocks`, each with at most an equal part of the samples that an evaluation may use."""
        inputs, blocks = self.dataset.train_inputs, [block for block in self.scored_blocks if len(block.ids)]
        if not blocks or self._subsample_ids(inputs, len(inputs)) is None:
            return blocks
        limit, generator = math.ceil(self._sample_limit(inputs) / len(blocks)), rng.stream(0, "evaluation")
        return [ScoredBlock(np.sort(generator.permutation(ids)[:limit]), weight) for ids, weight in blocks]

    @cached_property
    def _on_train(self) -> Evaluator:
        """An evaluator whose test samples are the training samples."""
        return type(self)(self.model, train_as_test(self.dataset), self.max_rows)

    def _mean_metrics(self, params: Params, inputs: Array, targets: np.ndarray) -> tuple[float | None, float | None]:
        if len(inputs) == 0:
            return None, None
        if self.model.facts.expected_loss is not None and len(inputs) * _num_values(params) > MAX_VALUES:
            return float(self.model.facts.expected_loss(params)), None
        num, sample = self._rows_per_call(params, inputs, targets), self._subsample_ids(inputs, len(inputs))
        rows = len(inputs if sample is None else sample)
        parts = [
            slice(start, start + num) if sample is None else sample[start : start + num]
            for start in range(0, rows, num)
        ]
        # Read each result before the next call starts, because queued calls already hold their memory.
        sums = [[*map(float, self._sum_metrics(params, inputs[part], targets[part]))] for part in parts]
        loss = math.fsum(loss for loss, _ in sums) / rows
        if self.model.is_correct is None:
            return loss, None
        return loss, math.fsum(correct for _, correct in sums) / rows

    def _rows_per_call(self, params: Params, inputs: Array, targets: np.ndarray) -> int:
        num = EVALUATION_ROWS
        if self.model.facts.is_language or self.model.facts.classifies_texts:
            width = max(self.dataset.num_outputs, math.isqrt(_num_values(params)))  # roughly the widest layer
            num = min(num, MAX_OUTPUTS // (width * max(inputs.shape[1:2] + targets.shape[1:2])))
        if self.dataset.has_images and any(leaf.ndim == 4 for leaf in jax.tree.leaves(params)):
            num = min(num, MAX_PIXELS // math.prod(inputs.shape[1:3]))
        if is_streamed(inputs):
            num = min(num, MAX_OUTPUTS // math.prod(inputs.shape[1:]))
        return max(1, num)

    def _sample_limit(self, inputs: Array) -> int:
        return self.max_rows or (MAX_STREAMED_EVAL_ROWS if is_streamed(inputs) else len(inputs))

    def _subsample_ids(self, inputs: Array, num: int) -> np.ndarray | None:
        """Return the ids of those of `num` samples that are evaluated; None for all."""
        if isinstance(inputs, BatchSlots):  # it has only the batches that are evaluated
            return None
        limit = self._sample_limit(inputs)
        return rng.stream(0, "evaluation").choice(num, limit, replace=False) if num > limit else None

    def _evaluated_ids(self, inputs: Array) -> np.ndarray:
        """Return the ids of the samples that are evaluated, ascending."""
        return self.choose_ids(inputs, len(inputs))

    def choose_ids(self, inputs: Array, num: int) -> np.ndarray:
        """Return which of `num` samples like `inputs` are evaluated, ascending."""
        sample = self._subsample_ids(inputs, num)
        return np.arange(num) if sample is None else np.sort(sample)

    @cached_property
    def _sum_metrics(self) -> Any:
        model = self.model

        def sum_scores(outputs: Array, targets: Array) -> tuple[Any, Any]:
            correct = 0 if model.is_correct is None else jnp.sum(model.is_correct(outputs, targets))
            return jnp.sum(model.loss(outputs, targets)), correct

        def sum_metrics(params: Params, inputs: Array, targets: Array) -> tuple[Any, Any]:
            return sum_scores(model.apply(params, inputs), targets)

        if not model.is_opaque:
            return cached_jit(model, sum_metrics)
        # jax keeps no program with a callback on disk, so that program should have nothing else to compile.
        apply, scores = cached_jit(model, model.apply), cached_jit(model, sum_scores)
        return lambda params, inputs, targets: scores(apply(params, inputs), targets)

    # --- metrics of the model ---------------------------------------------------------------------------------

    def _measure_model(self, params: Params, loss: Any, replicas: Mapping[int, Params] | None) -> EvaluationRow:
        others = [] if replicas is None else [replicas[rank] for rank in sorted(replicas)] or [params]
        view = ModelView(
            self.model, params, loss, others, partial(self._train_loss_gradient, params), lambda: self._min_loss
        )
        row = {}
        for name, metric in self.measures.metrics.items():
            if metric.of_model is not None:
                with wrap_metric_errors(name):
                    row[name] = float(metric.of_model(view))
        return row

    def _train_loss_gradient(self, params: Params) -> list[np.ndarray]:
        """Return the arrays of the gradient of the mean training loss, in float64."""
        inputs, targets = self.dataset.train_inputs, self.dataset.train_targets
        expected = self.model.facts.expected_loss
        if expected is not None and len(inputs) * _num_values(params) > MAX_VALUES:
            return [np.asarray(leaf, float) for leaf in jax.tree.leaves(jax.grad(expected)(params))]
        blocks = self._evaluated_blocks or [ScoredBlock(self._evaluated_ids(inputs), 1)]
        total_weight, parts = sum(block.weight for block in blocks), []
        for ids, weight in blocks:
            batches = self._gradient_batches(params, ids.astype(np.int32))
            num_samples = sum(map(len, batches))
            parts += [(batch, weight / total_weight * len(batch) / num_samples) for batch in batches]
        total: list[np.ndarray] = []
        for part, share in parts:
            leaves = self._batch_gradient(params, inputs[part], targets[part], part)
            shares = [np.asarray(leaf, float) * share for leaf in leaves]
            total = [np.add(*pair) for pair in zip(total, shares, strict=True)] if total else shares
        return total

    def _gradient_batches(self, params: Params, ids: np.ndarray) -> list[np.ndarray]:
        num = self._rows_per_call(params, self.dataset.train_inputs, self.dataset.train_targets) // BACKWARD_FACTOR
        return np.array_split(ids, math.ceil(len(ids) / max(1, num)))

    @cached_property
    def _batch_gradient(self) -> Any:
        model = self.model

        def batch_gradient(params: Params, inputs: Array, targets: Array, ids: Array) -> Any:
            gradient = jax.grad(model.train_loss)(params, inputs, targets, ids)
            return jax.tree.leaves(split_state(gradient)[0] if model.has_shared_state else gradient)

        return cached_jit(model, batch_gradient)

    @cached_property
    def _min_loss(self) -> float:
        if self.model.facts.min_loss is None:
            raise ValueError("the model has no min_loss")
        ids = self._evaluated_ids(self.dataset.train_inputs)
        return float(self.model.facts.min_loss(self.dataset.train_inputs[ids], self.dataset.train_targets[ids]))

    # --- metrics of the predictions ---------------------------------------------------------------------------

    def check(self, params: Params) -> None:
        """Raise `ValueError` if the model's outputs do not fit a metric; `params` need only have shapes."""
        if self.scored_blocks and "suboptimality" in self.measures.metrics and self.model.facts.expected_loss is None:
            raise ValueError("suboptimality is known only if all samples count the same; got equal weights per worker")
        scored = {name: metric for name, metric in self.measures.metrics.items() if metric.score is not None}
        if not scored:
            return
        data = self.dataset
        first = len(data.test_inputs) + np.arange(2) if data.sites else slice(2)  # as in `Dataset.trial_ids`
        inputs, targets = data.test_inputs[first], data.test_targets[first]
        outputs = jax.eval_shape(self._predict_batch, params, inputs, targets)[0]
        are_logits = outputs.shape[:-1] == targets.shape or outputs.shape == targets.shape
        num_outputs = outputs.size // len(targets) * len(self._evaluated_ids(self.dataset.test_inputs))
        for name, metric in scored.items():
            if metric.needs_classes and not (are_logits and (targets.dtype.kind in "iu" or self.model.is_correct)):
                got = f"outputs of shape {outputs.shape} for targets {targets.dtype}{list(targets.shape)}"
                raise ValueError(f"{name} needs classes, and a logit for each; got {got}")
            if metric.per_sample is None and num_outputs > MAX_KEPT_OUTPUTS:
                raise ValueError(
                    f"{name} would keep {num_outputs:,} outputs; expected at most {MAX_KEPT_OUTPUTS:,}: set "
                    "evaluate.max_rows, or give the metric a per_sample"
                )

    def _measure_predictions(self, params: Params, replicas: Mapping[int, Params]) -> EvaluationRow:
        measures = self.measures
        scored = [name for name, metric in measures.metrics.items() if metric.score is not None]
        if not (scored or measures.of_workers):
            return {}
        ids = self._evaluated_ids(self.dataset.test_inputs)
        predictions = self._predict(params, ids)
        row = {name: measures.score(name, predictions) for name in scored}
        if not measures.of_workers:
            return row

        def predict_shard(worker: int, shard: np.ndarray) -> SamplePredictions | None:
            if not len(shard) or (replicas and worker not in replicas):
                return None
            if replicas:
                return self._predict(self.with_state(replicas[worker]), shard)
            return self._select_predictions(predictions, ids, shard)

        return row | measures.score_workers([predict_shard(*pair) for pair in enumerate(self._evaluated_shards)])

    def _select_predictions(
        self, predictions: SamplePredictions, ids: np.ndarray, shard: np.ndarray, /
    ) -> SamplePredictions:
        """Select the predictions for `shard` from the predictions for `ids`."""
        return predictions.select(np.searchsorted(ids, shard))

    @cached_property
    def _evaluated_shards(self) -> list[np.ndarray]:
        is_evaluated = np.zeros(len(self.dataset.test_inputs), bool)
        is_evaluated[self._evaluated_ids(self.dataset.test_inputs)] = True
        return [shard[is_evaluated[shard]] for shard in self.measures.test_shards]

    def _predict(self, params: Params, ids: np.ndarray) -> SamplePredictions:
        """Return the predictions for the test samples `ids`, which must not be empty."""
        inputs, targets = self.dataset.test_inputs, self.dataset.test_targets
        batches = []
        for part, padded in padded_batches(ids, self._rows_per_call(params, inputs, targets)):
            result = self._predict_batch(params, inputs[padded], targets[padded])
            outputs, columns = jax.tree.map(itemgetter(slice(len(part))), trees.to_host(result))
            batches.append(columns | self.measures.reduce(outputs, targets[part]))
        return SamplePredictions(
            targets[ids], {name: np.concatenate([batch[name] for batch in batches]) for name in batches[0]}
        )

    @cached_property
    def _predict_batch(self) -> Any:
        model = self.model

        def predict(params: Params, inputs: Array, targets: Array) -> tuple[Any, dict[str, Any]]:
            outputs = model.apply(params, inputs)
            columns = {"test_loss": model.loss(outputs, targets)}
            if model.is_correct is not None:
                columns["test_accuracy"] = model.is_correct(outputs, targets)
            first = outputs[0] if isinstance(outputs, tuple) else outputs
            return first.astype(jnp.promote_types(first.dtype, jnp.float32)), columns

        return cached_jit(model, predict)


def train_as_test(dataset: Dataset) -> Dataset:
    """Return a data set whose test samples are the training samples."""
    return replace(dataset, test_inputs=dataset.train_inputs, test_targets=dataset.train_targets)


def replicas_of_model(replicas: Mapping[int, Sequence[Params]] | None, number: int) -> dict[int, Params] | None:
    """Return each worker's version of one of the models."""
    return None if replicas is None else {rank: models[number] for rank, models in replicas.items()}


def padded_batches(ids: np.ndarray, num: int) -> Iterator[tuple[np.ndarray, np.ndarray]]:
    """Yield the samples of each call, and the same repeated up to a power of two, so that few sizes are compiled."""
    for start in range(0, len(ids), num):
        part = ids[start : start + num]
        yield part, np.resize(part, min(num, 1 << (len(part) - 1).bit_length()))


def _num_values(params: Params) -> int:
    return sum(leaf.size for leaf in jax.tree.leaves(params))
