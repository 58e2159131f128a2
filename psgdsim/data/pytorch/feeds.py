"""The user's iterables in one form: a feed yields items, and makes a worker's batch of an item."""

from __future__ import annotations

import contextlib
import copy
import itertools
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any

from psgdsim.data.blocks.stream_order import StreamLength
from psgdsim.data.pytorch.batches import copy_batch, guess_size
from psgdsim.data.pytorch.isolation import copy_pipeline
from psgdsim.data.pytorch.samples import is_iterable_dataset

Collate = Callable[[list[Any]], Any]


class BatchFeed(ABC):
    """A source of batches that can be read from the beginning any number of times.

    Attributes:
        num_shares: the number of workers that get a batch of each item.
        batch_size: the declared batch size, if any.
    """

    num_shares: int = 1
    batch_size: int | None = None

    @abstractmethod
    def passes(self) -> Iterator[Iterable[Any]]:
        """Yield the items of each pass, without end; the user's code does not change an item afterwards."""

    @abstractmethod
    def batch(self, item: Any, share: int) -> Any:
        """Return a batch that the caller may change."""

    @abstractmethod
    def size(self, item: Any, share: int) -> int | None:
        """Return the number of samples in a batch, if that can be told."""

    @abstractmethod
    def length(self, share: int, batch_size: int) -> StreamLength | None:
        """Return the declared length of a pass; batches of unknown size count as `batch_size`."""


class DataLoaderFeed(BatchFeed):
    """A `DataLoader` over a map-style `Dataset`; items are indices, so skipping a batch reads no sample."""

    def __init__(self, loader: Any) -> None:
        self._loader = loader
        self._has_default_batching = type(loader.batch_sampler).__name__ == "BatchSampler"
        self.batch_size = loader.batch_sampler.batch_size if self._has_default_batching else None

    @staticmethod
    def supports(obj: Any) -> bool:
        """Whether an object is a `DataLoader` that reads batches by sample index."""
        from torch.utils.data import DataLoader

        is_loader = isinstance(obj, DataLoader) and type(obj).__iter__ is DataLoader.__iter__
        return is_loader and obj.batch_sampler is not None and not is_iterable_dataset(obj.dataset)

    def passes(self) -> Iterator[Iterable[Any]]:
        """Yield a `DataLoader` of the indices that the user's loader would draw, using a copied generator."""
        from torch.utils.data import DataLoader

        loader = self._loader
        memo = {id(loader.dataset): loader.dataset}
        sampler, generator = copy.deepcopy((loader.batch_sampler, loader.generator), memo)
        indices: Any = _IndexDataset()
        return itertools.repeat(DataLoader(indices, batch_sampler=sampler, generator=generator, collate_fn=list))

    def batch(self, item: Any, share: int) -> Any:  # noqa: ARG002
        """Read and collate the samples."""
        return self.collate(self.samples(item))

    def collate(self, samples: Any) -> Any:
        """Return the batch of these samples."""
        return self._loader.collate_fn(samples)

    def samples(self, indices: Iterable[Any]) -> Any:
        """Read samples as the loader does, for its `collate_fn`."""
        dataset = self._loader.dataset
        if getattr(dataset, "__getitems__", None):
            return dataset.__getitems__(list(indices))
        return [dataset[index] for index in indices]

    def drawable_indices(self) -> Sequence[int] | None:
        """Return the indices that any epoch may draw; None with a sampler that is not PyTorch's."""
        sampler = self._loader.batch_sampler.sampler if self._has_default_batching else None
        if not type(sampler).__module__.startswith("torch.") or (num := _declared_length(self._loader.dataset)) is None:
            return None
        return getattr(sampler, "indices", range(num))

    def resampled_sizes(self) -> tuple[int, int] | None:
        """Return the number of samples in a pass and in the `Dataset`, if a random sampler makes them differ."""
        sampler = getattr(self._loader.batch_sampler, "sampler", None)
        num_drawn, num_stored = getattr(sampler, "num_samples", None), _declared_length(self._loader.dataset)
        if not hasattr(sampler, "replacement") or num_drawn is None or num_stored is None or num_drawn == num_stored:
            return None
        return num_drawn, num_stored

    def size(self, item: Any, share: int) -> int:  # noqa: ARG002
        """Return the number of indices."""
        return len(item)

    def length(self, share: int, batch_size: int) -> StreamLength | None:  # noqa: ARG002
        """Return the length that the sampler declares."""
        sampler = self._loader.batch_sampler
        if not self._has_default_batching:
            return _length_from_batches(_declared_length(sampler), batch_size, batch_size)
        return _length_from_samples(_declared_length(sampler.sampler), sampler.batch_size, drop_last=sampler.drop_last)


class _IndexDataset:
    """A data set whose sample i is the index i."""

    def __getitem__(self, index: Any) -> Any:
        return index


class IterableFeed(BatchFeed):
    """A feed over the iterable of batches that `make(epoch)` returns; `first_pass` is the result of `make(0)`."""

    def __init__(self, make: Callable[[int], Any], first_pass: Any) -> None:
        self._make_iterable = (lambda _: first_pass) if isinstance(first_pass, list | tuple) else make
        self._num_batches = _declared_length(first_pass)
        self._last_size = guess_size(first_pass[-1]) if isinstance(first_pass, list | tuple) and first_pass else None
        self._loader = (
            first_pass if hasattr(first_pass, "batch_sampler") and is_iterable_dataset(first_pass.dataset) else None
        )
        self.batch_size = None if self._loader is None else first_pass.batch_size

    def passes(self) -> Iterator[Iterable[Any]]:
        """Iterate over the same object again, as a training loop does; an iterator is made anew."""
        source = None
        for number in itertools.count():
            if source is None or isinstance(source, Iterator):
                source = copy_pipeline(self._make_iterable(number))
            yield map(copy_batch, source)  # a generator may fill the same tensor again

    def batch(self, item: Any, share: int) -> Any:  # noqa: ARG002
        """Return a copy."""
        return copy_batch(item)

    def size(self, item: Any, share: int) -> int | None:  # noqa: ARG002
        """Guess the size."""
        return guess_size(item)

    def length(self, share: int, batch_size: int) -> StreamLength | None:  # noqa: ARG002
        """Return the iterable's own length."""
        loader = self._loader
        if loader is not None and loader.num_workers > 1:  # each of its processes ends with a batch of its own
            return None
        if loader is not None and self.batch_size is not None:
            return _length_from_samples(_declared_length(loader.dataset), self.batch_size, drop_last=loader.drop_last)
        return _length_from_batches(self._num_batches, batch_size, min(self._last_size or batch_size, batch_size))


class RoundRobinFeed(BatchFeed):
    """A feed that gives share i the samples i, i + `num_shares`, ...; an item has one batch per share."""

    def __init__(self, samples: Any, num_shares: int, batch_size: int, collate: Collate, *, drop_last: bool) -> None:
        self._samples, self._collate = samples, collate
        self.num_shares = num_shares
        self._group_size = num_shares * batch_size
        self._min_group_size = self._group_size if drop_last else num_shares

    def passes(self) -> Iterator[Iterable[Any]]:
        """Leave out the last samples of a pass if there is not one for each share."""
        return map(self._group_samples, itertools.repeat(copy_pipeline(self._samples)))

    def _group_samples(self, samples: Iterable[Any]) -> Iterator[list[Any]]:
        remaining = iter(samples)
        while len(group := list(itertools.islice(remaining, self._group_size))) >= self._min_group_size:
            yield group
            if len(group) < self._group_size:
                return

    def batch(self, item: Any, share: int) -> Any:
        """Collate the share's samples."""
        return self._collate(copy_batch(item[share :: self.num_shares]))

    def size(self, item: Any, share: int) -> int:
        """Return the number of the share's samples."""
        return len(range(share, len(item), self.num_shares))

    def length(self, share: int, batch_size: int) -> StreamLength | None:
        """Return the share's part of the declared length."""
        if (num := _declared_length(self._samples)) is None:
            return None
        rest = num % self._group_size
        used = num if rest >= self._min_group_size else num - rest
        return _length_from_samples(len(range(share, used, self.num_shares)), batch_size, drop_last=False)


def _declared_length(iterable: Any) -> int | None:
    with contextlib.suppress(TypeError, NotImplementedError):
        return len(iterable)
    return None


def _length_from_batches(num: int | None, batch_size: int, last: int) -> StreamLength | None:
    return None if num is None else StreamLength(num, last, max(0, (num - 1) * batch_size + last))


def _length_from_samples(num: int | None, batch_size: int, *, drop_last: bool) -> StreamLength | None:
    if num is None:
        return None
    num_full, rest = divmod(num, batch_size)
    return StreamLength(num_full + 1, rest, num) if rest and not drop_last else StreamLength(num_full, batch_size, num)
