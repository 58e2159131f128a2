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

LINK_KEY: Final = "stored"
"""The key of the `RowLink` in a saved series. Later rows are under `rows`; without a link, all rows are."""

_INDEX_ENTRY: Final = struct.Struct("<QIQqq")


class LazyRows(Sequence[Row]):
    """Rows that are read on demand, so a change to a row does not persist."""

    @abstractmethod
    def iter_range(self, start: int, stop: int) -> Iterator[Row]:
        """Yield the rows from index `start` to before `stop`."""

    @abstractmethod
    def max_step_rows(self) -> Iterable[Row]:
        """Return a few rows that include the one with the highest step of each `RowSeries`."""

    def __iter__(self) -> Iterator[Row]:
        return self.iter_range(0, len(self))

    def __reversed__(self) -> Iterator[Row]:
        for stop in range(len(self), 0, -BLOCK_ROWS):
            yield from reversed(self[max(0, stop - BLOCK_ROWS) : stop])

    def __getitem__(self, index: Any) -> Any:
        positions = range(len(self))[index]
        if isinstance(positions, int):
            return next(self.iter_range(positions, positions + 1))
        if positions.step == 1:
            return list(self.iter_range(positions.start, positions.stop))
        return [self[position] for position in positions]


class RowSeries(LazyRows):
    """A growing sequence of rows, written block by block, or kept in memory if there is no file or space."""

    def __init__(self, file: RowFile | None = None) -> None:
        self.file = file
        self._index = bytearray()  # packed, because a run that is saved after each step has a block for each
        self._num_stored = 0
        self._unwritten: list[Row] = []

    @classmethod
    def from_state(cls, file: RowFile | None, saved: Mapping[str, Any]) -> RowSeries:
        """Rebuild a series from `to_state`; raise `CheckpointError` if rows are missing from the file."""
        series = cls(file)
        if LINK_KEY in saved:
            assert file is not None
            link = RowLink(*saved[LINK_KEY])
            series._index = bytearray().join(_INDEX_ENTRY.pack(*block) for block in file.blocks(link))
            series._num_stored = link.num_rows
        series._unwritten = list(saved["rows"])
        return series

    @classmethod
    def from_rows(cls, file: RowFile | None, rows: Sequence[Row]) -> RowSeries:
        """Return a new series of the given rows; rows that the file already has are not written again."""
        if isinstance(rows, RowSeries) and rows.file is not None and file is not None and rows.file.path == file.path:
            series = rows.copy()
            series.file = file
            return series
        series = cls(file)
        for start in range(0, len(rows), BLOCK_ROWS):
            series.extend(rows[start : start + BLOCK_ROWS])
        return series

    def copy(self, extra_rows: Iterable[Row] = ()) -> RowSeries:
        """Return a copy of the series with `extra_rows` appended, without reading or writing the file."""
        series = RowSeries(self.file)
        series._index = self._index[:]
        series._num_stored = self._num_stored
        series._unwritten = [*self._unwritten, *extra_rows]
        return series

    def __len__(self) -> int:
        return self._num_stored + len(self._unwritten)

    # --- writing ----------------------------------------------------------------------------------------------

    @property
    def link(self) -> RowLink:
        """The link to the rows that are in the file."""
        if not self._index:
            return RowLink()
        last = self._index_entry(self._num_blocks - 1)
        return RowLink(last.offset, last.checksum, self._num_stored)

    def extend(self, rows: Iterable[Row]) -> None:
        """Add rows of plain data, each with a `step`."""
        self._unwritten += rows
        self.flush(BLOCK_ROWS)

    def flush(self, min_rows: int = 1) -> None:
        """Write blocks while at least `min_rows` rows are in memory."""
        with contextlib.suppress(OSError):  # checkpoints and results report a full disk
            while self.file is not None and len(self._unwritten) >= min_rows:
                rows = self._unwritten[:BLOCK_ROWS]
                self._index += _INDEX_ENTRY.pack(*self.file.append(self.link, rows))
                self._num_stored += len(rows)
                del self._unwritten[:BLOCK_ROWS]

    def truncate(self, num: int) -> None:
        """Keep only the first `num` rows; the file and all links stay unchanged."""
        del self._unwritten[max(0, num - self._num_stored) :]
        if num < self._num_stored:
            del self._index[(self._block_number(num - 1) + 1) * _INDEX_ENTRY.size :]
            self._num_stored = num

    def to_state(self) -> dict[str, Any]:
        """Return the series as plain data: the link, and the rows that are not in the file."""
        return series_state(self.link, self._unwritten[:])

    def state_until(self, num: int) -> dict[str, Any]:
        """Like `to_state` for the first `num` rows, but the last row is always stored under `rows`."""
        num_linked = max(0, min(self._num_stored, num - 1))
        return series_state(self.link._replace(num_rows=num_linked), self[num_linked:num])

    # --- reading ----------------------------------------------------------------------------------------------

    def iter_range(self, start: int, stop: int) -> Iterator[Row]:
        """Yield the rows from index `start` to before `stop`."""
        return itertools.chain.from_iterable(self._iter_chunks(start, stop, 1))

    def iter_every(self, start: int, stop: int, every: int) -> Iterator[Row]:
        """Yield the rows of `iter_range` whose step is a multiple of `every`; read only blocks with such rows."""
        return (row for rows in self._iter_chunks(start, stop, every) for row in rows if row["step"] % every == 0)

    def max_step_rows(self) -> Iterable[Row]:
        """Return a few rows that include the one with the highest step."""
        blocks = map(self._index_entry, range(self._num_blocks))
        top = max(blocks, key=lambda block: block.max_step, default=None)
        if top is None:
            return self._unwritten
        rows = self[top.start : top.start + BLOCK_ROWS]
        is_whole = any(row["step"] >= top.max_step for row in rows)  # a branch may have left the block before that row
        return [*rows, *self._unwritten] if is_whole else self

    def _iter_chunks(self, start: int, stop: int, every: int) -> Iterator[list[Row]]:
        number = self._block_number(start)
        while start < min(stop, self._num_stored):
            assert self.file is not None
            block = self._index_entry(number)
            number += 1
            end = self._index_entry(number).start if number < self._num_blocks else self._num_stored
            if block.max_step // every * every >= block.min_step:
                yield self.file.rows(block)[start - block.start : min(end, stop) - block.start]
            start = end
        if start < stop:
            yield self._unwritten[start - self._num_stored : stop - self._num_stored]

    @property
    def _num_blocks(self) -> int:
        return len(self._index) // _INDEX_ENTRY.size

    def _index_entry(self, number: int) -> RowBlock:
        return RowBlock._make(_INDEX_ENTRY.unpack_from(self._index, number * _INDEX_ENTRY.size))

    def _block_number(self, position: int) -> int:
        """Return the number of the last block that begins at or before a row's index; -1 if there is none."""
        return bisect_right(range(self._num_blocks), position, key=lambda number: self._index_entry(number).start) - 1


def series_state(link: RowLink, rows: list[Row]) -> dict[str, Any]:
    """Return the state of a series: the linked rows, followed by `rows`; see `RowSeries.from_state`."""
    return {LINK_KEY: tuple(link), "rows": rows} if link.num_rows else {"rows": rows}


class _ChainedRows(LazyRows):
    def __init__(self, parts: Sequence[Sequence[Row]]) -> None:
        self._parts = parts
        self._starts = [0, *itertools.accumulate(map(len, parts))]

    def __len__(self) -> int:
        return self._starts[-1]

    def iter_range(self, start: int, stop: int) -> Iterator[Row]:
        numbers = range(bisect_right(self._starts, start) - 1, bisect_right(self._starts, stop - 1))
        return itertools.chain.from_iterable(
            _iter_range(self._parts[number], max(0, start - self._starts[number]), stop - self._starts[number])
            for number in numbers
        )

    def max_step_rows(self) -> Iterable[Row]:
        return itertools.chain.from_iterable(
            part.max_step_rows() if isinstance(part, LazyRows) else part for part in self._parts
        )


def _iter_range(rows: Sequence[Row], start: int, stop: int) -> Iterable[Row]:
    return rows.iter_range(start, min(stop, len(rows))) if isinstance(rows, LazyRows) else rows[start:stop]


def chain_rows(parts: Iterable[Sequence[Row]]) -> Sequence[Row]:
    """Concatenate sequences of rows that no longer grow; lazily if a lazy sequence exceeds a block."""
    parts = list(parts)
    if any(isinstance(part, LazyRows) and len(part) > BLOCK_ROWS for part in parts):
        return _ChainedRows(parts)
    return list(itertools.chain.from_iterable(parts))


def sorted_table(rows: Sequence[Row], key: Callable[[Row], Any]) -> tuple[list[str], Iterable[Row]]:
    """Return the columns, in order of first appearance after sorting, and the stably sorted rows.

    Lazy rows are merged from ascending stretches, with one block per stretch in memory.
    """
    if not isinstance(rows, LazyRows):
        ordered = sorted(rows, key=key)
        return list(dict.fromkeys(itertools.chain.from_iterable(ordered))), ordered
    starts = []
    first_keys: dict[tuple[str, ...], Any] = {}
    previous = None
    for position, row in enumerate(rows):
        current = key(row)
        if previous is None or current < previous:
            starts.append(position)
        if current < first_keys.setdefault(names := tuple(row), current):
            first_keys[names] = current
        previous = current
    columns = itertools.chain.from_iterable(sorted(first_keys, key=first_keys.__getitem__))
    stretches = itertools.starmap(rows.iter_range, itertools.pairwise([*starts, len(rows)]))
    return list(dict.fromkeys(columns)), heapq.merge(*stretches, key=key)
