"""Random access, in any process, to a stream that can only be iterated from the beginning.

A batch depends only on the seed and the position, so no stream state is saved or sent: a process that is behind
reads ahead to the position. A process keeps open iterators, called cursors, and uses the nearest cursor that has not
passed the position. A program that reads each batch k times thus needs k cursors, and the time stays linear.
"""

from __future__ import annotations

import os
from collections import OrderedDict
from collections.abc import Iterator
from contextlib import AbstractContextManager
from typing import Any, Final, NamedTuple

from psgdsim.base import rng
from psgdsim.base.randomness.global_rng import RNG_LOCK, get_states, seeded, set_states
from psgdsim.data.pytorch.batches import guess_nbytes
from psgdsim.data.pytorch.feeds import BatchFeed
from psgdsim.data.pytorch.samples import SampleFormatError, as_dataset_error

CACHED_NBYTES: Final = 2**26
"""The memory for recent items, over all streams of a data set in one process."""

MAX_CURSORS: Final = 64
"""The limit on a stream's training cursors, plus one per sharing worker; evaluations keep one cursor."""


class StreamEntry(NamedTuple):
    """An item of a feed, with the pass number."""

    item: Any
    epoch: int


class _StreamCursor(NamedTuple):
    """An iterator, the position of the next entry, and the global generators' state after the last read."""

    position: int
    entries: Iterator[StreamEntry]
    generators: tuple[Any, ...] | None = None


class StreamEntryCache:
    """An LRU cache of entries, by stream and position."""

    def __init__(self) -> None:
        self._entries: OrderedDict[tuple[str, int], tuple[StreamEntry, int]] = OrderedDict()
        self._nbytes = 0

    def get(self, key: tuple[str, int]) -> StreamEntry | None:
        """Return an entry, if still cached."""
        if key not in self._entries:
            return None
        self._entries.move_to_end(key)
        return self._entries[key][0]

    def add(self, key: tuple[str, int], entry: StreamEntry) -> None:
        """Cache a new entry, regardless of size."""
        nbytes = guess_nbytes(entry)
        while self._entries and self._nbytes + nbytes > CACHED_NBYTES:
            self._nbytes -= self._entries.popitem(last=False)[1][1]
        self._entries[key] = entry, nbytes
        self._nbytes += nbytes


class SeekableStream:
    """A feed whose passes follow one another without end.

    Args:
        name: the stream's name in messages; also a part of the stream's seeds.
        feed: the source of the items.
        num_items: the declared number of items per pass, if there is one.
        seed: the scenario's seed.
        cache: the data set's cache.
    """

    def __init__(self, name: str, feed: BatchFeed, num_items: int | None, seed: int, cache: StreamEntryCache) -> None:
        self.name = name
        self.feed = feed
        self.num_items = num_items
        self._seed, self._cache = seed, cache
        # By process and `is_evaluation`. A fork must neither use nor free the cursors of its parent, which may have
        # threads, connections or the processes of a DataLoader.
        self._cursors: dict[tuple[int, bool], list[_StreamCursor]] = {}

    def batch(self, position: int, share: int, *, is_evaluation: bool) -> Any:
        """Return a batch that the caller may change; the global generators are left unchanged."""
        return self._make_batch(self.entry(position, is_evaluation=is_evaluation), position, share)

    def reread_first_batch(self) -> Any:
        """Return the first batch from a new iterator."""
        with as_dataset_error(f"{self.name}: batch 0"), self.seed_scope("stream", 0):
            entry = next(_iterate_entries(self.feed, self.num_items))
        return self._make_batch(entry, 0, 0)

    def entry(self, position: int, *, is_evaluation: bool = True) -> StreamEntry:
        """Return the entry at a position, from 0."""
        with RNG_LOCK:
            entry = self._cache.get((self.name, position))
            if entry is None:
                entry = self._read(position, is_evaluation=is_evaluation)
                self._cache.add((self.name, position), entry)
            return entry

    def is_in_first_pass(self, position: int) -> bool:
        """Whether a position is before the end of the first pass."""
        return self.entry(position).epoch == 0 if self.num_items is None else position < self.num_items

    def seed_scope(self, purpose: str, *numbers: int) -> AbstractContextManager[None]:
        """Return a context in which the global generators have a seed for this stream and purpose."""
        return seeded(rng.derive(self._seed, f"{purpose} {self.name}", *numbers) % 2**63)

    def close(self) -> None:
        """Free the cursors of this process's evaluations."""
        self._cursors.pop((os.getpid(), True), None)

    def _make_batch(self, entry: StreamEntry, position: int, share: int) -> Any:
        with as_dataset_error(f"{self.name}: batch {position}"), self.seed_scope("stream batch", position, share):
            return self.feed.batch(entry.item, share)

    def _read(self, position: int, *, is_evaluation: bool) -> StreamEntry:
        cursors = self._cursors.setdefault((os.getpid(), is_evaluation), [])
        if behind := [index for index, cursor in enumerate(cursors) if cursor.position <= position]:
            cursor = cursors.pop(max(behind, key=lambda index: cursors[index].position))
        else:
            cursor = _StreamCursor(0, _iterate_entries(self.feed, self.num_items))
        with self.seed_scope("stream", 0):
            if cursor.generators is not None:  # so that a seed that the stream has set holds
                set_states(cursor.generators)
            for current in range(cursor.position, position + 1):
                with as_dataset_error(f"{self.name}: batch {current}"):
                    entry = next(cursor.entries)
            cursors.append(_StreamCursor(position + 1, cursor.entries, get_states()))
        del cursors[: -(1 if is_evaluation else MAX_CURSORS + self.feed.num_shares)]
        return entry


def _iterate_entries(feed: BatchFeed, num_items: int | None) -> Iterator[StreamEntry]:
    for epoch, items in enumerate(feed.passes()):
        num = 0
        for num, item in enumerate(items, 1):
            if num_items is not None and num > num_items:
                break
            yield StreamEntry(item, epoch)
        if not num:
            raise SampleFormatError(
                _EXHAUSTED_MESSAGE if epoch else "expected a stream with at least one batch; got none"
            )
        if num_items not in (None, num):
            got = "more" if num > (num_items or 0) else num
            raise SampleFormatError(
                f"expected {num_items} batches per pass, by its length; got {got}. Correct or remove __len__"
            )


_EXHAUSTED_MESSAGE: Final = (
    "expected a stream that begins again; got an empty pass. Create its iterator anew for each pass"
)
