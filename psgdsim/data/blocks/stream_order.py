"""Sample ids for streams of batches, which have no numbered samples.

An id names a worker, a position in the worker's stream and a place in that batch. So programs pass ids around as for
any data, and any process that receives the ids can find the batch.
"""

from __future__ import annotations

import functools
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from psgdsim.base.arrays.per_rank import PerRank
from psgdsim.base.errors import DatasetError
from psgdsim.base.lazy import np
from psgdsim.data.base import Dataset
from psgdsim.data.blocks.order import SampleOrder

FIRST_TRAIN_ID: Final = 2**27
"""The first id of a training batch; lower ids belong to evaluation batches."""

WHOLE_SHARD_ID: Final = 2**31 - 1
"""The id that fills a worker's shard, which has a length but cannot be read."""


class StreamLength(NamedTuple):
    """One pass over a stream: the number of batches, the size of the last batch, and the number of samples."""

    batches: int
    last_batch_size: int
    samples: int


class StreamOrder(SampleOrder):
    """The batches of each worker's stream, in order; block i is the stream of worker i.

    Args:
        lengths: the length of each stream, or None for each if the lengths are unknown.
        batch_size: the samples per batch.
        accumulation: the batches per step.

    Example:
        >>> order = StreamOrder([None, None], batch_size=4)
        >>> order.locate(order.ids(3, 1))
        (1, 2)
    """

    def __init__(self, lengths: Sequence[StreamLength | None], batch_size: int, accumulation: int = 1) -> None:
        self.lengths = tuple(lengths)
        self.batch_size = batch_size
        self._accumulation = accumulation
        self._rows = (batch_size * accumulation,) * len(lengths)

    @functools.cached_property
    def num_samples(self) -> int | None:
        """The number of samples in one pass over all streams, if known."""
        return None if None in self.lengths else sum(length.samples for length in self.lengths if length)

    def shard(self, block: int) -> np.ndarray:
        """Return a placeholder array as long as a stream, or as one batch if the length is unknown."""
        length = self.lengths[block]
        return np.broadcast_to(np.int32(WHOLE_SHARD_ID), self.batch_size if length is None else length.samples)

    def ids(self, step: int, block: Any) -> Any:
        """Return the ids of one step, as in `SampleOrder`; fewer for a short batch, unless it is a micro-batch."""
        if type(block) is PerRank:
            if self._is_ragged:
                return PerRank([self.ids(step, worker) for worker in block.items])
            return PerRank(self._step_ids(np.full(len(block.items), step), np.array(block.items)))
        ids = self.span(step, 1, block)[0]
        return ids[: self._batch_size_at(block, step - 1)] if self._is_ragged else ids

    @functools.cached_property
    def _is_ragged(self) -> bool:
        has_short = any(length and length.last_batch_size < self.batch_size for length in self.lengths)
        return has_short and self._accumulation == 1

    def span(self, step: int, num: int, block: int) -> Any:
        """Return the ids of `num` steps, as in `SampleOrder`."""
        return self._step_ids(np.arange(step, step + num), np.full(num, block))

    def batch(self, worker: int, position: int) -> np.ndarray:
        """Return the ids of the batch at a position, from 0; one id per sample, if the batch size is known."""
        return self._full_batch_ids(np.array(position), np.array(worker))[: self._batch_size_at(worker, position)]

    def locate(self, ids: np.ndarray) -> tuple[int, int]:
        """Return the worker and the position of a training batch.

        Raises:
            DatasetError: the ids do not form one whole batch.
        """
        if ids[0] == WHOLE_SHARD_ID:
            raise DatasetError("data: the strategy takes all samples of a worker at once: expected a map-style Dataset")
        number, place = divmod(int(ids[0]) - FIRST_TRAIN_ID, self.batch_size)
        position, worker = divmod(number, len(self.lengths))
        is_whole = place == 0 and len(ids) in (self.batch_size, self._batch_size_at(worker, position))
        if not is_whole or (np.diff(ids) != 1).any():
            raise DatasetError("data: the strategy cuts or joins a stream's batches: expected a map-style Dataset")
        return worker, position

    def _batch_size_at(self, worker: int, position: int) -> int:
        length = self.lengths[worker]
        if length and length.batches and (position + 1) % length.batches == 0:
            return length.last_batch_size
        return self.batch_size

    def _step_ids(self, steps: np.ndarray, workers: np.ndarray) -> Any:
        if ((steps < 1) | (workers < 0) | (workers >= len(self.lengths))).any():
            raise ValueError(f"expected step >= 1 and block in 0..{len(self.lengths) - 1}; got {steps} and {workers}")
        positions = (steps[:, None] - 1) * self._accumulation + np.arange(self._accumulation)
        return self._full_batch_ids(positions, workers[:, None]).reshape(len(steps), self._rows[0])

    def _full_batch_ids(self, positions: np.ndarray, workers: np.ndarray) -> np.ndarray:
        firsts = FIRST_TRAIN_ID + (positions * len(self.lengths) + workers) * self.batch_size
        ids: np.ndarray = firsts[..., None] + np.arange(self.batch_size)
        if ids.max(initial=0) >= WHOLE_SHARD_ID:
            max_batches = (WHOLE_SHARD_ID - FIRST_TRAIN_ID) // (len(self.lengths) * self.batch_size)
            raise DatasetError(
                f"data: expected at most {max_batches:,} batches of each stream, about 2 billion samples"
            )
        ids = ids.astype(np.int32)
        ids.flags.writeable = False
        return ids


@dataclass(frozen=True)
class StreamDataset(Dataset):
    """Streams of batches. The inputs and targets are `BatchSlots`, which hold the batches that evaluations use.

    Args:
        order: the ids of the batches for training, which the inputs accept too.
    """

    order: StreamOrder = field(kw_only=True)

    @property
    def epoch_samples(self) -> int:
        """The number of samples per epoch; for streams without a length, the number used in an evaluation."""
        if self.order.num_samples is None:
            return max(len(self.train_inputs), sum(self.order.rows))
        return sum(length.batches for length in self.order.lengths if length) * self.order.batch_size
