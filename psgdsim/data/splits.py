"""Fixed splits: the same samples in every run, whatever the scenario's seed."""

from __future__ import annotations

from psgdsim.base.errors import DatasetError
from psgdsim.base.lazy import np
from psgdsim.data.base import Dataset

SPLIT_SEED = 123
"""Seed of every fixed permutation, `np.random.default_rng(123).permutation(rows)`."""


def fixed_permutation(num_rows: int) -> np.ndarray:
    """Return the fixed permutation of the given length that all fixed splits use."""
    return np.random.default_rng(SPLIT_SEED).permutation(num_rows)


def split_rows_at(inputs: np.ndarray, targets: np.ndarray, num_train: int, num_outputs: int) -> Dataset:
    """Apply the fixed permutation, and use the first `num_train` samples for training and the rest for testing."""
    order = fixed_permutation(len(inputs))
    train, test = order[:num_train], order[num_train:]
    return Dataset(inputs[train], targets[train], inputs[test], targets[test], num_outputs)


def choose_rows(subset: int | None, num_rows: int, source: str) -> np.ndarray:
    """Return a subset's indices: a prefix of the fixed permutation, so that smaller subsets are nested in larger.

    Args:
        subset: the size of the subset; None for all rows, in order.
        num_rows: the number of available rows.
        source: the data set's name, for messages.

    Raises:
        DatasetError: `subset` exceeds `num_rows`.
    """
    if subset is None:
        return np.arange(num_rows)
    if subset > num_rows:
        raise DatasetError(f"data {source}: subset: expected at most the {num_rows} training rows; got {subset}")
    return fixed_permutation(num_rows)[:subset]
