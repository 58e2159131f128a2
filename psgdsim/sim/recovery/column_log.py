"""The step rows of many ranks, which stay columns until they are read."""

from __future__ import annotations

import itertools
from collections.abc import Iterable, Iterator, Sequence
from operator import itemgetter
from typing import Any

import numpy as np

from psgdsim.base.io import row_series
from psgdsim.base.io.row_file import Row
from psgdsim.sim.network.max_min import Ints
from psgdsim.sim.recovery import row_archive
from psgdsim.sim.recovery.row_archive import RowArchive
from psgdsim.sim.values.handles import contents_if_ready
from psgdsim.sim.values.rows import StackedValue

StepTable = dict[str, Any]
"""Rows as columns. `rank` is an array; any other column is one too, or a value by rank, or the cell of all rows."""


class ColumnLog:
    """The rows of `num_ranks` ranks, each of which ends its steps in ascending order.

    Attributes:
        tables: the rows that are not in the archive.
    """

    def __init__(self, num_ranks: int, archive: RowArchive) -> None:
        self.tables: list[StepTable] = []
        self._archive = archive
        self._num_released = np.zeros(num_ranks, np.int64)
        self._num_reported = np.zeros(num_ranks, np.int64)
        self._num_reported_tables = 0

    def release_old(self) -> None:
        """Move the older tables to the archive if there are many; no restart may drop them later."""
        num_tables = len(self.tables) - row_archive.NUM_RECENT_ROWS
        if num_tables < row_series.BLOCK_ROWS or self._archive.file is None:
            return
        tables = list(itertools.takewhile(_is_settled, self.tables[:num_tables]))
        for rank, rows in enumerate(self._split(tables)):
            self._archive.extend(rank, rows[self._num_replayed(rank) :])
            self._num_released[rank] += len(rows)
        del self.tables[: len(tables)]
        self._num_reported_tables = max(0, self._num_reported_tables - len(tables))

    def _num_replayed(self, rank: int) -> int:
        """Return how many of a rank's next rows were archived before the run was resumed."""
        return self._archive.num_rows(rank) - int(self._num_released[rank])

    def _split(self, tables: Iterable[StepTable]) -> list[list[Row]]:
        by_rank: list[list[Row]] = [[] for _ in self._num_released]
        for row in _sorted_rows(tables):
            by_rank[row["rank"]].append(row)
        return by_rank

    def rows_by_rank(self, last_tables: Iterable[StepTable] = ()) -> Iterator[Sequence[Row]]:
        """Yield all rows of each rank at the end of a run; a value that is not computed becomes None."""
        for rank, rows in enumerate(self._split([*self.tables, *last_tables])):
            num = min(len(rows), self._num_replayed(rank))
            yield self._archive.prepend_to(rows[num:], rank, int(self._num_released[rank]) + num)

    @property
    def num_new_rows(self) -> int:
        """The number of rows that `new_rows` has not passed yet."""
        num_archived = int(np.maximum(self._num_released - self._num_reported, 0).sum())
        return num_archived + sum(len(table["rank"]) for table in self.tables[self._num_reported_tables :])

    def new_rows(self, every: int) -> Iterator[Row]:
        """Yield the rows since the last call, of one step in `every`, as far as their values are computed."""
        spans = zip(self._num_reported.tolist(), self._num_released.tolist(), strict=True)
        for rank, (start, stop) in enumerate(spans):
            yield from self._archive.sampled_rows(rank, start, stop, every)
        self._num_reported = np.maximum(self._num_reported, self._num_released)
        tables = list(itertools.takewhile(row_archive.is_row_computed, self.tables[self._num_reported_tables :]))
        self._num_reported_tables += len(tables)
        for table in tables:
            np.add.at(self._num_reported, table["rank"], 1)
        yield from _sorted_rows(select_rows(table, table["step"] % every == 0) for table in tables)


def select_rows(table: StepTable, index: Any) -> StepTable:
    """Return the rows of a table that a numpy index selects."""
    return {name: column[index] if type(column) is np.ndarray else column for name, column in table.items()}


def _is_settled(table: StepTable) -> bool:
    """Return whether no value of a table is deferred."""
    return not any(type(column) is StackedValue and column.call is not None for column in table.values())


def _sorted_rows(tables: Iterable[StepTable]) -> list[Row]:
    rows: list[Row] = []
    for table in tables:
        columns = [_cells(column, table["rank"]) for column in table.values()]
        rows += (dict(zip(table, cells, strict=True)) for cells in zip(*columns, strict=True))
    return sorted(rows, key=itemgetter("step"))


def _cells(column: Any, ranks: Ints) -> Any:
    if type(column) is np.ndarray:
        return column.tolist()
    if type(column) is StackedValue and column.call is None and not column.is_blank:
        return column.numbers[ranks].reshape(len(ranks)).tolist()
    cell = contents_if_ready(column)
    return [cell.item() if hasattr(cell, "item") else cell] * len(ranks)
