"""Summarize a table that has been read, and encode its rows as the samples that a summary describes."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from psgdsim.base.errors import SiteError, format_list, format_value
from psgdsim.base.lazy import np
from psgdsim.base.tables.cells import HEADER_GUESS, as_numbers, as_texts, has_long_ids, is_number
from psgdsim.base.user_code.content_hash import content_digest
from psgdsim.data.base import Dataset
from psgdsim.data.labels import places_among
from psgdsim.data.language.tokens import Vocabulary
from psgdsim.data.rare_words import WordCounts, are_identifiers
from psgdsim.data.source import DataProvenance
from psgdsim.data.streams import some_rows
from psgdsim.data.summaries import ClassSummary
from psgdsim.data.tabular.missing import record_missing
from psgdsim.data.tabular.moments import ColumnMoments, column_moments, scaling_moments
from psgdsim.data.tabular.reading import Request, read_table
from psgdsim.data.tabular.review import review_columns
from psgdsim.data.tabular.samples import choose_samples
from psgdsim.data.tabular.store import ColumnEncoder
from psgdsim.data.tabular.summary import MAX_CLASSES, ColumnSummary, TableForm, TableSummary

_ALLOW_RARE: Final = "set data.send_rare_values: true"

RowReader = Callable[["np.ndarray"], "np.ndarray"]
"""Maps rows of the matrix to the model's inputs."""


class TableOptions(NamedTuple):
    """The arguments of `table` that turn rows into samples; `tokens` has the tokenizer and the length for `text`."""

    predict: str | None
    test_share: float
    is_series: bool
    window: int | None
    scale_target: bool
    standardize: bool
    stream: bool | None
    tokens: tuple[str | None, int] | None


class TableReader:
    """The `SampleReader` of a table; a site refuses to list words that would identify its rows."""

    def __init__(self, request: Request, options: TableOptions, *, is_site: bool = False) -> None:
        self._request, self._options = replace(request, is_site=is_site), options
        self._table = table = read_table(self._request)
        self._samples = choose_samples(table, options.test_share, options.window, is_series=options.is_series)
        self._targets = table.values(table.target)[self._samples.rows]
        self._features = [
            column
            for column in table.columns
            if not column.is_left_out
            and (bool(options.window) if column is table.target else column is not table.group)
        ]

    @property
    def source(self) -> DataProvenance:
        """The record of the files."""
        return self._table.source

    @property
    def sizes(self) -> tuple[int, int]:
        """The numbers of training and of test samples."""
        return len(self._samples.train), len(self._samples.test)

    def digest(self) -> str:
        """Return a hash of the cells."""
        return content_digest([self._table.matrix, [[column.name, column.codes] for column in self._table.columns]])

    # --- the summary ------------------------------------------------------------------------------------------

    def summary(self) -> TableSummary:
        """Return the summary of the table, with the scenario's classes, categories and scales in their places."""
        table, options, samples = self._table, self._options, self._samples
        if self._request.is_site:
            self._check_titles()
        form = TableForm(options.window, options.standardize, options.scale_target, *options.tokens or (None, None))
        classes = self._summarize_classes()
        if options.tokens is None:
            statistics = np.transpose(table.statistics(scaling_moments, samples.rows[np.sort(samples.train)])).tolist()
            moments = dict(zip(table.columns, statistics, strict=True))
            columns = [self._summarize_column(column, moments[column]) for column in self._features]
        else:
            columns = [ColumnSummary(self._features[0].name, "text")]
        left_out = {name: name in table.left_out for name in self._request.leave_out}
        num_sparse_rows = len(samples.train) if table.is_sparse else None
        target = self._summarize_target()
        self._check_means([*columns, target])
        return TableSummary(form, tuple(columns), target, classes, left_out, num_sparse_rows)

    def word_counts(self) -> list[WordCounts]:
        """Return the classes and the categories that the scenario does not list."""
        if self._request.sends_rare_values:
            return []
        columns = self._features if self._options.tokens is None else ()
        unlisted = [column for column in columns if column.name not in self._request.categories]
        categories = [self._count_words(column) for column in unlisted if column.kind == "text"]
        if (classes := self._summarize_classes()) is None:
            return categories
        remedies = "set data.predict: number, " if classes.are_numbers else ""
        advice = f"correct the cell, {remedies}list data.classes, or {_ALLOW_RARE}"
        return [*classes.word_counts(_column_place(self._table.target), advice), *categories]

    def _count_words(self, column: ColumnEncoder) -> WordCounts:
        codes = self._table.values(column)
        counts = np.bincount(codes[np.isfinite(codes)].astype(int), minlength=len(column.codes))
        advice = f"correct the cell, list the column's data.categories, or {_ALLOW_RARE}"
        return WordCounts(_column_place(column), {word: int(counts[i]) for word, i in column.codes.items()}, advice)

    def _check_means(self, columns: Sequence[ColumnSummary]) -> None:
        """Raise `SiteError` if a mean that would leave the site is a single cell."""
        single = [column.name for column in columns if column.moments.count == 1]
        if single and self._request.is_site and not self._request.sends_rare_values:
            raise SiteError(
                f"data table: {self._table.path}: only one training row has a number in the column "
                f"{format_value(single[0])}, which would leave the site as its mean: write its data.scales, name it in "
                f"data.leave_out, or {_ALLOW_RARE}"
            )

    def _check_titles(self) -> None:
        """Raise `SiteError` if the titles, which leave the site, may be a sample that was taken for a header."""
        columns, target = self._table.columns, self._request.target
        has_numbers = any(is_number(column.name) for column in columns)
        if HEADER_GUESS in self.source.guesses:
            has_only_words = all(column.kind in ("text", None) for column in columns)
            is_doubtful = (target is None or is_number(target)) and (has_numbers or has_only_words)
        else:
            is_doubtful = bool(self._request.header) and target is None and has_numbers
        if is_doubtful:
            raise SiteError(
                f"data table: {self._table.path}: the first row may be titles, which leave the site, or a sample: set "
                "data.header, and name data.target"
            )

    def _summarize_column(self, column: ColumnEncoder, statistics: Sequence[float]) -> ColumnSummary:
        name = column.name
        if name in self._request.categories:
            written = tuple(self._request.categories[name])
            self._category_codes(column, written)
            return ColumnSummary(name, "text", written, is_written=True)
        if column.kind != "text":
            marks = tuple(sorted(column.codes)) if column.kind is None and self._request.is_site else ()
            return ColumnSummary(name, column.kind, marks, moments=self._written_scale(name) or _as_moments(statistics))
        if name in self._request.scales:
            raise self._table.error(f"scales: expected columns of numbers; got {format_value(name)}, which has words")
        self._check_anonymous(name, len(column.codes), "name it in data.leave_out, or list its data.categories")
        return ColumnSummary(name, "text", tuple(sorted(column.codes)), is_boolean=_is_boolean(column))

    def _summarize_target(self) -> ColumnSummary:
        column, is_scaled = self._table.target, self._options.scale_target
        written = self._written_scale(column.name)
        if written and not self._options.window and (column.kind == "text" or not is_scaled):
            raise self._table.error(f"scales: expected none for {format_value(column.name)} without scale_target: true")
        if column.kind == "text" or not is_scaled:
            return ColumnSummary(column.name, column.kind, is_boolean=_is_boolean(column))
        return ColumnSummary(column.name, column.kind, moments=written or self._target_moments())

    def _target_moments(self) -> ColumnMoments:
        return _as_moments([*np.ravel(column_moments(self._targets[:, None], self._samples.train)).tolist(), False])

    def _written_scale(self, name: str) -> ColumnMoments | None:
        if name not in self._request.scales:
            return None
        mean, spread = self._request.scales[name]
        return ColumnMoments(None, mean, spread * spread)

    def _summarize_classes(self) -> ClassSummary | None:
        if (found := self._find_classes()) is None:
            return None
        names, targets = found
        if self._request.classes:
            written = ClassSummary(tuple(self._request.classes))
            written.renumber(_class_names(names), self._target_place)
            return written
        self._check_anonymous(self._table.target.name, len(names), "set data.predict: number, or list data.classes")
        splits = targets[self._samples.train], targets[self._samples.test]
        return ClassSummary.count(_class_names(names), *splits, are_numbers=names.dtype != object)

    def _find_classes(self) -> tuple[np.ndarray, np.ndarray] | None:
        """Return the table's sorted classes, and the index of each row's class; None for numbers to predict."""
        table, values, predict = self._table, self._targets, self._options.predict
        column = table.target
        if column.kind != "text":
            if predict == "number" or np.any(values % 1) or len(names := np.unique(values)) > MAX_CLASSES:
                return None
            return names, np.searchsorted(names, values)
        if predict == "number":
            invalid = min(column.codes, key=is_number, default="")
            raise table.error(f"{column.name}: expected numbers; got {format_value(invalid)}")
        names = np.array(list(column.codes), object)
        with contextlib.suppress(ValueError):  # 2 comes before 10, and 2.0 is the same class
            numbers = as_numbers(list(column.codes), table.decimal_mark)
            if not column.is_literal and np.isfinite(numbers).all() and not has_long_ids(numbers):
                names = numbers
        names, classes = np.unique(names, return_inverse=True)
        return names, classes[values.astype(int)]

    def _check_anonymous(self, name: str, num_words: int, advice: str) -> None:
        if self._request.is_site and are_identifiers(num_words, len(self._samples.rows)):
            raise SiteError(
                f"data table: {self._table.path}: most rows have a value of their own in the column "
                f"{format_value(name)}, and the list of these would leave the site: {advice}"
            )

    @property
    def _target_place(self) -> str:
        return f"data table: {self._table.path}: {self._table.target.name}"

    # --- the samples ------------------------------------------------------------------------------------------

    def dataset(self, summary: TableSummary) -> Dataset:
        """Return the samples in the form of a summary."""
        if (request := self._request_for(summary)) != self._request:
            return TableReader(request, self._options, is_site=True)._encode(summary)  # noqa: SLF001 (the same class)
        return self._encode(summary)

    def _request_for(self, summary: TableSummary) -> Request:
        """Return the request that reads what only other sites' tables show to be there: words, or LIBSVM features."""
        request, own = self._request, {column.name: column for column in self._features}
        if self._table.is_sparse and any(column.name not in own for column in summary.columns):
            indices = [int(column.name) for column in summary.columns if column.name.isdigit()]
            return replace(request, indices=range(min(1, *indices), max(indices) + 1))
        misread = {
            column.name: column.words
            for column in summary.columns
            if column.kind == "text" and _is_misread(own[column.name], column.words)
        }
        return replace(request, categories={**request.categories, **misread})

    def _encode(self, summary: TableSummary) -> Dataset:
        table, (rows, groups, train, test, sources) = self._table, self._samples
        targets = self._encode_targets(summary)
        read = self._feature_reader(summary) if self._options.tokens is None else self._token_reader(summary.form)
        train_inputs, test_inputs = (
            some_rows(lambda ids: read(rows[sources(ids)]), ids, stream=self._options.stream) for ids in (train, test)
        )
        data = summary.as_dataset((train_inputs, targets[train], test_inputs, targets[test]), table.source)
        review_columns(table, self._features, len(rows))
        if self._options.tokens is None:
            record_missing(table, self._features, rows)
        return replace(data, train_groups=groups[train], test_groups=groups[test]) if table.group else data

    def _encode_targets(self, summary: TableSummary) -> np.ndarray:
        """Return the class numbers, or float32; scaled first, as rounding would lose differences beside an offset."""
        table, values = self._table, self._targets
        if summary.classes is not None and (found := self._find_classes()) is not None:
            if len(summary.classes.names) == 1 and not self._request.is_site:
                raise table.error(
                    f"{table.target.name}: expected two classes or more; all rows have the same one, or none: in CSV, "
                    "cells such as -, ? and NA are missing values, unless the column is in as_text"
                )
            return np.asarray(summary.classes.renumber(_class_names(found[0]), self._target_place)[found[1]])
        if (scale := summary.target_scale) is not None:
            return np.asarray((values - scale.means[0]) / scale.spreads[0], np.float32)
        if abs((moments := self._target_moments()).mean) > 1e5 * moments.std:
            table.source.warn(
                "suspect-column",
                f"{format_value(table.target.name)} varies too little for its size to be kept as float32: set "
                "scale_target: true",
            )
        return np.asarray(values, np.float32)

    def _token_reader(self, form: TableForm) -> RowReader:
        """Return the reader of tokenized texts; an empty cell is an empty text."""
        table, column = self._table, self._features[0]
        try:
            tokens = Vocabulary(form.tokenizer, table.source).encode_rows([*column.codes, ""], form.length or 0)
        except ValueError as error:
            raise table.error(str(error)) from None
        codes = np.nan_to_num(table.values(column), nan=len(column.codes)).astype(int)
        column.codes.clear()  # they are no categories
        return lambda rows: tokens[codes[rows]]

    def _feature_reader(self, summary: TableSummary) -> RowReader:
        """Return the reader of float32 inputs: scaled numbers, and 1 for the category of a row."""
        table, is_scaled = self._table, summary.form.standardize
        matrix, places = table.matrix, {column.name: i for i, column in enumerate(table.columns)}
        inputs = [
            (places[column.name], code)
            for column in summary.columns
            for code in self._input_codes(table.columns[places[column.name]], column)
        ]
        if not inputs:
            raise table.error(f"expected a column besides the target {format_value(table.target.name)}, or a window")
        sources, codes = np.array(inputs).T
        mean, std = map(np.array, summary.input_scale[1:])

        def read(rows: np.ndarray) -> np.ndarray:
            cells = matrix[rows][..., sources]
            filled = np.where(np.isfinite(cells), cells, mean)
            scaled = (filled - mean) / std if is_scaled else filled
            return np.asarray(np.where(codes < 0, scaled, cells == codes), np.float32, order="C")

        return read

    def _input_codes(self, own: ColumnEncoder, column: ColumnSummary) -> list[int]:
        """Return the code that each input of a column stands for; -1 for a number."""
        return self._category_codes(own, column.words) if column.kind == "text" else [-1]

    def _category_codes(self, column: ColumnEncoder, words: Sequence[str]) -> list[int]:
        """Return the code of each word in a column; a word that does not occur gets a code that no cell has."""
        start = f"data table: {self._table.path}: {column.name}: expected one of data.categories, {format_list(words)}"

        def unknown(word: str) -> SiteError:
            return SiteError(f"{start}; got another word", f"{start}; got {format_value(word)}")

        texts = list(column.codes)
        codes = dict(zip(places_among(texts, words, unknown), column.codes.values(), strict=True))
        if len(codes) < len(texts):
            raise self._table.error(
                f"{column.name}: expected one spelling of each of data.categories; got {format_list(texts)}"
            )
        return [codes.get(place, len(texts)) for place in range(len(words))]


def _column_place(column: ColumnEncoder) -> str:
    return f"the column {format_value(column.name)}"


def _as_moments(statistics: Sequence[float]) -> ColumnMoments:
    count, mean, variance, is_dwarfed = statistics
    return ColumnMoments(int(count), mean, variance, bool(is_dwarfed))


def _class_names(names: np.ndarray) -> list[str]:
    return names.tolist() if names.dtype == object else list(as_texts(names))


def _is_boolean(column: ColumnEncoder) -> bool:
    return column.kind == "text" and all(word.lower() in ("true", "false") for word in column.codes)


def _is_misread(column: ColumnEncoder, words: Sequence[str]) -> bool:
    """Whether a column has taken one of these words for a number, or for the mark of a missing value."""
    return column.kind != "text" or (column.is_dash_missing and "-" in words and "-" not in column.codes)
