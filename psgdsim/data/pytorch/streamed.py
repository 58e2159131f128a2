"""PyTorch's streams as a data set: an `IterableDataset` of samples, or an iterable of batches for each worker."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from psgdsim.base.content import content_digest
from psgdsim.base.errors import DatasetError, shown
from psgdsim.base.global_rng import seeded
from psgdsim.base.lazy import np
from psgdsim.base.signatures import num_required
from psgdsim.base.system.processes import allow_loader_processes
from psgdsim.base.tensors import is_tensor
from psgdsim.base.types import Reader
from psgdsim.data.base import Demand
from psgdsim.data.blocks.stream_order import FIRST_ID, Length, StreamDataset, StreamOrder
from psgdsim.data.pytorch.cursors import Recent, Stream
from psgdsim.data.pytorch.feeds import Batches, Collate, Dealt, Feed, Loader
from psgdsim.data.pytorch.samples import (
    Misfit,
    blamed,
    is_iterable_dataset,
    is_per_worker,
    size_of,
    transform_seed,
)
from psgdsim.data.source import Source
from psgdsim.data.splits import fixed_permutation
from psgdsim.data.streams import MAX_STREAMED, BatchSlots


def is_stream(train: Any) -> bool:
    """Whether the first argument of `from_torch` is a stream, or one for each worker."""
    if isinstance(train, list | tuple):
        return bool(train) and all(is_iterable_dataset(each) or _is_loader(each) for each in train)
    return is_iterable_dataset(train) or _num_required(train) == 1


@dataclass(frozen=True)
class Streams:
    """The `load` function for streams, which holds the arguments of `from_torch`."""

    train: Any
    test: Any
    collate_fn: Collate | None
    drop_last: bool
    num_outputs: int | None

    def __call__(self, seed: int, *, needs_labels: bool = False, demand: Demand | None = None) -> StreamDataset:  # noqa: ARG002
        """Open the streams, and find the batches that evaluations use."""
        if demand is None:
            raise DatasetError("data: streams can only be loaded for a scenario, which gives the number of workers")
        allow_loader_processes()
        return _Opening(self, seed, demand).dataset()


class _Share(NamedTuple):
    """A worker's part of a stream."""

    stream: Stream
    number: int = 0

    def batch(self, position: int, *, is_evaluation: bool = True) -> Any:
        return self.stream.batch(position, self.number, is_evaluation=is_evaluation)


class _Evaluated(NamedTuple):
    """A batch that evaluations use."""

    worker: int
    position: int
    size: int | None


class _Opening:
    """A builder of the `StreamDataset` for one scenario."""

    def __init__(self, given: Streams, seed: int, demand: Demand) -> None:
        self._given = given
        self._seed = seed
        self._demand = demand
        self._source, self._recent = Source(), Recent()
        self._batch_size = _batch_size(demand)
        self._most = demand.evaluated_rows or MAX_STREAMED
        self._has_collated = False

    def dataset(self) -> StreamDataset:
        train, test = self._train(), self._test()
        if self._given.collate_fn is not None and not self._has_collated:
            raise DatasetError("data: collate_fn: expected none beside streams of batches; give it to the DataLoader")
        order = StreamOrder(self._lengths(train), self._batch_size, self._demand.accumulation)
        of_train, of_test = self._first_batches(train), self._first_batches(test)
        if not of_train:
            raise DatasetError("data: train: expected a stream with at least one batch; got none")
        self._check_sizes(train, of_train[0])
        self._check_draws(train, of_train)
        self._note(order, train, of_train)
        for share in (*train, *test):
            share.stream.close()
        slots = self._slots(of_train, 0), self._slots(of_test, -FIRST_ID)
        owners = np.repeat([each.worker for each in of_test], self._batch_size) if len(test) == len(train) else None
        reader = Reader(_reading(order, (train, of_train), (test, of_test)))
        arrays = slots[0], slots[0], slots[1], slots[1]
        return StreamDataset(
            *arrays, self._given.num_outputs or 0, source=self._source, test_groups=owners, reader=reader, order=order
        )

    # --- the streams ------------------------------------------------------------------------------------------

    def _train(self) -> list[_Share]:
        given, num = self._given.train, self._demand.world_size
        if not is_iterable_dataset(given):
            return self._of_each_worker("train", given)
        self._source.use("train", [f"one {type(given).__name__}, dealt to the workers in turn"])
        stream = self._stream("train", self._of_samples("train", given, num))
        return [_Share(stream, number) for number in range(num)]

    def _test(self) -> list[_Share]:
        given = self._given.test
        if given is None:
            self._source.use("test", ["no test split; none is held out of a stream"])
            return []
        if _num_required(given) == 0:
            return self._of_function(given)
        if _num_required(given) == 1:
            return self._of_each_worker("test", given)
        return self._of_test_object(given)

    def _of_function(self, function: Callable[[], Any]) -> list[_Share]:
        made = self._call("test", function, 0)
        if not isinstance(made, Iterator) or is_iterable_dataset(made):
            return self._of_test_object(made)
        self._source.use("test", [f"a {type(made).__name__} of batches"])
        return [_Share(self._stream("test", self._of_batches("test", function)))]

    def _of_test_object(self, given: Any) -> list[_Share]:
        collation: Any = "custom" if self._given.collate_fn else "stacked"
        if is_per_worker("test", given, self._demand.world_size, collation, self._source):
            return self._of_each_worker("test", given)
        self._source.use("test", [f"a {type(given).__name__}"])
        return [_Share(self._stream("test", self._of_object("test", given)))]

    def _of_each_worker(self, split: str, given: Any) -> list[_Share]:
        num = self._demand.world_size
        names = [f"{split} {rank}" for rank in range(num)]
        if callable(given):
            self._source.use(split, ["a function of the rank"])
            feeds = [self._of_batches(name, lambda rank=rank: given(rank)) for rank, name in enumerate(names)]  # type: ignore[misc]
        elif len(given) == num:
            self._source.use(split, [f"{num} x {type(given[0]).__name__}, one per worker"])
            feeds = list(map(self._of_object, names, given))
        else:
            raise DatasetError(f"data: {split}: expected a list of {num}, one per worker; got {len(given)}")
        return [_Share(self._stream(name, feed)) for name, feed in zip(names, feeds, strict=True)]

    def _of_object(self, name: str, given: Any) -> Feed:
        """Return the feed of a `DataLoader`, an `IterableDataset` or a map-style test set."""
        from torch.utils.data import DataLoader

        if _is_loader(given):
            return self._of_batches(name, lambda: given)
        if is_iterable_dataset(given):
            return self._of_samples(name, given, 1)
        num = size_of(name, given)
        order = range(num) if num <= self._most else fixed_permutation(num).tolist()  # its beginning is evaluated
        return Loader(DataLoader(given, self._batch_size, sampler=order, collate_fn=self._collate()))

    def _of_samples(self, name: str, samples: Any, num_shares: int) -> Feed:
        drop_last = self._given.drop_last and name.startswith("train")
        return Dealt(samples, num_shares, self._batch_size, self._collate(), drop_last=drop_last)

    def _of_batches(self, name: str, function: Callable[[], Any]) -> Feed:
        from torch.utils.data import Dataset

        made = self._call(name, function, 0)
        with blamed(name):
            if not isinstance(made, Iterable) or (isinstance(made, Dataset) and not is_iterable_dataset(made)):
                advice = f"return DataLoader(dataset, batch_size={self._batch_size})"
                raise Misfit(f"expected an iterable of batches from the function; got {shown(made)}; {advice}")
            if _is_one_batch(made):
                raise Misfit("expected an iterable of batches from the function; got one batch: yield it in a loop")
            if Loader.suits(made):
                return Loader(made)
            return Batches(lambda epoch: self._call(name, function, epoch), made)

    def _call(self, name: str, function: Callable[[], Any], epoch: int) -> Any:
        """Call a function with the same random numbers for all ranks and splits, which `random_split` relies on."""
        with blamed(name), seeded(transform_seed(self._seed) + epoch):
            return function()

    def _collate(self) -> Collate:
        from torch.utils.data import default_collate

        self._has_collated = True
        return self._given.collate_fn or default_collate

    def _stream(self, name: str, feed: Feed) -> Stream:
        with blamed(name):
            length = feed.length(0, self._batch_size)
        return Stream(name, feed, length and length.batches, self._seed, self._recent)

    def _lengths(self, shares: Sequence[_Share]) -> list[Length | None]:
        lengths = [share.stream.feed.length(share.number, self._batch_size) for share in shares]
        return [None] * len(shares) if None in lengths else lengths

    # --- evaluation -------------------------------------------------------------------------------------------

    def _first_batches(self, shares: Sequence[_Share]) -> list[_Evaluated]:
        """Return the batches of the first pass, from each worker in turn, until they have enough samples."""
        found, num = [], 0
        workers = [worker for worker, share in enumerate(shares) if share.stream.num_items != 0]
        for position in itertools.count():
            workers = [worker for worker in workers if _is_in_first_pass(shares[worker].stream, position)]
            for worker in workers:
                stream, share = shares[worker]
                size = stream.feed.size(stream.entry(position).item, share)
                found.append(_Evaluated(worker, position, size))
                num += size or self._batch_size
                if num >= self._most or (len(found) + 1) * self._batch_size > FIRST_ID:
                    return found
            if not workers:
                break
        return found

    def _slots(self, batches: Sequence[_Evaluated], offset: int) -> Any:
        return BatchSlots([each.size or self._batch_size for each in batches], self._batch_size, offset)

    # --- checks -----------------------------------------------------------------------------------------------

    def _check_sizes(self, shares: Sequence[_Share], first: _Evaluated) -> None:
        """Raise if a `DataLoader` contradicts `batch_size`; warn if the first batch seems to."""
        expected, factor = self._batch_size, self._demand.accumulation
        for stream, _ in shares:
            if (size := stream.feed.batch_size) not in (None, expected):
                raise DatasetError(
                    f"data: {stream.name}: expected batches of {expected} samples, as the scenario says; got a "
                    f"DataLoader with {size}. Set batch_size: {(size or 0) * factor}, or change the DataLoader"
                )
        feed = shares[first.worker].stream.feed
        if feed.batch_size is None and not isinstance(feed, Dealt) and first.size not in (None, expected):
            self._source.warn(
                "batch-size-mismatch",
                f"the first batch seems to have {first.size} samples, but time and throughput count {expected} for "
                "each: correct batch_size, or use a DataLoader if the stream yields single samples",
            )

    def _check_draws(self, shares: Sequence[_Share], batches: Sequence[_Evaluated]) -> None:
        """Refuse a stream that cannot be read twice, and warn if workers have the same one."""
        first = shares[batches[0].worker]
        digest = content_digest(first.batch(0))
        if content_digest(first.stream.first_batch_anew()) != digest:
            raise DatasetError(
                f"data: {first.stream.name}: expected the same first batch each time the stream is opened, because "
                "evaluations, other processes and resumed runs open it again. Create its iterator and its state in "
                "the function or in __iter__, and draw from a seeded generator or the global ones"
            )
        has_second = len(batches) > 1 and batches[1].position == 0
        if has_second and content_digest(shares[batches[1].worker].batch(0)) == digest:
            ranks = f"{batches[0].worker} and {batches[1].worker}"
            self._source.warn("same-batches", f"ranks {ranks} begin with the same batch; each should have its own data")

    def _note(self, order: StreamOrder, train: Sequence[_Share], evaluated: Sequence[_Evaluated]) -> None:
        if order.num_samples is None:
            self._source.guesses.append(
                f"the streams have no length, so workers have equal weights; their first {len(evaluated):,} batches "
                "give the training loss, and are an epoch for evaluate.every"
            )
        if self._given.drop_last and not isinstance(train[0].stream.feed, Dealt):
            self._source.warn("no-effect", "drop_last has no effect on streams of batches; give it to the DataLoader")


_Split = tuple[Sequence[_Share], Sequence[_Evaluated]]


def _reading(order: StreamOrder, train: _Split, test: _Split) -> Callable[[np.ndarray], Any]:
    def read(ids: np.ndarray) -> Any:
        first = int(ids[0])
        if first >= FIRST_ID:
            worker, position = order.locate(ids)
            return train[0][worker].batch(position, is_evaluation=False)
        # Checks and measurements ask for any few samples; they get the batch of the first.
        shares, batches = train if first >= 0 else test
        worker, position, _ = batches[first % FIRST_ID // order.batch_size]
        return shares[worker].batch(position)

    return read


def _is_in_first_pass(stream: Stream, position: int) -> bool:
    return stream.entry(position).epoch == 0 if stream.num_items is None else position < stream.num_items


def _batch_size(demand: Demand) -> int:
    size, rest = divmod(demand.global_rows, demand.world_size * demand.accumulation)
    if rest:
        raise DatasetError(
            f"data: a stream's batches cannot be cut: expected the samples of a step to be a multiple of "
            f"{demand.world_size} workers x {demand.accumulation} micro-batches; got {demand.global_rows}"
        )
    return size


def _is_one_batch(made: Any) -> bool:
    """Whether an iterable is a dict, or `(inputs, targets)`."""
    return isinstance(made, Mapping) or (type(made) is tuple and len(made) == 2 and all(map(is_tensor, made)))


def _is_loader(given: Any) -> bool:
    return hasattr(given, "batch_sampler")


def _num_required(given: Any) -> int | None:
    """Return the number of arguments that a function needs; None for anything else."""
    if not callable(given) or hasattr(given, "__len__") or is_iterable_dataset(given):
        return None
    return num_required(given)
