"""Split blocks of rows into cells, with pyarrow."""

from __future__ import annotations

import itertools
import re
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from psgdsim.base.lazy import np
from psgdsim.base.tables.body import TextColumns, is_one_of
from psgdsim.base.tables.buffers import from_indices, import_pyarrow
from psgdsim.base.tables.row_blocks import RowBlock, row_pattern


@dataclass(frozen=True)
class BlockParser:
    """Parses the blocks of one table.

    Args:
        separator: the character between the cells.
        has_quotes: whether quotes enclose cells.
        num_columns: how many cells a row may fill; a row with fewer ends with empty ones.
        width: how many cells most rows have, including further empty ones.
    """

    separator: str
    has_quotes: bool
    num_columns: int
    width: int

    def parse(self, block: RowBlock) -> TextColumns:
        """Return the cells of a block; a `ValueError` begins with the line."""
        ragged = []

        def set_aside(row: Any) -> str:
            ragged.append(row)
            return "skip"

        table = self._read(block.text, set_aside)
        if ragged:
            table = self._with_ragged_rows(table, ragged, block)
        columns = [column.chunk(0) if column.num_chunks == 1 else column.combine_chunks() for column in table.columns]
        for i in reversed(range(self.num_columns, self.width)):
            if not (is_empty := is_one_of(columns[i], [""])).all():
                raise self._too_many_cells(block, int(is_empty.argmin()), i + 1)
        return columns[: self.num_columns]

    def _read(self, text: str, on_ragged_row: Callable[[Any], str] | None = None) -> Any:
        pyarrow = import_pyarrow()
        data = text.encode()
        names = list(map(str, range(self.width)))
        return pyarrow.csv.read_csv(
            pyarrow.BufferReader(data),
            # Only on one thread does pyarrow count the rows.
            pyarrow.csv.ReadOptions(column_names=names, use_threads=False, block_size=len(data) + 1),
            pyarrow.csv.ParseOptions(
                delimiter=self.separator,
                quote_char='"' if self.has_quotes else False,
                newlines_in_values=True,
                invalid_row_handler=on_ragged_row,
            ),
            pyarrow.csv.ConvertOptions(column_types=dict.fromkeys(names, pyarrow.string()), check_utf8=False),
        )

    def _with_ragged_rows(self, table: Any, ragged: list[Any], block: RowBlock) -> Any:
        """Return a table with the rows of another width back in their places."""
        mended = self._read("".join(f"{self._fit_to_width(row, block)}\n" for row in ragged))
        is_ragged = np.zeros(len(table) + len(ragged), bool)
        is_ragged[[row.number - 1 for row in ragged]] = True
        places = np.where(is_ragged, len(table) + is_ragged.cumsum(), (~is_ragged).cumsum()) - 1
        return import_pyarrow().concat_tables([table, mended]).take(from_indices(places))

    def _fit_to_width(self, row: Any, block: RowBlock) -> str:
        num_missing = self.width - row.actual_columns
        if num_missing > 0:
            return str(row.text + self.separator * num_missing)
        kept, *extra = row.text.rsplit(self.separator, -num_missing)
        if any(cell.strip('" \t') for cell in extra):
            raise self._too_many_cells(block, row.number - 1, row.actual_columns)
        return kept or " "  # pyarrow skips an empty line

    def _too_many_cells(self, block: RowBlock, index: int, num_cells: int) -> ValueError:
        """Return the error for a row, given its index among the rows that are no empty lines."""
        rows = re.finditer(rf"(?!\n){row_pattern(self.separator, has_quotes=self.has_quotes)}", block.text)
        start = next(itertools.islice(rows, index, None)).start()
        line = block.line + block.text.count("\n", 0, start)
        return ValueError(f"{line}: expected {self.num_columns} cells, as other rows have; got {num_cells}")
