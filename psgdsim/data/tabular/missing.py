"""Report a table's missing and infinite cells, which are replaced before the model sees them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from psgdsim.base.errors import listed
from psgdsim.base.lazy import np
from psgdsim.data.streams import stretches
from psgdsim.data.tabular.reading import Table
from psgdsim.data.tabular.store import Column


def record_missing(table: Table, seen: Sequence[Column], rows: np.ndarray) -> None:
    """Record the number of missing and infinite cells in `rows`, for each feature column."""
    missing, infinite = (dict(zip(table.columns, each, strict=True)) for each in table.statistics(_count, rows))
    numeric = [column for column in seen if column.kind in ("number", "date")]
    categorical = [column for column in seen if column.kind == "text" and column.codes]
    if cells := _listed_counts(numeric, missing):
        table.source.guess(f"the column's mean for missing numbers ({cells})")
    if cells := _listed_counts(categorical, missing):
        table.source.guess(f"no category for missing words ({cells})")
    if cells := _listed_counts(numeric, infinite):
        table.source.warn(
            "suspect-column",
            f"infinite numbers count as missing, and become the column's mean ({cells}): replace them, or name the "
            "column in leave_out",
        )


def _count(matrix: np.ndarray, rows: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Return the numbers of missing and of infinite cells in each column."""
    missing, infinite = np.zeros((2, matrix.shape[1]))
    for some in stretches(len(rows), missing.nbytes):
        cells = matrix[rows[some]]
        if not np.isfinite(cells).all():
            missing += np.isnan(cells).sum(0)
            infinite += np.isinf(cells).sum(0)
    return missing, infinite


def _listed_counts(columns: Sequence[Column], counts: Mapping[Column, float]) -> str:
    """Return a text such as `177 in age, 1 in fare`, with the largest count first."""
    affected = [column for column in columns if counts[column]]
    affected.sort(key=lambda column: -counts[column])
    return listed([f"{counts[column]:,.0f} in {column.name}" for column in affected], 5)
