"""Read the files of a table into one matrix: choose the target column, group column and test split."""

from __future__ import annotations

import contextlib
import itertools
import math
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from psgdsim.base.errors import DatasetError, SiteError, format_value
from psgdsim.base.lazy import np
from psgdsim.base.tables import arrow, libsvm
from psgdsim.base.tables.cells import MISSING_TEXT, TableChunk, TableReadOptions, as_texts, cells_where, map_texts
from psgdsim.base.tables.formats import detect_format
from psgdsim.base.tables.reading import check_column, read_chunks
from psgdsim.data.reading import cache as table_cache
from psgdsim.data.reading.table_files import TableFile
from psgdsim.data.source import DataProvenance
from psgdsim.data.tabular import repairs
from psgdsim.data.tabular.request import MAX_CATEGORIES, EncodedTable, TableRequest
from psgdsim.data.tabular.store import ColumnEncoder, infer_column_kind, store_rows
from psgdsim.data.tabular.titles import TIME_NAMES, KnownNames, named_target

_DOUBTFUL_MARKS: Final = frozenset({"na", "n/a", "-", "null"})
"""Marks of missing values that are also the names of classes, such as North America."""

_HIDDEN_LABELS: Final = frozenset({"-1", "-1.0"})
"""The label of every test sample in data sets that do not publish test labels."""


def read_table(request: TableRequest) -> EncodedTable:
    """Return the table that a scenario asks for.

    Raises:
        DatasetError: the table cannot be read.
    """
    try:
        entry = _cache_entry(request)
        if entry is not None and (cached := table_cache.load(entry)) is not None:
            return _restore_table(request.path, *cached)._replace(cache_entry=entry)
        table = _TableReader(request).read()
    except ValueError as error:
        raise DatasetError(f"data table: {error}") from None
    if entry is not None:
        table_cache.save(entry, table.matrix, _table_metadata(table))
    return table._replace(cache_entry=entry)


def _cache_entry(request: TableRequest) -> Path | None:
    source = DataProvenance()
    splits = request.find_files(source)
    if detect_format(splits.train[0].path) in ("arrow", "numpy"):  # these are read as fast as the cache
        return None
    try:
        files = [file.path for file in itertools.chain(splits.train, *splits.held_out)]
        return table_cache.entry_path(files, (request, splits, source))
    except OSError:  # the reader reports it
        return None


def _table_metadata(table: EncodedTable) -> dict[str, Any]:
    """Return a table without its matrix, as plain data."""
    return {
        "num_train": table.num_train,
        "columns": [vars(column) for column in table.columns],
        "places": [column and table.columns.index(column) for column in (table.target, table.group)],
        "mark": table.decimal_mark,
        "form": {"left_out": table.left_out, "is_sparse": table.is_sparse, "class_order": table.class_order},
        "source": vars(table.source),
    }


def _restore_table(path: str, matrix: np.ndarray, metadata: dict[str, Any]) -> EncodedTable:
    columns = [ColumnEncoder(state["name"], state["kind"], state["max_texts"]) for state in metadata["columns"]]
    for column, state in zip(columns, metadata["columns"], strict=True):
        vars(column).update(state)
    target, group = metadata["places"]
    grouping = None if group is None else columns[group]
    source = DataProvenance(**metadata["source"])
    parts = metadata["num_train"], columns, columns[target], grouping, metadata["mark"], source
    return EncodedTable(path, matrix, *parts, **metadata["form"])


class _TableReader:
    def __init__(self, request: TableRequest) -> None:
        self.request, self.source = request, DataProvenance()
        self.splits = request.find_files(self.source)
        self.names = KnownNames([*request.leave_out, *request.keep, *request.named_columns])
        self.options = TableReadOptions(
            header=request.header,
            is_numeric=self._is_numeric,
            quoting=request.quoting,
            text=request.text,
        )
        self.only_columns: set[str] | None = None
        self.format = detect_format(self.splits.train[0].path)
        if self.format == "libsvm":  # a test file may lack the last features
            files = itertools.chain(self.splits.train, *self.splits.held_out)
            indices = request.indices or libsvm.feature_indices(file.path for file in files)
            self.options = replace(self.options, indices=indices)
        stated = arrow.read_stated_types(self.splits.train[0].path) if self.format == "arrow" else arrow.StatedTypes()
        self.categories = dict(zip(self.names.names_of(stated.categories), stated.categories.values(), strict=True))
        # As in pandas, an index labels the rows, and is no input.
        used = ({*request.named_columns} - {request.sort_by}) | {*request.keep}
        index = [name for name in self.names.names_of(stated.index_columns) if name not in used]
        self.leave_out = {*request.leave_out, *index}
        self.time_columns = self._left_out_time_columns() if request.is_series and self.leave_out else []
        self.doubtful_marks: Counter[str] = Counter()
        self.one_hot: list[str] = []
        self.literal_columns = request.as_text
        self.target = request.target or ""

    def read(self) -> EncodedTable:
        request, source = self.request, self.source
        train = self._read_pieces(self.splits.train, is_recorded=True)
        file, first = next(train)
        self._choose_target(file, first)
        self.names = self.names.including(first.columns)
        if request.has_numbers:
            self.categories.pop(self.target, None)
        self.literal_columns = (*self.literal_columns, *first.literal, *self.categories)
        first = self._collapse_one_hot(file, first)
        self._check_named_columns(file, first)
        group = request.group or (first.group if first.group not in (self.target, *request.leave_out) else None)
        if request.text is not None:
            self.only_columns = {
                request.text,
                self.target,
                *self.one_hot,
                *filter(None, [group, request.sort_by]),
                *self.time_columns,
            }
        columns = {name: self._make_column(name, group) for name in filter(self._is_wanted, first.columns)}
        test = self._read_pieces(self.splits.choose_test_files(source, self._has_labels), is_recorded=True)
        splits = (
            self._require_same_columns(pieces, file, columns)
            for pieces in (itertools.chain([(file, first)], train), test)
        )
        encoders, target = list(columns.values()), columns[self.target]
        matrix, (num_train, _) = store_rows(request.path, splits, encoders, target, source)
        grouping = columns[group] if group else None
        table = EncodedTable(request.path, matrix, num_train, encoders, target, grouping, first.decimal_mark, source)
        left_out = [name for name in request.leave_out if name in first.columns]
        repairs.merge_spellings(table, request)
        repairs.leave_out_row_numbers(table, request, has_titles=self.format not in ("numpy", "libsvm"))
        repairs.refuse_doubtful_targets(table, request, self.doubtful_marks)
        class_order = () if request.is_site else self.categories.get(self.target, ())
        return table._replace(left_out=left_out, is_sparse=self.options.indices is not None, class_order=class_order)

    def _check_named_columns(self, file: TableFile, first: TableChunk) -> None:
        request = self.request
        needed = (self.target, *request.named_columns)
        at_any_site = (*request.leave_out, *request.keep)
        for name in needed if request.is_site else (*at_any_site, *needed):
            try:
                check_column(file.path, first, name)
            except ValueError as error:
                if not request.is_site:
                    raise
                # The titles of a file without a header are a sample.
                public = f"data table: {request.path} lacks the column {format_value(name)}"
                raise SiteError(public, f"data table: {error}") from None

    def _is_numeric(self, title: str) -> bool:
        request, name = self.request, self.names.likely_name(title)
        is_class = request.has_classes and request.target in (None, name)
        return not is_class and name not in (*request.as_text, *request.categories, request.group, request.text)

    def _is_wanted(self, name: str) -> bool:
        if self.only_columns is not None:
            return name in self.only_columns
        return name not in self.leave_out or name in (self.target, self.request.group, *self.time_columns)

    def _may_be_wanted(self, title: str) -> bool:
        return self._is_wanted(title) or self._is_wanted(self.names.likely_name(title))

    def _with_known_names(self, piece: TableChunk) -> TableChunk:
        names = dict(zip(piece.columns, self.names.names_of(piece.columns), strict=True))
        return piece._replace(columns={names[title]: cells for title, cells in piece.columns.items()})

    def _read_pieces(
        self, files: Sequence[TableFile], *, is_recorded: bool = False
    ) -> Iterator[tuple[TableFile, TableChunk]]:
        options = self.options
        if is_recorded:
            options = replace(options, on_guess=self.source.guesses.append, on_drop=self.source.drop)
        for file in files:
            for piece in read_chunks(file.path, self._may_be_wanted, replace(options, parts=file.parts)):
                yield file, self._collapse_one_hot(file, self._with_known_names(piece))

    def _require_same_columns(
        self, pieces: Iterator[tuple[TableFile, TableChunk]], first: TableFile, columns: dict[str, ColumnEncoder]
    ) -> Iterator[tuple[str, TableChunk]]:
        for file, piece in pieces:
            names = {name for name in piece.columns if name in columns or not name.startswith("__index_level_")}
            if unshared := columns.keys() ^ set(filter(self._is_wanted, names)):
                raise ValueError(
                    f"{file}: expected the same columns in all files; only one of it and {first} has "
                    f"{format_value(min(unshared))}; list it in leave_out, or name fewer files as path and test_path"
                )
            yield str(file), piece
            if columns[self.target].kind == "text" and piece.missing_text & _DOUBTFUL_MARKS:  # known once it is stored
                labels = piece.columns[self.target]
                self.doubtful_marks.update(as_texts(cells_where(labels, map_texts(_are_doubtful, labels))))

    def _make_column(self, name: str, group: str | None) -> ColumnEncoder:
        request, is_target = self.request, name == self.target
        if name == request.text:
            return ColumnEncoder(name, "text", math.inf, is_literal=True)
        is_class = is_target and (request.has_classes or bool(self.one_hot))
        is_text = is_class or name in (*self.literal_columns, *request.categories, group)
        is_feature = not is_target and name != group
        only_orders = name in self.time_columns or (request.text is not None and name == request.sort_by)
        may_be_left_out = only_orders or repairs.has_identifier_title(name)
        return ColumnEncoder(
            name,
            "text" if is_text else None,
            MAX_CATEGORIES if is_feature and not may_be_left_out else math.inf,
            is_literal=name in self.literal_columns,
            is_left_out=is_feature and only_orders,
            keeps_dash="-" in (request.classes if is_target else request.categories.get(name, ())),
        )

    def _left_out_time_columns(self) -> list[str]:
        """Return the columns that the model does not see, but that tell the order of the rows."""
        file = self.splits.train[0]
        with contextlib.suppress(ValueError):  # columns may be left out because they cannot be read
            options = replace(self.options, parts=file.parts, is_numeric=None)
            columns = self._with_known_names(next(read_chunks(file.path, bool, options))).columns
            kinds = {name: infer_column_kind(cells) for name, cells in columns.items() if name in self.leave_out}
            return [
                name
                for name, kind in kinds.items()
                if kind == "date" or (kind == "number" and TIME_NAMES.fullmatch(name)) or name == self.request.sort_by
            ]
        return [name for name in self.leave_out if name == self.request.sort_by]

    def _choose_target(self, file: TableFile, first: TableChunk) -> None:
        names = [name for name in first.columns if name not in (*self.leave_out, self.request.text, self.request.group)]
        if not names and not self.target:
            raise ValueError(f"{file}: expected a column that is not in leave_out")
        self.target = self.target or (first.target if first.target not in self.request.leave_out else None) or ""
        if not self.target and (named := named_target(names)):
            self.target = named
            self.source.guesses.append(f"the target is the column {format_value(named)}")
        if not self.target and (withheld := self._withheld_column(names)) not in (None, names[-1]):
            raise ValueError(
                f"data.target: required, because the test file lacks {format_value(withheld)}: write `data.target: "
                f"{withheld}` if that is the column to predict, or else name it in leave_out"
            )
        if not self.target:
            base = names[-1].rpartition(".")[0]
            parts = _component_columns(first, base)
            self.target = base if len(parts) > 1 and _one_hot_classes(first, parts) is not None else names[-1]
            self.source.guesses.append(f"the target is the last column, {format_value(self.target)}")
        if self.target not in first.columns and (parts := _component_columns(first, self.target)):
            self.one_hot = parts
            self.source.guesses.append(f"the labels in {format_value(self.target)} are one-hot")

    def _withheld_column(self, names: Sequence[str]) -> str | None:
        """Return the one column that the test file lacks, as in a competition."""
        if not self.splits.held_out or self.format == "libsvm":
            return None
        file = self.splits.held_out[0][0]
        options = replace(self.options, parts=file.parts)
        titles = next(read_chunks(file.path, lambda _: False, options)).columns
        lacking = set(names).difference(self.names.including(names).names_of(titles))
        return lacking.pop() if len(lacking) == 1 else None

    def _collapse_one_hot(self, file: TableFile, piece: TableChunk) -> TableChunk:
        """Return a piece with one column of classes instead of one-hot labels."""
        if not self.one_hot or self.one_hot[0] not in piece.columns:
            return piece
        parts = _component_columns(piece, self.target)
        if (classes := _one_hot_classes(piece, parts)) is None:
            raise ValueError(
                f"{file}: {self.target}: expected one value in each row, or one-hot labels; got {len(parts)} other "
                f"numbers: name one as the target, such as {parts[0]}, and the others in leave_out. To predict all, "
                "pass arrays to a module of your own, without a table's keys such as standardize"
            )
        columns = {name: cells for name, cells in piece.columns.items() if name not in parts}
        return piece._replace(columns={**columns, self.target: classes})

    def _read_labels(self, files: Sequence[TableFile]) -> Iterator[str]:
        for _, piece in self._read_pieces(files):
            if self.target not in piece.columns:
                return
            texts = dict.fromkeys(as_texts(piece.columns[self.target]))
            is_literal = self.target in piece.literal
            yield from (text for text in texts if text == "-" or is_literal or text.lower() not in MISSING_TEXT)

    def _has_labels(self, files: Sequence[TableFile]) -> bool:
        has_hidden = False
        for label in self._read_labels(files):
            if label not in _HIDDEN_LABELS:
                return True
            has_hidden = True
        return has_hidden and not _HIDDEN_LABELS.isdisjoint(self._read_labels(self.splits.train))


def _are_doubtful(labels: Sequence[str]) -> np.ndarray:
    return np.array([label.lower() in _DOUBTFUL_MARKS for label in labels], bool)


def _component_columns(piece: TableChunk, name: str) -> list[str]:
    """Return the columns `y.1`, `y.2` and so on that a matrix `y` has become."""
    names = itertools.takewhile(piece.columns.__contains__, (f"{name}.{i}" for i in itertools.count(1)))
    return [column for column in names if not isinstance(piece.columns[column], Sequence)]


def _one_hot_classes(piece: TableChunk, parts: Sequence[str]) -> np.ndarray | None:
    """Return the class of each row, NaN for a row without one; None unless the columns are one-hot."""
    matrix = np.nan_to_num(np.column_stack([piece.columns[name] for name in parts]))
    sums = matrix.sum(axis=1)
    if not np.isin(matrix, (0, 1)).all() or (sums > 1).any():
        return None
    return np.where(sums == 1, matrix.argmax(axis=1), np.nan)
