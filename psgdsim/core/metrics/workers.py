"""Evaluation per worker: each worker's share of the test samples, and statistics over the workers."""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Final

from psgdsim.base import rng
from psgdsim.base.lazy import np
from psgdsim.core.metrics.base import Goal
from psgdsim.data.base import Dataset
from psgdsim.data.blocks.partition import NUM_PSEUDO_CLASSES
from psgdsim.data.blocks.stream_order import StreamDataset

STATISTIC_SUFFIXES: Final = ("_mean", "_worst_tenth")
"""The suffixes of a metric's columns with statistics over the workers."""


def partition_test_samples(dataset: Dataset, shards: Sequence[np.ndarray], seed: int) -> list[np.ndarray]:
    """Return the ids of each worker's test samples, given the ids of each worker's training samples.

    A worker gets the same fraction of the test samples of each group, or else class, as of the training
    samples. Repeating the partition on the test samples would draw other classes for each worker.
    """
    if isinstance(dataset, StreamDataset):  # each worker has test data of its own
        return [np.flatnonzero(dataset.test_groups == worker) for worker in range(len(shards))]
    train, test = _sample_strata(dataset)
    holders = np.repeat(np.arange(len(shards)), [len(shard) for shard in shards])
    held = train[np.concatenate(shards)]
    generator, owners = rng.stream(seed, "test partition"), np.zeros(len(test), int)
    shuffled = generator.permutation(len(test))
    known = dict(_group_by_key(held, holders))
    for stratum, ids in _group_by_key(test[shuffled], shuffled):
        pool = known.get(stratum, holders)
        # Evenly spaced picks among the training samples keep every share within one sample of its exact size.
        owners[ids] = pool[((np.arange(len(ids)) + generator.random()) * len(pool) / len(ids)).astype(int)]
    dealt = dict(_group_by_key(owners, np.arange(len(test))))
    return [dealt.get(worker, np.zeros(0, int)) for worker in range(len(shards))]


def _group_by_key(keys: np.ndarray, values: np.ndarray) -> list[tuple[int, np.ndarray]]:
    """Group values by key, keeping the order within each group."""
    order = np.argsort(keys, kind="stable")
    distinct, starts = np.unique(keys[order], return_index=True)
    return list(zip(distinct.tolist(), np.split(values[order], starts[1:]), strict=True))


def _sample_strata(dataset: Dataset) -> tuple[np.ndarray, np.ndarray]:
    """Return the group, class or decile of each training and each test sample; zeros if the data has none."""
    if dataset.train_groups is not None and dataset.test_groups is not None:
        return dataset.train_groups, dataset.test_groups
    if math.prod(dataset.train_targets.shape[1:]) != 1:
        return np.zeros(len(dataset.train_targets), int), np.zeros(len(dataset.test_targets), int)
    train, test = dataset.train_targets[:].reshape(-1), dataset.test_targets[:].reshape(-1)
    if train.dtype.kind in "iu":
        return train, test
    edges = np.quantile(train, np.arange(1, NUM_PSEUDO_CLASSES) / NUM_PSEUDO_CLASSES)
    return np.searchsorted(edges, train), np.searchsorted(edges, test)


def worker_statistics(name: str, goal: Goal, values: Sequence[float | None]) -> dict[str, float | None]:
    """Return the mean of a metric over the workers that have a value, and over the worst tenth, rounded up.

    Source: Li et al., "Fair Resource Allocation in Federated Learning", ICLR 2020, arXiv 1905.10497, table 1.

    Example:
        >>> worker_statistics("f1", "max", [0.5, None, 1.0])
        {'f1_mean': 0.75, 'f1_worst_tenth': 0.5}
    """
    known = sorted((value for value in values if value is not None), reverse=goal == "min")
    chosen = zip(STATISTIC_SUFFIXES, (known, known[: math.ceil(len(known) / 10)]), strict=True)
    return {name + suffix: sum(scores) / len(scores) if scores else None for suffix, scores in chosen}
