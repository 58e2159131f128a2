"""How much each block counts, so that a run minimises the training loss that it reports."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from psgdsim.base.lazy import jnp, np
from psgdsim.data.base import Dataset, Partition
from psgdsim.data.blocks.order import SampleOrder
from psgdsim.data.blocks.stream_order import FIRST_TRAIN_ID, StreamOrder


class ScoredBlock(NamedTuple):
    """The training samples of a block that evaluations can read, and the block's weight in the training loss."""

    ids: np.ndarray
    weight: float


def block_sizes(order: SampleOrder, partition: Partition) -> list[int]:
    """Return the samples of each block; ones if only rounding makes the sizes differ, or if they are unknown."""
    sizes = [len(order.shard(block)) for block in range(order.num_shards)]
    is_even = max(sizes) - min(sizes) <= 1 if isinstance(order, StreamOrder) else partition.is_even
    return [1] * len(sizes) if is_even else sizes


def correction_factors(wanted: Sequence[int], actual: Sequence[int]) -> tuple[float, ...] | None:
    """Return the factor on each term that turns a mean with the weights `actual` into one with `wanted`, or None.

    Example:
        >>> correction_factors([300, 100], [16, 16]), correction_factors([100, 100], [16, 16])
        ((1.5, 0.5), None)
    """
    total_wanted, total_actual = sum(wanted), sum(actual)
    pairs = zip(wanted, actual, strict=True)
    factors = tuple(want * total_actual / (have * total_wanted) for want, have in pairs)
    return None if set(factors) == {1.0} else factors


def make_batch_weight(order: SampleOrder, factors: Sequence[float], num_samples: int) -> Callable[[Any], Any]:
    """Return a function from a batch's sample ids to the factor of their block; jax can trace it."""
    by_block = np.array(factors, np.float32)
    if isinstance(order, StreamOrder):
        return lambda ids: jnp.asarray(by_block)[(ids[0] - FIRST_TRAIN_ID) // order.batch_size % len(by_block)]
    by_sample = np.ones(num_samples, np.float32)
    for block, factor in enumerate(by_block):
        by_sample[order.shard(block)] = factor
    # The table becomes a constant of compiled programs, so it has one entry for each run of equal factors.
    starts = np.flatnonzero(np.diff(by_sample, prepend=np.nan)).astype(np.int32)
    by_run = by_sample[starts]
    return lambda ids: jnp.asarray(by_run)[jnp.searchsorted(starts, ids, side="right") - 1].mean()


def scored_blocks(dataset: Dataset, order: SampleOrder, weights: Sequence[int]) -> tuple[ScoredBlock, ...]:
    """Return the blocks with their weights; of a stream, a block has the batches that evaluations use."""

    def ids(block: int) -> np.ndarray:
        return np.flatnonzero(dataset.train_groups == block) if isinstance(order, StreamOrder) else order.shard(block)

    return tuple(ScoredBlock(ids(block), weight) for block, weight in enumerate(weights))
