"""PyTorch's streams as a data set: an `IterableDataset` of samples, or an iterable of batches for each worker."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, NamedTuple

from psgdsim.base.arrays.tensors import is_tensor
from psgdsim.base.errors import DatasetError, format_value
from psgdsim.base.lazy import np
from psgdsim.base.randomness.global_rng import seeded
from psgdsim.base.system.processes import allow_loader_processes
from psgdsim.base.types import TorchSampleReader
from psgdsim.base.user_code.content_hash import content_digest
from psgdsim.base.user_code.signatures import num_required_args
from psgdsim.data.base import DataDemand
from psgdsim.data.blocks.stream_order import FIRST_TRAIN_ID, StreamDataset, StreamLength, StreamOrder
from psgdsim.data.pytorch.batches import has_axis_of
from psgdsim.data.pytorch.cursors import SeekableStream, StreamEntryCache
from psgdsim.data.pytorch.feeds import BatchFeed, Collate, DataLoaderFeed, IterableFeed, RoundRobinFeed
from psgdsim.data.pytorch.samples import (
    SampleFormatError,
    as_dataset_error,
    dataset_length,
    is_iterable_dataset,
    is_per_worker,
    transform_seed,
)
from psgdsim.data.pytorch.stream_summary import StreamReader
from psgdsim.data.source import DataProvenance
from psgdsim.data.splits import fixed_permutation
from psgdsim.data.streams import MAX_STREAMED_EVAL_ROWS, BatchSlots

MAX_SIZE_ERROR: Final = 0.1
"""The share by which the mean size of a stream's batches may differ from `batch_size`, which sets their time."""

NUM_COMPARED: Final = 3
"""Two ranks have the same stream if this many first batches are equal."""


def is_stream(train: Any) -> bool:
    """Whether the first argument of `from_torch` is a stream, or one for each worker."""
    if isinstance(train, list | tuple):
        return bool(train) and all(is_iterable_dataset(item) or _is_loader(item) for item in train)
    return is_iterable_dataset(train) or _num_required_args(train) == 1


@dataclass(frozen=True)
class StreamLoader:
    """The `load` function for streams, which holds the arguments of `from_torch`."""

    train: Any
    test: Any
    collate_fn: Collate | None
    drop_last: bool
    num_outputs: int | None
    example: Any = None

    def __call__(self, seed: int, *, needs_labels: bool = False, demand: DataDemand | None = None) -> Any:  # noqa: ARG002
        """Open the streams, and find the batches that evaluations use; return a site's stream as a `StreamReader`."""
        if demand is None:
            raise DatasetError("data: streams can only be loaded for a scenario, which gives the number of workers")
        allow_loader_processes()
        builder = _StreamDatasetBuilder(self, seed, demand)
        data = builder.build()
        if not demand.is_site:
            return data
        (train_stream,) = builder.train_streams
        return StreamReader(data, train_stream, builder.test_length, demand, has_example=self.example is not None)


class _StreamShare(NamedTuple):
    """A worker's part of a stream."""

    stream: SeekableStream
    number: int = 0

    def batch(self, position: int, *, is_evaluation: bool = True) -> Any:
        return self.stream.batch(position, self.number, is_evaluation=is_evaluation)


class _EvaluationBatch(NamedTuple):
    """A batch that evaluations use."""

    worker: int
    position: int
    size: int | None


class _StreamDatasetBuilder:
    """A builder of the `StreamDataset` for one scenario; for a site, of a data set with only the site's stream.

    Attributes:
        train_streams: each worker's training stream, once the data set is built.
        test_length: the declared length of the first test stream; likewise.
    """

    def __init__(self, arguments: StreamLoader, seed: int, demand: DataDemand) -> None:
        self._arguments = arguments
        self._seed = seed
        self._demand = demand
        self._source, self._cache = DataProvenance(), StreamEntryCache()
        self._batch_size = _batch_size(demand)
        self._max_eval_samples = demand.evaluated_rows or MAX_STREAMED_EVAL_ROWS
        self._has_collated = False
        self._ranks = range(demand.world_size) if demand.site is None else [demand.site]
        self.train_streams: list[SeekableStream] = []
        self.test_length: StreamLength | None = None

    def build(self) -> StreamDataset:
        train, test = self._train_shares(), self._test_shares()
        if self._arguments.collate_fn is not None and not self._has_collated:
            raise DatasetError("data: collate_fn: expected none beside streams of batches; give it to the DataLoader")
        order = StreamOrder(self._share_lengths(train), self._batch_size, self._demand.accumulation)
        self.test_length = self._share_lengths(test)[0] if test else None
        train_batches, test_batches = self._first_batches(train), self._first_batches(test)
        if not train_batches:
            raise DatasetError("data: train: expected a stream with at least one batch; got none")
        self._check_sizes(train, train_batches)
        self._check_first_batches(train, train_batches)
        self._record_notes(order, train, train_batches)
        self.train_streams = [share.stream for share in train]
        for share in (*train, *test):
            share.stream.close()
        slots = self._make_slots(train_batches, 0), self._make_slots(test_batches, -FIRST_TRAIN_ID)
        owners = (
            np.repeat([batch.worker for batch in test_batches], self._batch_size) if len(test) == len(train) else None
        )
        reader = TorchSampleReader(_make_batch_reader(order, (train, train_batches), (test, test_batches)))
        arrays = slots[0], slots[0], slots[1], slots[1]
        num_outputs = self._arguments.num_outputs or 0
        groups = np.repeat([batch.worker for batch in train_batches], self._batch_size)
        return StreamDataset(*arrays, num_outputs, groups, self._source, test_groups=owners, reader=reader, order=order)

    # --- the streams ------------------------------------------------------------------------------------------

    def _train_shares(self) -> list[_StreamShare]:
        data, num = self._arguments.train, len(self._ranks)
        if not is_iterable_dataset(data):
            return self._per_worker_shares("train", data)
        self._source.use("train", [f"one {type(data).__name__}, dealt to the workers in turn"])
        stream = self._make_stream("train", self._feed_from_samples("train", data, num))
        return [_StreamShare(stream, number) for number in range(num)]

    def _test_shares(self) -> list[_StreamShare]:
        data = self._arguments.test
        if data is None:
            self._source.use("test", ["no test split; none is held out of a stream"])
            return []
        if _num_required_args(data) == 0:
            return self._test_shares_from_function(data)
        if _num_required_args(data) == 1:
            return self._per_worker_shares("test", data)
        return self._test_shares_from_object(data)

    def _test_shares_from_function(self, function: Callable[[], Any]) -> list[_StreamShare]:
        iterable = self._call_seeded("test", function, 0)
        if not isinstance(iterable, Iterator) or is_iterable_dataset(iterable):
            return self._test_shares_from_object(iterable)
        self._source.use("test", [f"a {type(iterable).__name__} of batches"])
        return [_StreamShare(self._make_stream("test", self._feed_from_function("test", function)))]

    def _test_shares_from_object(self, data: Any) -> list[_StreamShare]:
        collation: Any = "custom" if self._arguments.collate_fn else "stacked"
        if is_per_worker("test", data, self._demand.world_size, collation, self._source):
            return self._per_worker_shares("test", data)
        self._source.use("test", [f"a {type(data).__name__}"])
        return [_StreamShare(self._make_stream("test", self._feed_from_object("test", data)))]

    def _per_worker_shares(self, split: str, data: Any) -> list[_StreamShare]:
        num = self._demand.world_size
        names = {rank: f"{split} {rank}" for rank in self._ranks}
        if callable(data):
            self._source.use(split, ["a function of the rank"])
            feeds = [self._feed_from_function(name, partial(data, rank)) for rank, name in names.items()]
        elif len(data) == num:
            self._source.use(split, [f"{num} x {type(data[0]).__name__}, one per worker"])
            feeds = [self._feed_from_object(name, data[rank]) for rank, name in names.items()]
        else:
            raise DatasetError(f"data: {split}: expected a list of {num}, one per worker; got {len(data)}")
        return [_StreamShare(self._make_stream(name, feed)) for name, feed in zip(names.values(), feeds, strict=True)]

    def _feed_from_object(self, name: str, data: Any) -> BatchFeed:
        """Return the feed of a `DataLoader`, an `IterableDataset` or a map-style test set."""
        from torch.utils.data import DataLoader

        if _is_loader(data):
            return self._feed_from_function(name, lambda: data)
        if is_iterable_dataset(data):
            return self._feed_from_samples(name, data, 1)
        num = dataset_length(name, data)
        # The beginning of this order is evaluated.
        order = range(num) if num <= self._max_eval_samples else fixed_permutation(num).tolist()
        return DataLoaderFeed(DataLoader(data, self._batch_size, sampler=order, collate_fn=self._use_collate_fn()))

    def _feed_from_samples(self, name: str, samples: Any, num_shares: int) -> BatchFeed:
        drop_last = self._arguments.drop_last and name.startswith("train")
        return RoundRobinFeed(samples, num_shares, self._batch_size, self._use_collate_fn(), drop_last=drop_last)

    def _feed_from_function(self, name: str, function: Callable[[], Any]) -> BatchFeed:
        from torch.utils.data import Dataset

        iterable = self._call_seeded(name, function, 0)
        with as_dataset_error(name):
            if not isinstance(iterable, Iterable) or (
                isinstance(iterable, Dataset) and not is_iterable_dataset(iterable)
            ):
                advice = f"return DataLoader(dataset, batch_size={self._batch_size})"
                raise SampleFormatError(
                    f"expected an iterable of batches from the function; got {format_value(iterable)}; {advice}"
                )
            if _is_one_batch(iterable):
                raise SampleFormatError(
                    "expected an iterable of batches from the function; got one batch: yield it in a loop"
                )
            if DataLoaderFeed.supports(iterable):
                return DataLoaderFeed(iterable)
            return IterableFeed(lambda epoch: self._call_seeded(name, function, epoch), iterable)

    def _call_seeded(self, name: str, function: Callable[[], Any], epoch: int) -> Any:
        """Call a function with the same random numbers for all ranks and splits, which `random_split` relies on."""
        with as_dataset_error(name), seeded(transform_seed(self._seed) + epoch):
            return function()

    def _use_collate_fn(self) -> Collate:
        from torch.utils.data import default_collate

        self._has_collated = True
        return self._arguments.collate_fn or default_collate

    def _make_stream(self, name: str, feed: BatchFeed) -> SeekableStream:
        with as_dataset_error(name):
            length = feed.length(0, self._batch_size)
        return SeekableStream(name, feed, length and length.batches, self._seed, self._cache)

    def _share_lengths(self, shares: Sequence[_StreamShare]) -> list[StreamLength | None]:
        lengths = [share.stream.feed.length(share.number, self._batch_size) for share in shares]
        return [None] * len(shares) if None in lengths else lengths

    # --- evaluation -------------------------------------------------------------------------------------------

    def _first_batches(self, shares: Sequence[_StreamShare]) -> list[_EvaluationBatch]:
        """Return the batches of the first pass, from each worker in turn, until there are enough samples."""
        batches, num = [], 0
        workers = [worker for worker, share in enumerate(shares) if share.stream.num_items != 0]
        for position in itertools.count():
            workers = [worker for worker in workers if shares[worker].stream.is_in_first_pass(position)]
            for worker in workers:
                stream, share = shares[worker]
                size = stream.feed.size(stream.entry(position).item, share)
                batches.append(_EvaluationBatch(worker, position, size))
                num += size or self._batch_size
                if num >= self._max_eval_samples or (len(batches) + 1) * self._batch_size > FIRST_TRAIN_ID:
                    return batches
            if not workers:
                break
        return batches

    def _make_slots(self, batches: Sequence[_EvaluationBatch], offset: int) -> Any:
        return BatchSlots([batch.size or self._batch_size for batch in batches], self._batch_size, offset)

    # --- checks -----------------------------------------------------------------------------------------------

    def _check_sizes(self, shares: Sequence[_StreamShare], batches: Sequence[_EvaluationBatch]) -> None:
        """Refuse a `DataLoader` that contradicts `batch_size`, and other streams whose batches do on average."""
        expected, factor = self._batch_size, self._demand.accumulation
        for stream, _ in shares:
            if (size := stream.feed.batch_size) not in (None, expected):
                raise DatasetError(
                    f"data: {stream.name}: expected batches of {expected} samples, as the scenario says; got a "
                    f"DataLoader with {size}. Set batch_size: {(size or 0) * factor}, or change the DataLoader"
                )
        first = shares[batches[0].worker]
        if first.stream.feed.batch_size is not None or isinstance(first.stream.feed, RoundRobinFeed):
            return
        last_positions = {batch.worker: batch.position for batch in batches}
        full = [batch for batch in batches if batch.position < last_positions[batch.worker]]  # a last one may be short
        sizes = [batch.size or expected for batch in full] or [max(batch.size or expected for batch in batches)]
        mean = sum(sizes) / len(sizes)
        if abs(mean - expected) > MAX_SIZE_ERROR * expected and not has_axis_of(first.batch(0), expected):
            self._source.refusals.append(
                f"{first.stream.name}: expected batches of {expected} samples, as the scenario says; got {mean:.3g}. "
                f"Set batch_size: {max(1, round(mean)) * factor}, or use a DataLoader for a stream of single samples"
            )

    def _check_first_batches(self, shares: Sequence[_StreamShare], batches: Sequence[_EvaluationBatch]) -> None:
        """Refuse a stream that cannot be read twice, and workers that have the same one."""
        first = shares[batches[0].worker]
        digest = content_digest(first.batch(0))
        if content_digest(first.stream.reread_first_batch()) != digest:
            raise DatasetError(
                f"data: {first.stream.name}: expected the same first batch each time the stream is opened, because "
                "evaluations, other processes and resumed runs open it again. Create its iterator and its state in "
                "the function or in __iter__, and draw from a seeded generator or the global ones"
            )
        if len(batches) > 1 and batches[1].position == 0:
            ranks = batches[0].worker, batches[1].worker
            positions = [batch.position for batch in batches if batch.worker == ranks[1]][:NUM_COMPARED]
            digests = (
                {content_digest(shares[rank].batch(position)) for rank in ranks}
                for position in positions
                if first.stream.is_in_first_pass(position)
            )
            if all(len(pair) == 1 for pair in digests):
                self._source.refusals.append(
                    f"ranks {ranks[0]} and {ranks[1]} begin with the same batches, so they would learn as one: "
                    "expected other samples for each. Divide the data by the rank, or give each rank its own seed"
                )

    def _record_notes(
        self, order: StreamOrder, train: Sequence[_StreamShare], evaluated: Sequence[_EvaluationBatch]
    ) -> None:
        if order.num_samples is None:
            self._source.guesses.append(
                f"the streams have no length, so workers have equal weights; their first {len(evaluated):,} batches "
                "give the training loss, and are an epoch for evaluate.every"
            )
        feed = train[0].stream.feed
        are_full = all(length and length.last_batch_size == self._batch_size for length in order.lengths)
        if self._arguments.drop_last and not (are_full or isinstance(feed, RoundRobinFeed)):
            self._source.refusals.append(
                "drop_last cannot act on streams of batches; give it to the DataLoader instead"
            )
        if self._demand.is_site and isinstance(feed, DataLoaderFeed) and (sizes := feed.resampled_sizes()):
            self._source.warn(
                "unequal-weights",
                f"the site counts as {sizes[0]:,} samples, which its sampler draws per pass, but its Dataset has "
                f"{sizes[1]:,}; to weight sites by their data, set the sampler's num_samples to len(dataset)",
            )


_StreamSplit = tuple[Sequence[_StreamShare], Sequence[_EvaluationBatch]]


def _make_batch_reader(order: StreamOrder, train: _StreamSplit, test: _StreamSplit) -> Callable[[np.ndarray], Any]:
    def read(ids: np.ndarray) -> Any:
        first = int(ids[0])
        if first >= FIRST_TRAIN_ID:
            worker, position = order.locate(ids)
            return train[0][worker].batch(position, is_evaluation=False)
        # Checks and measurements ask for any few samples; they get the batch of the first.
        shares, batches = train if first >= 0 else test
        worker, position, _ = batches[first % FIRST_TRAIN_ID // order.batch_size]
        return shares[worker].batch(position)

    return read


def _batch_size(demand: DataDemand) -> int:
    size, rest = divmod(demand.global_rows, demand.world_size * demand.accumulation)
    if rest:
        raise DatasetError(
            f"data: a stream's batches cannot be cut: expected the samples of a step to be a multiple of "
            f"{demand.world_size} workers x {demand.accumulation} micro-batches; got {demand.global_rows}"
        )
    return size


def _is_one_batch(iterable: Any) -> bool:
    """Whether an iterable is a dict, or `(inputs, targets)`."""
    return isinstance(iterable, Mapping) or (
        type(iterable) is tuple and len(iterable) == 2 and all(map(is_tensor, iterable))
    )


def _is_loader(data: Any) -> bool:
    return hasattr(data, "batch_sampler")


def _num_required_args(data: Any) -> int | None:
    """Return the number of arguments that a function needs; None for anything else."""
    if not callable(data) or hasattr(data, "__len__") or is_iterable_dataset(data):
        return None
    return num_required_args(data)
