"""The summary of a site's stream of batches: its length, its evaluated batches and the form of a batch."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from typing import Any, Final

import msgspec

from psgdsim.base.types import TorchSampleReader
from psgdsim.base.user_code.content_hash import content_digest
from psgdsim.data.base import DataDemand
from psgdsim.data.blocks.stream_order import FIRST_TRAIN_ID, StreamDataset, StreamLength, StreamOrder
from psgdsim.data.pytorch.batch_forms import IGNORED_TARGET, BatchForm, form_of
from psgdsim.data.pytorch.batches import copy_batch
from psgdsim.data.pytorch.cursors import SeekableStream
from psgdsim.data.pytorch.samples import as_dataset_error
from psgdsim.data.pytorch.stream_hash import hash_stream
from psgdsim.data.rare_words import WordCounts
from psgdsim.data.sample_hash import SampleHash
from psgdsim.data.source import DataProvenance
from psgdsim.data.streams import BatchSlots
from psgdsim.data.summaries import SampleSummary

NUM_INSPECTED: Final = 256
"""The samples from which the values in a batch's form, and the mean number of a loss's terms, are taken."""


class StreamSizes(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """One site's stream: its declared length, and the size of each batch that evaluations use."""

    length: StreamLength | None
    train: tuple[int, ...]
    test: tuple[int, ...]


class StreamSummary(SampleSummary, frozen=True, tag="streams"):
    """Streams of batches, one for each site.

    Attributes:
        streams: the sizes of the streams, by rank.
        batch_size: the samples per batch.
        accumulation: the batches per step.
        num_outputs: as in `Dataset`.
        form: the form of a batch; None if the user gives an example.
        terms: a number of samples, and the terms that they have in the loss; None if the terms are samples.
    """

    streams: tuple[StreamSizes, ...]
    batch_size: int
    accumulation: int
    num_outputs: int
    form: BatchForm | None
    terms: tuple[int, float] | None

    @classmethod
    def merge(cls, summaries: Mapping[str, StreamSummary]) -> StreamSummary:
        """Return the summary of all streams, with the form of the first that has targets to ignore, if any."""
        parts = list(summaries.values())
        first = max(parts, key=lambda part: part.form is not None and part.form.has_ignored_targets)
        totals = [*map(sum, zip(*(part.terms for part in parts if part.terms), strict=True))]
        streams = tuple(stream for part in parts for stream in part.streams)
        num_outputs, terms = max(part.num_outputs for part in parts), (totals[0], totals[1]) if totals else None
        return msgspec.structs.replace(first, streams=streams, num_outputs=num_outputs, terms=terms)

    def without_measurements(self) -> StreamSummary:
        """Return the summary of streams without a length, of which evaluations use one full batch."""
        streams = (StreamSizes(None, (self.batch_size,), (self.batch_size,)),) * len(self.streams)
        return msgspec.structs.replace(self, streams=streams, terms=self.terms and (1, 1.0))

    def made_up(self, example: Any = None) -> StreamDataset:
        """Return a data set with the ids of all sites' batches, each of which is made up, or is the user's example."""
        lengths = [stream.length for stream in self.streams]
        order = StreamOrder([None] * len(lengths) if None in lengths else lengths, self.batch_size, self.accumulation)
        train = BatchSlots([size for stream in self.streams for size in stream.train], self.batch_size)
        test = BatchSlots([size for stream in self.streams for size in stream.test], self.batch_size, -FIRST_TRAIN_ID)
        reader = TorchSampleReader(lambda _ids: copy_batch(example) if self.form is None else self.form.made_up())
        arrays: tuple[Any, Any, Any, Any] = train, train, test, test
        data = StreamDataset(*arrays, self.num_outputs, source=DataProvenance(), reader=reader, order=order)
        return data if self.terms is None else replace(data, answer_length=self.terms[1] / self.terms[0])

    def disclosed(self) -> list[str]:
        """Return the number of batches, the form of a batch, and the number of terms."""
        num = sum(len(stream.train) + len(stream.test) for stream in self.streams)
        lines = [f"the sizes of the {num:,} batches that evaluations use"]
        if self.form is not None:
            lines.append(f"the form of a batch: {self.form}")
        if self.terms is not None:
            lines.append(f"the terms of the loss in {self.terms[0]:,} samples: {self.terms[1]:,.0f}")
        return lines


class StreamReader:
    """The `SampleReader` of one site's stream.

    Args:
        data: the site's stream as a data set for one worker.
        train_stream: the stream that the site trains on.
        test_length: the declared length of the test stream, if any.
        demand: how the scenario reads the data.
        has_example: whether the user gives a batch to build the model on.
    """

    def __init__(
        self,
        data: StreamDataset,
        train_stream: SeekableStream,
        test_length: StreamLength | None,
        demand: DataDemand,
        *,
        has_example: bool,
    ) -> None:
        self._data, self._train_stream, self._demand = data, train_stream, demand
        self._has_example = has_example
        self._slots: list[Any] = [data.train_inputs, data.test_inputs]
        self.source = data.source or DataProvenance()
        num_train, num_test = (int(slots.sizes.sum()) for slots in self._slots)
        self.sizes = data.order.num_samples or num_train, num_test if test_length is None else test_length.samples

    def _batches(self, slots: BatchSlots, num_samples: int) -> Iterator[Any]:
        """Yield the first batches that evaluations use."""
        assert self._data.reader is not None
        for first in range(0, min(len(slots), num_samples), slots.width):
            yield self._data.reader.read(slots[first : first + slots.width])

    def digest(self) -> str:
        """Return a hash of the stream's length, and of the batches that evaluations use."""
        batches = (batch for slots in self._slots for batch in self._batches(slots, len(slots)))
        return content_digest([self.sizes, *map(content_digest, batches)])

    def sample_hash(self) -> SampleHash:
        """Return the hash of the training samples; `digest` covers all test samples that are ever read."""
        return hash_stream(self._train_stream, self._data.order.batch_size)

    def word_counts(self) -> list[WordCounts]:
        """Return none, because the summary has no words."""
        return []

    def rare_classes(self) -> list[str]:
        """Return none, because the user's code numbers the classes."""
        return []

    def summary(self) -> StreamSummary:
        """Return the summary of the stream."""
        order, batches = self._data.order, list(self._batches(self._slots[0], NUM_INSPECTED))
        sizes = StreamSizes(order.lengths[0], *(tuple(slots.sizes.tolist()) for slots in self._slots))
        form, terms = None if self._has_example else form_of(batches), None
        if (count := self._demand.count_terms or _guess_count(batches)) is not None:
            with as_dataset_error("count"):
                terms = sum(sizes.train[: len(batches)]), sum(float(count(batch)) for batch in batches)
        return StreamSummary((sizes,), order.batch_size, self._demand.accumulation, self._data.num_outputs, form, terms)

    def dataset(self, _summary: StreamSummary) -> StreamDataset:
        """Return the stream, which the user's code has encoded."""
        return self._data


def _guess_count(batches: list[Any]) -> Callable[[Any], Any] | None:
    """Return the count of the targets, if the batches are pairs with targets that the loss ignores."""
    import torch

    are_pairs = all(
        isinstance(batch, list | tuple) and len(batch) == 2 and torch.is_tensor(batch[1]) for batch in batches
    )
    if are_pairs and any(batch[1].dtype == torch.int64 and IGNORED_TARGET in batch[1] for batch in batches):
        return lambda batch: (batch[1] != IGNORED_TARGET).sum()
    return None
