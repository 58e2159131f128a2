"""The built-in metrics."""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import replace
from typing import Literal

from psgdsim.base.lazy import np
from psgdsim.base.parts.aliases import also_called
from psgdsim.base.parts.settings import Count
from psgdsim.core.metrics.base import Metric, ModelView, register_metric
from psgdsim.core.metrics.mean_model import mean_model
from psgdsim.core.metrics.positive import ClassName, positive_class
from psgdsim.data.base import Dataset
from psgdsim.models.base import Model


def _per_class_logits(outputs: np.ndarray, targets: np.ndarray) -> np.ndarray:
    """Return one logit per class; a single score per sample is the logit of class 1 against class 0."""
    if outputs.size > targets.size:
        return outputs
    scores = outputs.reshape(targets.shape)
    return np.stack([np.zeros_like(scores), scores], axis=-1)


def _with_positive_class(make: Callable[[int | None], Metric], label: ClassName | None) -> Metric:
    """Return a metric that becomes `make(number of the positive class)` once the data is known."""

    def for_data(dataset: Dataset) -> Metric:
        positive = positive_class(dataset, label)
        return replace(make(None if positive is None else positive.number), positive=positive)

    return replace(make(None), for_data=for_data)


@register_metric("f1")
@also_called("f1_score")
def f1(average: Literal["auto", "macro", "weighted"] = "auto", positive: ClassName | None = None) -> Metric:
    """Report the F1 score on the test samples: the harmonic mean of precision and recall.

    The score equals scikit-learn's `f1_score`, but is undefined instead of 0 if the positive class neither occurs nor
    is predicted.

    Source: van Rijsbergen, "Information Retrieval", 1979, chapter 7.

    Args:
        average: `macro`, the mean over the classes that occur or are predicted; `weighted`, by the number of samples
            of each class; `auto`, the score of the positive class if there is one, and otherwise `macro`.
        positive: the class to score against the rest, by its name in the data, or by its number if there are no names.
            Null, with two classes: the one called 1, true, yes or positive, or else the rarer one.
    """
    if average == "auto":
        return _with_positive_class(lambda number: _f1_metric(average, number), positive)
    if positive is not None:
        raise ValueError(f"positive: expected none with average: {average}, which scores all classes; got {positive!r}")
    return _f1_metric(average, None)


def _f1_metric(average: str, positive: int | None) -> Metric:
    scored = 1 if positive is None else positive

    def predict(outputs: np.ndarray, targets: np.ndarray) -> np.ndarray:
        logits = _per_class_logits(outputs, targets)
        predicted: np.ndarray = logits.argmax(axis=-1)
        is_binary = positive is not None or (average == "auto" and logits.shape[-1] == 2)
        return predicted == scored if is_binary else predicted

    def count(predicted: np.ndarray, targets: np.ndarray) -> np.ndarray:
        """Return each class's hits, predictions and samples; zeros for a class that is not scored."""
        targets = targets == scored if predicted.dtype == bool else targets
        guesses, truths = predicted.ravel().astype(int), targets.ravel().astype(int)
        num = 1 + max(1, guesses.max(), truths.max())
        counts = np.array(
            [np.bincount(labels, minlength=num) for labels in (truths[guesses == truths], guesses, truths)]
        )
        if predicted.dtype == bool:
            counts[:, 0] = 0
        return counts.T

    def of_counts(counts: np.ndarray) -> float:
        hits, guessed, true = counts.T
        counted = guessed + true > 0
        scores = 2 * hits[counted] / (guessed + true)[counted]
        weights = true[counted] if average == "weighted" else None
        return float(np.average(scores, weights=weights)) if len(scores) else math.nan

    def score(predicted: np.ndarray, targets: np.ndarray) -> float:
        return of_counts(count(predicted, targets))

    return Metric(score, per_sample=predict, needs_classes=True, sums=count, of_sums=of_counts)


@register_metric("auc")
@also_called("roc_auc auroc")
def auc(positive: ClassName | None = None) -> Metric:
    """Report the area under the ROC curve on the test samples.

    With more than two classes, the area is the mean over the classes that occur, each against the rest by its softmax
    probability, as scikit-learn's `roc_auc_score(multi_class="ovr")`. The area is undefined for samples of a single
    class.

    Source: Hanley and McNeil, "The Meaning and Use of the Area under a Receiver Operating Characteristic (ROC) Curve",
    Radiology 143, 1982.

    Args:
        positive: the class to score against the rest, as in `f1`. With two classes, both have the same area.
    """
    return _with_positive_class(_auc_metric, positive)


def _auc_metric(positive: int | None) -> Metric:
    def score(outputs: np.ndarray, targets: np.ndarray) -> float:
        logits, truths = _per_class_logits(outputs, targets).reshape(targets.size, -1).astype(float), targets.ravel()
        classes = np.unique(truths)
        if len(classes) < 2 or not np.isfinite(logits).all():
            return math.nan
        if logits.shape[1] == 2:
            return _roc_area(logits[:, 1] - logits[:, 0], truths == 1)
        scores = logits - np.logaddexp.reduce(logits, axis=1, keepdims=True)
        scored = classes if positive is None else classes[classes == positive]
        areas = [_roc_area(scores[:, label], truths == label) for label in scored]
        return math.fsum(areas) / len(areas) if areas else math.nan

    return Metric(score, needs_classes=True)


def _roc_area(scores: np.ndarray, is_positive: np.ndarray) -> float:
    """Return the probability that a positive sample scores higher than a negative one; ties count half."""
    negatives, positives = np.sort(scores[~is_positive]), scores[is_positive]
    twice = sum(int(np.searchsorted(negatives, positives, side).sum()) for side in ("left", "right"))
    return twice / (2 * len(negatives) * len(positives))


@register_metric("top_k_accuracy")
def top_k_accuracy(k: Count = 5) -> Metric:
    """Report the fraction of test samples, or tokens, whose class is among the k with the largest logits.

    The column is `top_5_accuracy` for k = 5. Ties go to the lowest class, so that k = 1 gives the test accuracy.

    Source: Russakovsky et al., "ImageNet Large Scale Visual Recognition Challenge", IJCV 2015, arXiv 1409.0575.

    Args:
        k: the number of guesses.
    """

    def is_among(outputs: np.ndarray, targets: np.ndarray) -> np.ndarray:
        logits, classes = _per_class_logits(outputs, targets), targets[..., None]
        target = np.take_along_axis(logits, classes, axis=-1)
        # The negated comparisons also hold for NaN.
        is_ahead = np.where(np.arange(logits.shape[-1]) < classes, ~(logits < target), ~(logits <= target))
        return np.asarray(is_ahead.sum(axis=-1) < k)

    metric = Metric(lambda hits, _: hits.mean(), per_sample=is_among, name=f"top_{k}_accuracy", needs_classes=True)
    return replace(metric, sums=lambda hits, _: [[hits.sum(), hits.size]], of_sums=lambda sums: sums[0, 0] / sums[0, 1])


@register_metric("gradient_norm")
@also_called("grad_norm")
def gradient_norm() -> Metric:
    """Report the Euclidean norm of the gradient of the training loss over all evaluated training samples.

    The metric costs a backward pass over these samples. Dropout, batch normalisation and augmentation act as in
    training.
    """

    def norm(view: ModelView) -> float:
        return math.sqrt(sum(float(np.vdot(leaf, leaf)) for leaf in view.gradient()))

    return Metric(of_model=norm, goal="min", needs_samples=True)


@register_metric("replica_distance")
@also_called("consensus_distance")
def replica_distance() -> Metric:
    """Report the consensus distance: the root mean square of the distances of the workers' models from their mean.

    Gossip always reports it. The distance is 0 for strategies with one shared model, such as `all_reduce`, `local_sgd`
    and strategies with a server.

    Source: Kong et al., "Consensus Control for Decentralized Deep Learning", ICML 2021, arXiv 2102.04828, section 3.
    """

    def distance(view: ModelView) -> float:
        return mean_model(view.model, view.replicas).distance if view.replicas else math.nan

    return Metric(of_model=distance, goal="min", needs_replicas=True)


@register_metric("suboptimality")
def suboptimality(optimum: float | None = None) -> Metric:
    """Report f - f*: the training loss minus its minimum.

    The minimum is known for `linear_regression`, and for `quadratic`, whose f is then the loss without noise. Losses
    are computed in float32, so differences below about 1e-7 f* are rounding.

    Args:
        optimum: f*, the lowest training loss; null if the model knows it, and has neither `lora` nor `trainable`.
    """

    def check(model: Model) -> None:
        # With frozen parameters, the minimum of the whole model may be out of reach.
        is_known = model.facts.min_loss is not None and not model.setup.tuning.freezes
        if optimum is None and not is_known:
            raise ValueError(
                "the lowest loss of this model is not known; give it as {kind: suboptimality, optimum: 0.1}"
            )

    def gap(view: ModelView) -> float:
        if optimum is not None:
            return view.train_loss - optimum
        expected = view.model.facts.expected_loss
        return (view.train_loss if expected is None else float(expected(view.params))) - view.min_loss()

    return Metric(of_model=gap, goal="min", check=check, needs_samples=optimum is None)
