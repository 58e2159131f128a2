"""The order of samples: which ids a block's gradient is computed on in which step, the same on every rank."""

from __future__ import annotations

import copy
import functools
from collections.abc import Sequence
from typing import Any

from psgdsim.base import rng
from psgdsim.base.arrays.per_rank import PerRank
from psgdsim.base.lazy import np

IDS_PER_DRAW = 256
"""A draw is one pass, or as many passes as fit in this many ids: seeding costs more than shuffling."""

CACHED_DRAWS = 2
"""Draws kept per block: a step at the border of two draws needs both."""


class SampleOrder:
    """The endless stream of sample ids of every block, cut into steps.

    Every pass over a block's shard is a fresh permutation. Passes follow one another without a gap, so no sample is
    dropped and a step may span several passes. Draw d of a block is seeded by `(seed, "order", block, d)` and covers
    one pass over a long shard, or several over a shard of at most `IDS_PER_DRAW` / 2 samples. Only the arguments
    determine a step's ids: every rank gets the same ids, in either mode and in any order of calls.

    Args:
        shards: the sample ids of each block.
        rows: the number of samples that one step takes from each block.

    Raises:
        ValueError: the lengths differ, a count is negative, or rows are taken of an empty shard.

    Example:
        >>> import numpy as np
        >>> order = SampleOrder([np.arange(4)], rows=[2], seed=1)
        >>> sorted(np.concatenate([order.ids(1, 0), order.ids(2, 0)]).tolist())
        [0, 1, 2, 3]
    """

    _weights: tuple[int, ...] | None = None
    step_factors: tuple[float, ...] | None = None
    """The factor on the local steps of each block, for a strategy with `Updates(weighting="steps")`; None for 1."""

    def __init__(self, shards: Sequence[np.ndarray], rows: Sequence[int], seed: int) -> None:
        if len(shards) != len(rows):
            raise ValueError(f"expected rows for each of the {len(shards)} blocks; got {len(rows)} counts")
        for block, (shard, count) in enumerate(zip(shards, rows, strict=True)):
            if count < 0 or (count > 0 and len(shard) == 0):
                raise ValueError(f"block {block}: cannot take {count} rows per step of its {len(shard)} rows")
        self._shards = [shard.astype("int32") for shard in shards]
        self._rows = tuple(int(count) for count in rows)
        self._seed = seed
        self._num_passes = [max(1, IDS_PER_DRAW // max(1, len(shard))) for shard in shards]
        self._draw_lengths = [num * len(shard) for num, shard in zip(self._num_passes, shards, strict=True)]
        self._draws: list[dict[int, np.ndarray]] = [{} for _ in shards]
        self._last_ids: dict[int, tuple[int, np.ndarray]] = {}
        # Per block: the index of the draw cached in each slot, and the draws, padded to one length.
        self._joint_draws: dict[tuple[int, ...], tuple[np.ndarray, np.ndarray]] = {}

    @property
    def num_shards(self) -> int:
        """The number of blocks, including the blocks of workers lost in an elastic run."""
        return len(self._rows)

    @functools.cached_property
    def num_samples(self) -> int | None:
        """The number of samples in one pass over all blocks, if known."""
        return sum(map(len, self._shards))

    @property
    def rows(self) -> tuple[int, ...]:
        """The number of samples that one step takes from each block."""
        return self._rows

    @property
    def weights(self) -> tuple[int, ...]:
        """The weight of each block in a mean over workers: `rows`, unless `Updates(weighting="mean")` needs others."""
        return self._weights or self.rows

    def with_weights(self, weights: tuple[int, ...] | None, step_factors: tuple[float, ...] | None) -> SampleOrder:
        """Return the same order with other `weights` and `step_factors`."""
        order = copy.copy(self)
        order._weights, order.step_factors = weights, step_factors  # noqa: SLF001 (the same class)
        return order

    def shard(self, block: int) -> np.ndarray:
        """Return the sample ids of a block, int32, not in order of use; do not modify the array."""
        return self._shards[block]

    def ids(self, step: int, block: Any) -> Any:
        """Return the sample ids of one block in one step, int32, `(rows[block],)`; the array is not to be changed.

        Consecutive calls for the same block and step return the same array.

        Args:
            step: the step; the first is 1.
            block: the block, from 0; or a `PerRank` with each rank's block, for a `PerRank` of ids.

        Raises:
            ValueError: there is no such step or block.
        """
        if type(block) is PerRank:
            return self._ids_per_rank(step, block)
        last = self._last_ids.get(block)
        if last is None or last[0] != step:
            last = self._last_ids[block] = step, self._take(step, 1, block)
        return last[1]

    def span(self, step: int, num: int, block: int) -> np.ndarray:
        """Return the sample ids of one block in `num` steps from `step` on, int32, `(num, rows[block])`, read-only.

        Raises:
            ValueError: there is no such step or block.
        """
        return self._take(step, num, block).reshape(num, self._rows[block])

    def _take(self, step: int, num: int, block: int) -> np.ndarray:
        """Return the ids of `span` as one vector."""
        if step < 1 or not 0 <= block < len(self._shards):
            raise ValueError(f"expected step >= 1 and block in 0..{len(self._shards) - 1}; got {step} and {block}")
        count, length = self._rows[block], self._draw_lengths[block]
        parts = []
        position, end = (step - 1) * count, (step - 1 + num) * count
        while position < end:
            number, offset = divmod(position, length)
            part = self._cached_draw(block, number)[offset : offset + end - position]
            parts.append(part)
            position += len(part)
        if len(parts) == 1:
            return parts[0]
        ids = np.concatenate([self._shards[block][:0], *parts])
        ids.flags.writeable = False
        return ids

    def _ids_per_rank(self, step: int, blocks: PerRank) -> PerRank:
        """Return the sample ids of the blocks of several ranks, in one array where draws are about equally long."""
        numbers = tuple(blocks.items)
        if step < 1 or min(numbers) < 0 or max(numbers) >= len(self._shards):
            raise ValueError(f"expected step >= 1 and blocks in 0..{len(self._shards) - 1}; got {step} and {numbers}")
        counts = set(map(self._rows.__getitem__, numbers))
        lengths = list(map(self._draw_lengths.__getitem__, numbers))
        count = min(counts)
        if len(counts) > 1 or not count <= min(lengths) or max(lengths) > 2 * min(lengths):
            return PerRank([self.ids(step, block) for block in numbers])
        draw_ids, offsets = np.divmod(np.arange((step - 1) * count, step * count), np.array(lengths)[:, None])
        if count:
            for number in (draw_ids[:, 0], draw_ids[:, -1]):
                self._cache_joint_draws(numbers, number)
            ids = self._joint_draws[numbers][1][draw_ids % CACHED_DRAWS, np.arange(len(numbers))[:, None], offsets]
        else:
            ids = np.empty(draw_ids.shape, np.int32)
        ids.flags.writeable = False
        return PerRank(ids)

    def _cache_joint_draws(self, blocks: tuple[int, ...], number: np.ndarray) -> None:
        """Cache one draw of each block; `number` has the index of each block's draw, shape `(blocks,)`."""
        if blocks not in self._joint_draws:
            longest = max(self._draw_lengths[block] for block in blocks)
            cached = np.full((CACHED_DRAWS, len(blocks)), -1)
            self._joint_draws[blocks] = cached, np.zeros((CACHED_DRAWS, len(blocks), longest), np.int32)
        cached, draws = self._joint_draws[blocks]
        slots = number % CACHED_DRAWS
        stale = np.flatnonzero(cached[slots, np.arange(len(blocks))] != number)
        for i, slot, draw_id in zip(stale.tolist(), slots[stale].tolist(), number[stale].tolist(), strict=True):
            order = self._generate_draw(blocks[i], draw_id)
            draws[slot, i, : len(order)] = order
        cached[slots[stale], stale] = number[stale]

    def _generate_draw(self, block: int, number: int) -> np.ndarray:
        """Return one draw: consecutive passes over a block's shard."""
        passes = self._shards[block][None].repeat(self._num_passes[block], axis=0)
        return rng.stream(self._seed, "order", block, number).permuted(passes, axis=1).ravel()

    def _cached_draw(self, block: int, number: int) -> np.ndarray:
        """Return and cache one draw of a block, read-only."""
        cache = self._draws[block]
        if number not in cache:
            if len(cache) >= CACHED_DRAWS:
                del cache[next(iter(cache))]
            cache[number] = self._generate_draw(block, number)
            cache[number].flags.writeable = False
        return cache[number]


def split_rows(total: int, parts: int) -> tuple[int, ...]:
    """Split a number of rows as equally as possible, larger parts first.

    Returns:
        Counts that add up to `total` and differ by at most one.

    Raises:
        ValueError: a negative total, or no parts.

    Example:
        >>> split_rows(10, 4)
        (3, 3, 2, 2)
    """
    if total < 0 or parts < 1:
        raise ValueError(f"expected a total of at least 0 and at least 1 part; got {total} and {parts}")
    size, extra = divmod(total, parts)
    return (size + 1,) * extra + (size,) * (parts - extra)
