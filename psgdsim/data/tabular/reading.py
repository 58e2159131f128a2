"""Read the files of a table into one matrix: choose its target, its group and the split to test with."""

from __future__ import annotations

import contextlib
import hashlib
import itertools
import math
import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Final, NamedTuple

from psgdsim.base.errors import DatasetError, shown
from psgdsim.base.lazy import np
from psgdsim.base.system.limits import address_limit
from psgdsim.base.tables import bulk, libsvm
from psgdsim.base.tables.cells import NO_TEXT, Options, Piece, as_texts
from psgdsim.base.tables.formats import format_of
from psgdsim.base.tables.reading import check_column, read_pieces
from psgdsim.data.reading import cache as table_cache
from psgdsim.data.reading.table_files import TableFile, find_tables
from psgdsim.data.source import Source
from psgdsim.data.tabular.store import Column, kind_of, store

MAX_WORDS: Final = 1000
"""The maximum number of distinct texts in a feature column; each becomes an input."""

TIME_NAMES: Final = re.compile(r"t|time|timestamp|date|datetime|year|unix(_?time)?", re.IGNORECASE)
"""Columns of numbers that say when a row was measured."""

_TARGET_NAMES: Final = re.compile(r"labels?|target|class|y", re.IGNORECASE)
_HIDDEN: Final = frozenset({"-1", "-1.0"})
"""The label of every test sample in data sets that do not publish them."""


@dataclass(frozen=True)
class Request:
    """The arguments of `table` that decide what is read."""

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


class Table(NamedTuple):
    """The columns that are needed, with their rows as `store` returns them; the held-out rows come last."""

    path: str
    matrix: np.ndarray
    num_train: int
    columns: list[Column]
    target: Column
    group: Column | None
    mark: str
    source: Source
    entry: Path | None = None  # in the cache

    def values(self, column: Column) -> np.ndarray:
        """Return one column of the matrix."""
        return self.matrix[:, self.columns.index(column)].copy()

    def statistics(self, compute: Callable[..., Sequence[np.ndarray]], rows: np.ndarray) -> Sequence[np.ndarray]:
        """Return `compute(matrix, rows)`, arrays of float64; they are cached if the table is."""
        if self.entry is None:
            return compute(self.matrix, rows)
        key = self.entry.name, compute.__qualname__, np.__version__, hashlib.sha256(rows.tobytes()).hexdigest()
        found = table_cache.remembered(key, lambda: [each.tolist() for each in compute(self.matrix, rows)])
        return [np.array(each, float) for each in found]

    def error(self, message: str) -> DatasetError:
        """Return an error about this table."""
        return DatasetError(f"data table: {self.path}: {message}")


def read_table(request: Request) -> Table:
    """Return the table that a scenario asks for.

    Raises:
        DatasetError: it cannot be read.
    """
    try:
        entry = _cache_entry(request)
        if entry is not None and (cached := table_cache.load(entry)) is not None:
            return _restored(request.path, *cached)._replace(entry=entry)
        table = _parsed(request)
    except ValueError as error:
        raise DatasetError(f"data table: {error}") from None
    if entry is not None:
        table_cache.save(entry, table.matrix, _facts(table))
    return table._replace(entry=entry)


def _parsed(request: Request) -> Table:
    if address_limit() is None:  # pyarrow's threads reserve much address space
        with contextlib.suppress(bulk.Irregular, ValueError):  # the readers in Python have the better messages
            return _Reader(request, is_bulk=True).read()
    return _Reader(request, is_bulk=False).read()


def _cache_entry(request: Request) -> Path | None:
    source = Source()
    splits = find_tables(request.path, request.test_path, source)
    if format_of(splits.train[0].path) in ("arrow", "numpy"):  # these are read as fast as the cache
        return None
    try:
        files = [each.path for each in itertools.chain(splits.train, *splits.held_out)]
        return table_cache.entry_of(files, (request, splits, source))
    except OSError:  # the reader reports it
        return None


def _facts(table: Table) -> dict[str, Any]:
    """Return a table without its matrix, as plain data."""
    return {
        "num_train": table.num_train,
        "columns": [vars(column) for column in table.columns],
        "places": [each and table.columns.index(each) for each in (table.target, table.group)],
        "mark": table.mark,
        "source": vars(table.source),
    }


def _restored(path: str, matrix: np.ndarray, facts: dict[str, Any]) -> Table:
    columns = [Column(each["name"], each["kind"], each["max_texts"]) for each in facts["columns"]]
    for column, each in zip(columns, facts["columns"], strict=True):
        vars(column).update(each)
    target, group = facts["places"]
    grouping = None if group is None else columns[group]
    source = Source(**facts["source"])
    return Table(path, matrix, facts["num_train"], columns, columns[target], grouping, facts["mark"], source)


class _Reader:
    def __init__(self, request: Request, *, is_bulk: bool) -> None:
        self.request, self.source = request, Source()
        self.splits = find_tables(request.path, request.test_path, self.source)
        self.options = Options(
            header=request.header,
            is_numeric=self._is_numeric if is_bulk else None,
            quoting=request.quoting,
            text=request.text,
        )
        self.only: set[str] | None = None
        if format_of(self.splits.train[0].path) == "libsvm":  # a test file may lack the last features
            files = itertools.chain(self.splits.train, *self.splits.held_out)
            self.options = replace(self.options, indices=libsvm.indices_in(each.path for each in files))
        self.clocks = self._left_out_times() if request.is_series and request.leave_out else []
        self.one_hot: list[str] = []
        self.literal = request.as_text
        self.target = request.target or ""

    def read(self) -> Table:
        request, source = self.request, self.source
        train = self._pieces(self.splits.train, is_recorded=True)
        file, first = next(train)
        self._choose_target(file, first)
        self.literal = (*self.literal, *first.literal)
        first = self._collapsed(file, first)
        for name in (*request.leave_out, *request.as_text, *filter(None, [self.target, request.group, request.text])):
            check_column(file.path, first, name)
        group = request.group or (first.group if first.group not in (self.target, *request.leave_out) else None)
        if request.text is not None:
            self.only = {request.text, self.target, *self.one_hot, *filter(None, [group])}
        columns = {name: self._column(name, group) for name in filter(self._is_wanted, first.columns)}
        test = self._pieces(self.splits.test(source, self._has_labels), is_recorded=True)
        both = (self._alike(each, file, columns) for each in (itertools.chain([(file, first)], train), test))
        matrix, (num_train, _) = store(request.path, both, list(columns.values()), columns[self.target], source)
        grouping = columns[group] if group else None
        return Table(
            request.path, matrix, num_train, list(columns.values()), columns[self.target], grouping, first.mark, source
        )

    def _is_numeric(self, name: str) -> bool:
        request = self.request
        is_class = request.has_classes and request.target in (None, name)
        return not is_class and name not in (*request.as_text, request.group, request.text)

    def _is_wanted(self, name: str) -> bool:
        if self.only is not None:
            return name in self.only
        return name not in self.request.leave_out or name in (self.target, self.request.group, *self.clocks)

    def _pieces(self, files: Sequence[TableFile], *, is_recorded: bool = False) -> Iterator[tuple[TableFile, Piece]]:
        options = self.options
        if is_recorded:
            options = replace(options, guess=self.source.guesses.append, drop=self.source.drop)
        for file in files:
            for piece in read_pieces(file.path, self._is_wanted, replace(options, parts=file.parts)):
                yield file, self._collapsed(file, piece)

    def _alike(
        self, pieces: Iterator[tuple[TableFile, Piece]], first: TableFile, columns: dict[str, Column]
    ) -> Iterator[tuple[str, Piece]]:
        for file, piece in pieces:
            if odd := columns.keys() ^ set(filter(self._is_wanted, piece.columns)):
                raise ValueError(
                    f"{file}: expected the same columns in all files; only one of it and {first} has {shown(min(odd))}"
                    "; to read fewer files, name them as path and test_path"
                )
            yield str(file), piece

    def _column(self, name: str, group: str | None) -> Column:
        request, is_target = self.request, name == self.target
        if name == request.text:
            return Column(name, "text", math.inf, is_literal=True)
        is_text = name in (*self.literal, group) or (is_target and (request.has_classes or bool(self.one_hot)))
        is_seen = not is_target and name != group
        return Column(
            name,
            "text" if is_text else None,
            MAX_WORDS if is_seen and name not in self.clocks else math.inf,
            is_literal=name in self.literal,
            is_left_out=is_seen and name in self.clocks,
        )

    def _left_out_times(self) -> list[str]:
        """Return the columns that the model does not see, but that tell the order of the rows."""
        file = self.splits.train[0]
        with contextlib.suppress(ValueError):  # columns may be left out because they cannot be read
            options = replace(self.options, parts=file.parts, is_numeric=None)
            columns = next(read_pieces(file.path, bool, options)).columns
            kinds = {name: kind_of(columns[name]) for name in self.request.leave_out if name in columns}
            return [
                name
                for name, kind in kinds.items()
                if kind == "date" or (kind == "number" and TIME_NAMES.fullmatch(name))
            ]
        return []

    def _choose_target(self, file: TableFile, first: Piece) -> None:
        names = [name for name in first.columns if name not in (*self.request.leave_out, self.request.text)]
        if not names and not self.target:
            raise ValueError(f"{file}: expected a column that is not in leave_out")
        self.target = self.target or (first.target if first.target not in self.request.leave_out else None) or ""
        if not self.target and self.request.text and (named := next(filter(_TARGET_NAMES.fullmatch, names), "")):
            self.target = named
            self.source.guesses.append(f"the target is the column {shown(named)}")
        if not self.target:
            base = names[-1].rpartition(".")[0]
            parts = _parts(first, base)
            self.target = base if len(parts) > 1 and _one_hot_classes(first, parts) is not None else names[-1]
            self.source.guesses.append(f"the target is the last column, {shown(self.target)}")
            if not _TARGET_NAMES.fullmatch(self.target) and (other := next(filter(_TARGET_NAMES.fullmatch, names), "")):
                self.source.warn("suspect-column", f"the column {shown(other)} is an input; to predict it, set target")
        if self.target not in first.columns and (parts := _parts(first, self.target)):
            self.one_hot = parts
            self.source.guesses.append(f"the labels in {shown(self.target)} are one-hot")

    def _collapsed(self, file: TableFile, piece: Piece) -> Piece:
        """Return a piece with one column of classes instead of one-hot labels."""
        if not self.one_hot or self.one_hot[0] not in piece.columns:
            return piece
        parts = _parts(piece, self.target)
        if (classes := _one_hot_classes(piece, parts)) is None:
            raise ValueError(
                f"{file}: {self.target}: expected one value in each row, or one-hot labels; got {len(parts)} other "
                f"numbers: name one as the target, such as {parts[0]}, and the others in leave_out"
            )
        columns = {name: cells for name, cells in piece.columns.items() if name not in parts}
        return piece._replace(columns={**columns, self.target: classes})

    def _labels(self, files: Sequence[TableFile]) -> Iterator[str]:
        for _, piece in self._pieces(files):
            if self.target not in piece.columns:
                return
            texts = dict.fromkeys(as_texts(piece.columns[self.target]))
            yield from (
                text for text in texts if text == "-" or self.target in piece.literal or text.lower() not in NO_TEXT
            )

    def _has_labels(self, files: Sequence[TableFile]) -> bool:
        has_hidden = False
        for label in self._labels(files):
            if label not in _HIDDEN:
                return True
            has_hidden = True
        return has_hidden and not _HIDDEN.isdisjoint(self._labels(self.splits.train))


def _parts(piece: Piece, name: str) -> list[str]:
    """Return the columns `y.1`, `y.2` and so on that a matrix `y` has become."""
    names = itertools.takewhile(piece.columns.__contains__, (f"{name}.{i}" for i in itertools.count(1)))
    return [each for each in names if not isinstance(piece.columns[each], Sequence)]


def _one_hot_classes(piece: Piece, parts: Sequence[str]) -> np.ndarray | None:
    """Return the class of each row, NaN for a row without one; None unless the columns are one-hot."""
    matrix = np.nan_to_num(np.column_stack([piece.columns[name] for name in parts]))
    sums = matrix.sum(axis=1)
    if not np.isin(matrix, (0, 1)).all() or (sums > 1).any():
        return None
    return np.where(sums == 1, matrix.argmax(axis=1), np.nan)
