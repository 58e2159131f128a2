"""Tables that people have: one column is what a model is to predict, the others are what it sees."""

from __future__ import annotations

import contextlib
import itertools
import math
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final, Literal, NamedTuple

from pydantic import Field

from psgdsim.data.base import Dataset, DatasetPart, register_dataset
from psgdsim.data.paths import DataPath
from psgdsim.data.splits import fixed_permutation
from psgdsim.data.streams import some_rows, stretches
from psgdsim.data.table_store import Column, store
from psgdsim.errors import DatasetError, shown
from psgdsim.input_columns import check_column, read_pieces
from psgdsim.input_columns.cells import as_numbers, has_long_ids, is_number

if TYPE_CHECKING:
    import numpy as np

MAX_CLASSES: Final = 100
"""Whole numbers with more different values than this are numbers, unless a scenario says otherwise."""

MAX_WORDS: Final = 1000
"""How many different texts a column may have that a model sees; each becomes an input."""


@register_dataset("table")
def table(
    path: DataPath,
    target: str | None = None,
    predict: Literal["class", "number"] | None = None,
    leave_out: tuple[str, ...] = (),
    test_share: Annotated[float, Field(ge=0, lt=1)] = 0.2,
    *,
    in_order: bool = False,
    window: Annotated[int, Field(ge=1, le=65536)] | None = None,
    group: str | None = None,
    as_text: tuple[str, ...] = (),
    scale_target: bool = False,
    stream: bool | None = None,
) -> DatasetPart:
    """Read a table: a CSV file in any of the forms that spreadsheets write, Parquet, `.jsonl`, or numpy's `.npz`.

    Numbers are scaled to mean 0 and variance 1 over the rows to train on; a missing one is the mean. A column of texts
    becomes one input for each different text, 1 where a row has it. Rows without a target are left out. Dates such
    as 2024-01-31 are numbers.

    Args:
        path: the file; relative to the working directory.
        target: the column to predict, by its title, or by its number where there are no titles; null for the last one
            that is not left out.
        predict: `class` or `number`; null for classes if the target has texts, or at most 100 different whole numbers.
        leave_out: columns that the model does not see, such as names.
        test_share: share of the rows that is for testing.
        in_order: test with the last rows, as for measurements over time, instead of rows chosen at random.
        window: for a time series: the model sees so many rows before the one to predict, with their targets, in the
            shape `(window, inputs)`. Implies `in_order`.
        group: a column that says whose a row is; partitions go by it, and the model does not see it. Each group is a
            time series of its own.
        as_text: columns whose values are names, even if they look like numbers or dates.
        scale_target: also scale a number to predict to mean 0 and variance 1.
        stream: whether to read rows only when a step needs them; null if they would take more than 1 GiB.
    """

    def load(_seed: int) -> Dataset:
        import numpy as np

        found = _read(path, target, group, leave_out, as_text, has_classes=predict == "class")
        values = found.values(found.target)
        kept = np.flatnonzero(np.isfinite(values))
        groups = _groups(found)[kept]
        targets, num_outputs = _targets(values[kept], found, predict, as_text)
        order, sources = _windows(groups, window) if window else _single_rows(len(targets), in_order=in_order)
        train, test = np.split(order, [len(order) - round(test_share * len(order))])
        if not len(train):
            rows = f"more than {window} rows" if window else "rows"
            raise found.error(f"expected {rows} with a value in the column {shown(found.target.name)}")
        if num_outputs == 1 and targets.dtype == np.int32:
            raise found.error(
                f"{found.target.name}: expected two classes or more; all rows have the same one, or none: in CSV, "
                "cells such as -, ? and NA are missing values"
            )
        if scale_target and targets.dtype == np.float32:
            mean, spread = _moments(targets[:, None], train)
            targets = ((targets - mean) / spread).astype(np.float32)
        seen = [each for each in found.columns if (window if each is found.target else each is not found.group)]
        inputs = _inputs(found, seen, kept[np.sort(train)])
        first, second = (some_rows(lambda ids: inputs(kept[sources(ids)]), ids, stream=stream) for ids in (train, test))
        return Dataset(first, targets[train], second, targets[test], num_outputs, groups[train] if group else None)

    return DatasetPart(load)


class _Table(NamedTuple):
    """The columns of a file that are needed, with their rows as `store` returns them."""

    path: str
    matrix: np.ndarray
    columns: list[Column]
    target: Column
    group: Column | None
    mark: str

    def values(self, column: Column) -> np.ndarray:
        return self.matrix[:, self.columns.index(column)].copy()

    def error(self, message: str) -> DatasetError:
        return DatasetError(f"data table: {self.path}: {message}")


def _read(
    path: str,
    target: str | None,
    group: str | None,
    leave_out: Sequence[str],
    as_text: Sequence[str],
    *,
    has_classes: bool,
) -> _Table:
    def is_wanted(name: str) -> bool:
        return name in (target, group) or name not in leave_out

    try:
        pieces = read_pieces(Path(path), is_wanted)
        first = next(pieces)
        for name in (*leave_out, *as_text, *filter(None, [target, group])):
            check_column(Path(path), first, name)
        if not (names := list(filter(is_wanted, first.columns))):
            raise ValueError(f"{path}: expected a column that is not in leave_out")
        target = target or names[-1]
        texts = (*as_text, group, target if has_classes else None)
        columns = {
            name: Column(name, "text" if name in texts else None, math.inf if name in (target, group) else MAX_WORDS)
            for name in names
        }
        matrix = store(path, itertools.chain([first], pieces), list(columns.values()), columns[target])
    except ValueError as error:
        raise DatasetError(f"data table: {error}") from None
    return _Table(path, matrix, list(columns.values()), columns[target], columns[group] if group else None, first.mark)


def _groups(found: _Table) -> np.ndarray:
    """Return the group of each row, numbered in the order in which they first come; rows without any are one, too."""
    import numpy as np

    if found.group is None:
        return np.zeros(len(found.matrix), np.int32)
    return np.asarray(np.nan_to_num(found.values(found.group), nan=len(found.group.codes)), np.int32)


def _single_rows(num_rows: int, *, in_order: bool) -> tuple[np.ndarray, Callable[[np.ndarray], np.ndarray]]:
    """Return the rows to predict, and what tells the rows that a model sees for some of them."""
    import numpy as np

    return np.arange(num_rows) if in_order else fixed_permutation(num_rows), lambda rows: rows


def _windows(groups: np.ndarray, window: int) -> tuple[np.ndarray, Callable[[np.ndarray], np.ndarray]]:
    """Return the same for time series, from early to late: the end of every series is for testing."""
    import numpy as np

    by_group = np.argsort(groups, kind="stable")
    places = np.argsort(by_group)
    ages = places - np.searchsorted(groups[by_group], groups)
    order = np.argsort(ages / np.bincount(groups)[groups], kind="stable")
    return order[ages[order] >= window], lambda rows: by_group[places[rows, None] + np.arange(-window, 0)]


def _targets(values: np.ndarray, found: _Table, predict: str | None, as_text: Sequence[str]) -> tuple[np.ndarray, int]:
    """Return class numbers in the order of the classes, or numbers, and how many outputs a model has for them."""
    import numpy as np

    column = found.target
    if column.kind == "text":
        if predict == "number":
            odd = min(column.codes, key=is_number, default="")
            raise found.error(f"{column.name}: expected numbers; got {shown(odd)}")
        names = np.array(list(column.codes), object)
        with contextlib.suppress(ValueError):  # 2 comes before 10, and 2.0 is the same class
            numbers = as_numbers(list(column.codes), found.mark)
            if column.name not in as_text and np.isfinite(numbers).all() and not has_long_ids(numbers):
                names = numbers
        names, classes = np.unique(names, return_inverse=True)
        return classes.astype(np.int32)[values.astype(int)], len(names)
    if predict == "number" or np.any(values % 1) or len(names := np.unique(values)) > MAX_CLASSES:
        return values.astype(np.float32), 1
    return np.searchsorted(names, values).astype(np.int32), len(names)


def _inputs(found: _Table, seen: Sequence[Column], train: np.ndarray) -> Callable[[np.ndarray], np.ndarray]:
    """Return `(rows) -> what a model sees of each`, float32."""
    import numpy as np

    matrix, places = found.matrix, {column.name: i for i, column in enumerate(found.columns)}
    inputs = [(places[column.name], code) for column in seen for code in _codes_seen(column)]
    if not inputs:
        raise found.error(f"expected a column besides the target {shown(found.target.name)}, or a window")
    sources, codes = np.array(inputs).T
    mean, spread = (each[sources] for each in _moments(matrix, train))

    def read(rows: np.ndarray) -> np.ndarray:
        cells = matrix[rows][..., sources]
        scaled = np.where(np.isfinite(cells), (cells - mean) / spread, 0.0)
        return np.where(codes < 0, scaled, cells == codes).astype(np.float32, order="C")

    return read


def _codes_seen(column: Column) -> list[int]:
    """Return for each input of a column the code of its text; -1 for a number."""
    return [code for _, code in sorted(column.codes.items())] if column.kind == "text" else [-1]


def _moments(matrix: np.ndarray, rows: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Return mean and standard deviation of each column over some rows, without what is missing; 1 instead of 0."""
    import numpy as np

    mean = np.zeros(matrix.shape[1])
    for _ in range(2):  # the second time around the mean, for squares of dates would lose their differences
        sums = np.zeros((3, len(mean)))
        for some in stretches(len(rows), mean.nbytes):
            off = matrix[rows[some]] - mean
            is_known = np.isfinite(off)
            off[~is_known] = 0.0
            sums += [is_known.sum(0), off.sum(0), (off * off).sum(0)]
        shift, square = sums[1:] / np.maximum(sums[0], 1)
        mean += shift
    return mean, np.sqrt(np.where(square > shift**2, square - shift**2, 1.0))
