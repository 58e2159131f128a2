"""The request for a table, and the encoded table that `reading` returns for it."""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final, NamedTuple

from psgdsim.base.errors import DatasetError
from psgdsim.base.lazy import np
from psgdsim.data.reading import cache as table_cache
from psgdsim.data.reading.published_splits import FileSplits
from psgdsim.data.reading.table_files import TableFile, find_tables
from psgdsim.data.source import DataProvenance
from psgdsim.data.tabular.store import ColumnEncoder

MAX_CATEGORIES: Final = 1000
"""The maximum number of distinct texts in a feature column; each becomes an input."""


@dataclass(frozen=True)
class TableRequest:
    """The arguments of `table` that determine which data is read.

    A site's table may lack columns that are left out, and `indices` are the LIBSVM features of all sites.
    """

    path: str
    test_path: str | None
    header: bool | None
    target: str | None
    group: str | None
    leave_out: Sequence[str]
    as_text: Sequence[str]
    has_classes: bool
    is_series: bool
    text: str | None = None
    quoting: bool | None = None
    classes: Sequence[str] = ()
    categories: Mapping[str, Sequence[str]] = field(default_factory=dict)
    scales: Mapping[str, tuple[float, float]] = field(default_factory=dict)
    is_site: bool = False
    indices: range | None = None
    has_numbers: bool = False  # to predict
    keep: Sequence[str] = ()
    sort_by: str | None = None
    looks_beside: bool = False  # for a test file

    @property
    def named_columns(self) -> list[str]:
        """The columns that the table must have, besides those of `leave_out` and `keep`."""
        single = (self.target, self.group, self.text, self.sort_by)
        return [*self.as_text, *self.categories, *self.scales, *filter(None, single)]

    def find_files(self, source: DataProvenance) -> FileSplits[TableFile]:
        """Return the files to read."""
        return find_tables(self.path, self.test_path, source, looks_beside=self.looks_beside)

    def with_written(
        self, classes: Sequence[str], categories: Mapping[str, Sequence[str]], scales: Mapping[str, tuple[float, float]]
    ) -> TableRequest:
        """Return the request with the scenario's classes, categories and scales."""
        words = {name: tuple(map(str, texts)) for name, texts in categories.items()}
        return replace(self, classes=tuple(map(str, classes)), categories=words, scales=dict(scales))


class EncodedTable(NamedTuple):
    """The needed columns, and the matrix of rows from `store_rows`; the held-out rows come last."""

    path: str
    matrix: np.ndarray
    num_train: int
    columns: list[ColumnEncoder]
    target: ColumnEncoder
    group: ColumnEncoder | None
    decimal_mark: str
    source: DataProvenance
    cache_entry: Path | None = None  # in the cache
    left_out: Sequence[str] = ()  # the columns of `leave_out` that the table has
    is_sparse: bool = False  # an absent column is 0
    class_order: Sequence[str] = ()  # if the target's type states one

    def values(self, column: ColumnEncoder) -> np.ndarray:
        """Return one column of the matrix."""
        return self.matrix[:, self.columns.index(column)].copy()

    def statistics(self, compute: Callable[..., Sequence[np.ndarray]], rows: np.ndarray) -> Sequence[np.ndarray]:
        """Return `compute(matrix, rows)`, arrays of float64; the result is cached if the table is cached."""
        if self.cache_entry is None:
            return compute(self.matrix, rows)
        key = self.cache_entry.name, compute.__qualname__, np.__version__, hashlib.sha256(rows.tobytes()).hexdigest()
        cached = table_cache.get_or_compute(key, lambda: [array.tolist() for array in compute(self.matrix, rows)])
        return [np.array(values, float) for values in cached]

    def error(self, message: str) -> DatasetError:
        """Return an error about this table."""
        return DatasetError(f"data table: {self.path}: {message}")
