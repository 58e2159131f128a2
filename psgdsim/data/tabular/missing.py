"""Report a table's missing cells, which are filled in, and refuse infinite ones."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from psgdsim.base.errors import format_list
from psgdsim.base.lazy import np
from psgdsim.data.streams import row_chunks
from psgdsim.data.tabular.request import EncodedTable
from psgdsim.data.tabular.store import ColumnEncoder

MAX_NAMED_COLUMNS: Final = 20
"""The most columns that a line names; `summary.json` has all."""


def record_missing(table: EncodedTable, features: Sequence[ColumnEncoder], rows: np.ndarray) -> None:
    """Record the number of missing and infinite cells in `rows`, for each feature column."""
    missing, infinite = (
        dict(zip(table.columns, counts, strict=True)) for counts in table.statistics(_count_non_finite, rows)
    )
    numeric = [column for column in features if column.kind in ("number", "date")]
    categorical = [column for column in features if column.kind == "text"]
    filled = {column.name: int(missing[column] + infinite[column]) for column in features}
    table.source.filled = {name: num for name, num in filled.items() if num}
    if names := [column.name for column in features if missing[column] == len(rows)]:
        table.source.warn("unused-columns", f"columns without any value: {format_list(names)}")
    if cells := _format_counts(numeric, missing):
        table.source.guess(f"the column's mean for missing numbers ({cells})")
    if cells := _format_counts(categorical, missing):
        table.source.guess(f"no category for missing words ({cells})")
    if cells := _format_counts(numeric, infinite):
        table.source.refuse(
            f"{table.path}: expected finite numbers; got infinite ones ({cells}): replace them, empty the cells to "
            "count them as missing, or name the column in leave_out"
        )


def _count_non_finite(matrix: np.ndarray, rows: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Return the numbers of missing and of infinite cells in each column."""
    missing, infinite = np.zeros((2, matrix.shape[1]))
    for chunk in row_chunks(len(rows), missing.nbytes):
        cells = matrix[rows[chunk]]
        if not np.isfinite(cells).all():
            missing += np.isnan(cells).sum(0)
            infinite += np.isinf(cells).sum(0)
    return missing, infinite


def _format_counts(columns: Sequence[ColumnEncoder], counts: Mapping[ColumnEncoder, float]) -> str:
    return format_cell_counts({column.name: int(counts[column]) for column in columns if counts[column]})


def format_cell_counts(counts: Mapping[str, int]) -> str:
    """Return the numbers of cells by column, with the largest first.

    Example:
        >>> format_cell_counts({"fare": 1, "age": 177, "12": 5})
        '177 in age, 5 in column 12, 1 in fare'
    """
    titles = {name: f"column {name}" if name.isdigit() else name for name in counts}
    largest_first = sorted(counts, key=lambda name: -counts[name])
    return format_list([f"{counts[name]:,} in {titles[name]}" for name in largest_first], MAX_NAMED_COLUMNS)
