"""Synthetic data, drawn from the scenario's seed and identical on every rank."""

from __future__ import annotations

from typing import Annotated

from pydantic import Field

from psgdsim.base import rng
from psgdsim.base.lazy import np
from psgdsim.base.parts.aliases import also_called
from psgdsim.base.parts.settings import NonNegative
from psgdsim.data.base import Dataset, DatasetPart, Known, register_dataset

MAX_SAMPLES = 10_000_000
NUM_IDS = 100_000

Count = Annotated[int, Field(ge=1, le=MAX_SAMPLES)]
CountOrZero = Annotated[int, Field(ge=0, le=MAX_SAMPLES)]

MAX_VALUES = 2**28
"""The maximum number of values in one synthetic array: 1 GiB of float32."""


@register_dataset("synthetic_linear")
@also_called("synthetic_regression")
def synthetic_linear(
    num_samples: Count = 1000,
    num_features: Count = 10,
    noise: NonNegative = 0.1,
    num_outputs: Annotated[int, Field(ge=1, le=65536)] = 1,
    num_test_samples: CountOrZero = 200,
) -> DatasetPart:
    """Draw a linear regression problem, y = x W + noise z with x, z and W standard normal.

    The scenario's seed determines the data. Inputs have the shape `(rows, num_features)`, targets
    `(rows, num_outputs)`, in float32. The smallest mean loss 0.5 ||x w + b - y||^2 approaches num_outputs noise^2 / 2.

    Args:
        num_samples: number of training samples.
        num_features: length of an input.
        noise: standard deviation of the noise in a target.
        num_outputs: length of a target.
        num_test_samples: number of test samples.
    """
    total = num_samples + num_test_samples
    _check_size(total, num_features + num_outputs)

    def load(seed: int) -> Dataset:
        generator = rng.stream(seed, "synthetic_linear")
        weights = generator.standard_normal((num_features, num_outputs), np.float32)
        inputs = generator.standard_normal((total, num_features), np.float32)
        errors = generator.standard_normal((total, num_outputs), np.float32)
        targets = np.float32(noise) * errors
        # Not a matrix product: BLAS sums in another order on each kind of machine, and ranks must agree.
        for feature in range(num_features):
            targets += inputs[:, feature, None] * weights[feature]
        return _split_train_test(inputs, targets, num_samples, num_outputs)

    return DatasetPart(load, Known("numbers", num_samples))


@register_dataset("synthetic_classification")
def synthetic_classification(
    num_samples: Count = 1000,
    num_features: Count = 20,
    num_classes: Annotated[int, Field(ge=2, le=65536)] = 10,
    separation: NonNegative = 1.0,
    num_test_samples: CountOrZero = 200,
) -> DatasetPart:
    """Draw a classification problem in which each class is a normal distribution around its own centre.

    The scenario's seed determines the data. Classes are equally likely; a centre is `separation` times a standard
    normal vector, so two centres are about separation sqrt(2 num_features) apart. Inputs have the shape
    `(rows, num_features)`, in float32.

    Args:
        num_samples: number of training samples.
        num_features: length of an input.
        num_classes: number of classes.
        separation: distance of the centres in standard deviations; 0 makes all classes equal.
        num_test_samples: number of test samples.
    """
    total = num_samples + num_test_samples
    _check_size(max(total, num_classes), num_features)

    def load(seed: int) -> Dataset:
        generator = rng.stream(seed, "synthetic_classification")
        centres = np.float32(separation) * generator.standard_normal((num_classes, num_features), np.float32)
        targets = generator.integers(num_classes, size=total, dtype=np.int32)
        inputs = centres[targets] + generator.standard_normal((total, num_features), np.float32)
        return _split_train_test(inputs, targets, num_samples, num_classes)

    return DatasetPart(load, Known("classes", num_samples))


@register_dataset("none")
def none(num_samples: Count = NUM_IDS) -> DatasetPart:
    """Provide sample ids only, for models that generate their own data, such as `quadratic`.

    Each input is the sample id, an int32 of shape `()`; targets are zeros. There are no test rows.

    Args:
        num_samples: number of training ids.
    """

    def load(_seed: int) -> Dataset:
        ids = np.arange(num_samples, dtype=np.int32)
        return Dataset(ids, np.zeros(num_samples, np.float32), ids[:0], np.zeros(0, np.float32), num_outputs=1)

    return DatasetPart(load, Known("none", num_samples))


def _check_size(rows: int, width: int) -> None:
    if rows * width > MAX_VALUES:
        raise ValueError(f"{rows} rows of {width} numbers are too many: expected at most {MAX_VALUES} numbers")


def _split_train_test(inputs: np.ndarray, targets: np.ndarray, num_train: int, num_outputs: int) -> Dataset:
    """Take the first rows to train on, the others to test with."""
    return Dataset(inputs[:num_train], targets[:num_train], inputs[num_train:], targets[num_train:], num_outputs)
