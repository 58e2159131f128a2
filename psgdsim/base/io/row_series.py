"""Sequences of rows that may be too long for memory."""

from __future__ import annotations

import contextlib
import heapq
import itertools
import struct
from abc import abstractmethod
from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

from psgdsim.base.io.row_file import Row, RowBlock, RowFile, RowLink

BLOCK_ROWS: Final = 256
"""The most rows in a block."""

STORED: Final = "stored"
"""The key of the `RowLink` in a saved series. Later rows are under `rows`; without a link, all rows are."""

_ENTRY: Final = struct.Struct("<QIQqq")


class LazyRows(Sequence[Row]):
    """Rows that are read when they are needed, so a change to one of them does not last."""

    @abstractmethod
    def between(self, start: int, stop: int) -> Iterator[Row]:
        """Yield the rows from index `start` to before `stop`."""

    @abstractmethod
    def highest(self) -> Iterable[Row]:
        """Return a few rows that include the one with the highest step of each `RowSeries`."""

    def __iter__(self) -> Iterator[Row]:
        return self.between(0, len(self))

    def __reversed__(self) -> Iterator[Row]:
        for stop in range(len(self), 0, -BLOCK_ROWS):
            yield from reversed(self[max(0, stop - BLOCK_ROWS) : stop])

    def __getitem__(self, index: Any) -> Any:
        places = range(len(self))[index]
        if isinstance(places, int):
            return next(self.between(places, places + 1))
        if places.step == 1:
            return list(self.between(places.start, places.stop))
        return [self[place] for place in places]


class RowSeries(LazyRows):
    """A growing sequence of rows, which go to a file block by block; without a file or space they stay in memory."""

    def __init__(self, file: RowFile | None = None) -> None:
        self.file = file
        self._index = bytearray()  # packed, because a run that is saved after each step has a block for each
        self._num_stored = 0
        self._recent: list[Row] = []

    @classmethod
    def restored(cls, file: RowFile | None, saved: Mapping[str, Any]) -> RowSeries:
        """Rebuild a series from `to_state`; raise `CheckpointError` if the file lacks any of its rows."""
        series = cls(file)
        if STORED in saved:
            assert file is not None
            link = RowLink(*saved[STORED])
            series._index = bytearray().join(_ENTRY.pack(*block) for block in file.blocks(link))
            series._num_stored = link.num_rows
        series._recent = list(saved["rows"])
        return series

    @classmethod
    def of(cls, file: RowFile | None, rows: Sequence[Row]) -> RowSeries:
        """Return a new series of the given rows; rows that the file already has are not written again."""
        if isinstance(rows, RowSeries) and rows.file is not None and file is not None and rows.file.path == file.path:
            series = rows.copy()
            series.file = file
            return series
        series = cls(file)
        for start in range(0, len(rows), BLOCK_ROWS):
            series.extend(rows[start : start + BLOCK_ROWS])
        return series

    def copy(self, further: Iterable[Row] = ()) -> RowSeries:
        """Return a copy of the series with `extra_rows` appended, without reading or writing the file."""
        series = RowSeries(self.file)
        series._index = self._index[:]
        series._num_stored = self._num_stored
        series._recent = [*self._recent, *further]
        return series

    def __len__(self) -> int:
        return self._num_stored + len(self._recent)

    # --- writing ----------------------------------------------------------------------------------------------

    @property
    def link(self) -> RowLink:
        """The link to the rows that are in the file."""
        if not self._index:
            return RowLink()
        last = self._block(self._num_blocks - 1)
        return RowLink(last.offset, last.checksum, self._num_stored)

    def extend(self, rows: Iterable[Row]) -> None:
        """Add rows of plain data, each with a `step`."""
        self._recent += rows
        self.flush(BLOCK_ROWS)

    def flush(self, min_rows: int = 1) -> None:
        """Write blocks while at least `min_rows` rows are in memory."""
        with contextlib.suppress(OSError):  # checkpoints and results report a full disk
            while self.file is not None and len(self._recent) >= min_rows:
                rows = self._recent[:BLOCK_ROWS]
                self._index += _ENTRY.pack(*self.file.append(self.link, rows))
                self._num_stored += len(rows)
                del self._recent[:BLOCK_ROWS]

    def truncate(self, num: int) -> None:
        """Keep only the first `num` rows; the file and all links to it stay as they are."""
        del self._recent[max(0, num - self._num_stored) :]
        if num < self._num_stored:
            del self._index[(self._number_of(num - 1) + 1) * _ENTRY.size :]
            self._num_stored = num

    def saved(self) -> dict[str, Any]:
        """Return the series as plain data: its link, and the rows that are not in the file."""
        return saved_rows(self.link, self._recent[:])

    def saved_until(self, num: int) -> dict[str, Any]:
        """Like `saved` for the first `num` rows, but always with the last of them under `rows`."""
        num_linked = max(0, min(self._num_stored, num - 1))
        return saved_rows(self.link._replace(num_rows=num_linked), self[num_linked:num])

    # --- reading ----------------------------------------------------------------------------------------------

    def between(self, start: int, stop: int) -> Iterator[Row]:
        """Yield the rows from index `start` to before `stop`."""
        return itertools.chain.from_iterable(self._pieces(start, stop, 1))

    def thinned(self, start: int, stop: int, every: int) -> Iterator[Row]:
        """Yield those rows of `between` whose step is a multiple of `every`; blocks without any are not read."""
        return (row for rows in self._pieces(start, stop, every) for row in rows if row["step"] % every == 0)

    def highest(self) -> Iterable[Row]:
        """Return a few rows that include the one with the highest step."""
        blocks = map(self._block, range(self._num_blocks))
        top = max(blocks, key=lambda block: block.max_step, default=None)
        if top is None:
            return self._recent
        rows = self[top.start : top.start + BLOCK_ROWS]
        is_whole = any(row["step"] >= top.max_step for row in rows)  # a branch may have left the block before that row
        return [*rows, *self._recent] if is_whole else self

    def _pieces(self, start: int, stop: int, every: int) -> Iterator[list[Row]]:
        number = self._number_of(start)
        while start < min(stop, self._num_stored):
            assert self.file is not None
            block = self._block(number)
            number += 1
            end = self._block(number).start if number < self._num_blocks else self._num_stored
            if block.max_step // every * every >= block.min_step:
                yield self.file.rows(block)[start - block.start : min(end, stop) - block.start]
            start = end
        if start < stop:
            yield self._recent[start - self._num_stored : stop - self._num_stored]

    @property
    def _num_blocks(self) -> int:
        return len(self._index) // _ENTRY.size

    def _block(self, number: int) -> RowBlock:
        return RowBlock._make(_ENTRY.unpack_from(self._index, number * _ENTRY.size))

    def _number_of(self, place: int) -> int:
        """Return the number of the last block that begins at or before a row's index; -1 if there is none."""
        return bisect_right(range(self._num_blocks), place, key=lambda number: self._block(number).start) - 1


def saved_rows(link: RowLink, rows: list[Row]) -> dict[str, Any]:
    """Return the state of a series: the linked rows, followed by `rows`; see `RowSeries.from_state`."""
    return {STORED: tuple(link), "rows": rows} if link.num_rows else {"rows": rows}


class _Chain(LazyRows):
    def __init__(self, parts: Sequence[Sequence[Row]]) -> None:
        self._parts = parts
        self._starts = [0, *itertools.accumulate(map(len, parts))]

    def __len__(self) -> int:
        return self._starts[-1]

    def between(self, start: int, stop: int) -> Iterator[Row]:
        numbers = range(bisect_right(self._starts, start) - 1, bisect_right(self._starts, stop - 1))
        return itertools.chain.from_iterable(
            _between(self._parts[number], max(0, start - self._starts[number]), stop - self._starts[number])
            for number in numbers
        )

    def highest(self) -> Iterable[Row]:
        return itertools.chain.from_iterable(
            part.highest() if isinstance(part, LazyRows) else part for part in self._parts
        )


def _between(rows: Sequence[Row], start: int, stop: int) -> Iterable[Row]:
    return rows.between(start, min(stop, len(rows))) if isinstance(rows, LazyRows) else rows[start:stop]


def chained(parts: Iterable[Sequence[Row]]) -> Sequence[Row]:
    """Concatenate sequences of rows that no longer grow; lazily if a lazy one exceeds a block."""
    parts = list(parts)
    if any(isinstance(part, LazyRows) and len(part) > BLOCK_ROWS for part in parts):
        return _Chain(parts)
    return list(itertools.chain.from_iterable(parts))


def sorted_table(rows: Sequence[Row], key: Callable[[Row], Any]) -> tuple[list[str], Iterable[Row]]:
    """Return the columns of rows in the order in which they appear once sorted, and the stably sorted rows.

    Lazy rows are merged from their ascending stretches, with one block of each in memory.
    """
    if not isinstance(rows, LazyRows):
        ordered = sorted(rows, key=key)
        return list(dict.fromkeys(itertools.chain.from_iterable(ordered))), ordered
    starts = []
    first_keys: dict[tuple[str, ...], Any] = {}
    previous = None
    for place, row in enumerate(rows):
        current = key(row)
        if previous is None or current < previous:
            starts.append(place)
        if current < first_keys.setdefault(names := tuple(row), current):
            first_keys[names] = current
        previous = current
    columns = itertools.chain.from_iterable(sorted(first_keys, key=first_keys.__getitem__))
    stretches = itertools.starmap(rows.between, itertools.pairwise([*starts, len(rows)]))
    return list(dict.fromkeys(columns)), heapq.merge(*stretches, key=key)
