"""Summarize a table that has been read, and encode its rows as the samples that a summary describes."""

from __future__ import annotations

import contextlib
import itertools
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import cached_property
from typing import Final, NamedTuple

import msgspec

from psgdsim.base.errors import SiteError, format_count, format_list, format_value
from psgdsim.base.lazy import np
from psgdsim.base.tables.cells import HEADER_GUESS, as_numbers, as_texts, has_long_ids, is_number
from psgdsim.base.user_code.content_hash import content_digest
from psgdsim.data.base import Dataset
from psgdsim.data.hold_out import HoldOut
from psgdsim.data.labels import places_among
from psgdsim.data.language.tokens import Vocabulary
from psgdsim.data.rare_words import MIN_SAMPLES, WordCounts, identifier_error
from psgdsim.data.source import DataProvenance
from psgdsim.data.streams import some_rows
from psgdsim.data.summaries import ClassSummary
from psgdsim.data.tabular.missing import record_missing
from psgdsim.data.tabular.moments import ColumnMoments, column_moments, scaling_moments, without_rare_values
from psgdsim.data.tabular.reading import read_table
from psgdsim.data.tabular.request import TableRequest
from psgdsim.data.tabular.review import review_columns
from psgdsim.data.tabular.samples import SortBy, choose_samples
from psgdsim.data.tabular.store import ColumnEncoder
from psgdsim.data.tabular.summary import ColumnSummary, TableForm, TableSummary
from psgdsim.data.targets import MAX_CLASSES, are_counted

RowReader = Callable[["np.ndarray"], "np.ndarray"]
"""Maps rows of the matrix to the model's inputs."""

_MAX_OFFSET: Final = 1e5
"""A target whose mean is more standard deviations than this from 0 keeps fewer than two digits in float32."""


class TableOptions(NamedTuple):
    """The arguments of `table` that turn rows into samples; `tokens` has the tokenizer and the length for `text`."""

    predict: str | None
    hold_out: HoldOut
    is_series: bool
    window: int | None
    sort_by: SortBy
    scale_target: bool | None
    standardize: bool
    stream: bool | None
    tokens: tuple[str | None, int] | None


class TableReader:
    """The `SampleReader` of a table; a site's summary has no word or number that only few rows have."""

    def __init__(self, request: TableRequest, options: TableOptions, *, is_site: bool = False) -> None:
        self._request, self._options = replace(request, is_site=is_site), options
        self._table = table = read_table(self._request)
        self._samples = choose_samples(
            table, options.hold_out, options.window, options.sort_by, is_series=options.is_series
        )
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
            self._refuse_identifiers()
        classes = self._summarize_classes()
        target = self._summarize_target()
        is_shifted = classes is None and options.scale_target is None and self._has_offset and not self._request.is_site
        if is_shifted:  # a spread of 1 keeps the loss in the target's units
            moments_of_target = self._target_moments()
            target = ColumnSummary(
                target.name, target.kind, moments=msgspec.structs.replace(moments_of_target, variance=1.0)
            )
            self.source.guess(f"the model learns {format_value(target.name)} less its mean, which float32 needs")
        is_scaled = bool(options.scale_target) or is_shifted
        form = TableForm(options.window, options.standardize, is_scaled, *options.tokens or (None, None))
        if options.tokens is None:
            statistics = np.transpose(table.statistics(scaling_moments, samples.rows[np.sort(samples.train)])).tolist()
            moments = dict(zip(table.columns, statistics, strict=True))
            columns = [self._summarize_column(column, moments[column]) for column in self._features]
        else:
            columns = [ColumnSummary(self._features[0].name, "text")]
        left_out = {name: name in table.left_out for name in self._request.leave_out}
        num_sparse_rows = len(samples.train) if table.is_sparse else None
        return TableSummary(form, tuple(columns), target, classes, left_out, num_sparse_rows)

    def word_counts(self) -> list[WordCounts]:
        """Return the classes and the categories that the scenario does not list."""
        return [*self._class_counts(), *self._category_counts.values()]

    def rare_classes(self) -> list[str]:
        """Return the classes of few rows."""
        return [name for counts in self._class_counts() for name in counts.rare]

    def _class_counts(self) -> list[WordCounts]:
        if self._request.classes or (found := self._find_classes()) is None:
            return []
        return [self._count_words(self._table.target, _class_names(found[0]), found[1])]

    @cached_property
    def _category_counts(self) -> dict[str, WordCounts]:
        """The words of each column whose categories the scenario does not list."""
        columns = self._features if self._options.tokens is None else ()
        return {
            column.name: self._count_words(column, list(column.codes), self._table.values(column)[self._samples.rows])
            for column in columns
            if column.kind == "text" and column.name not in self._request.categories
        }

    def _count_words(self, column: ColumnEncoder, words: Sequence[str], codes: np.ndarray) -> WordCounts:
        """Count the samples with each word, given each sample's code; the samples of a group count once."""
        # A test file does not count, because a scenario could name the training file again.
        is_known = np.isfinite(codes) & (self._samples.rows < self._table.num_train)
        known = codes[is_known].astype(np.int64)
        if self._table.group:
            known = np.unique(self._samples.groups[is_known].astype(np.int64) * len(words) + known) % max(1, len(words))
        counts = np.bincount(known, minlength=len(words)).tolist()
        return WordCounts(f"the column {format_value(column.name)}", dict(zip(words, counts, strict=True)), column.name)

    def _sendable_moments(self, column: ColumnEncoder, moments: ColumnMoments) -> ColumnMoments:
        """Return a column's moments; at a site, without the values that they would give away."""
        if not self._request.is_site:
            return moments
        cells = self._table.matrix[:, self._table.columns.index(column)]
        train = self._samples.train
        groups = self._samples.groups[train] if self._table.group else None
        return without_rare_values(moments, cells, self._samples.rows[train], groups)

    def _refuse_identifiers(self) -> None:
        """Raise `SiteError` with all columns whose words may name persons."""
        if refused := [counts for counts in self._category_counts.values() if counts.sign_of_identifiers]:
            titles = ", ".join(counts.title for counts in refused)
            raise identifier_error(refused, f"write data.leave_out: [{titles}], or list the data.categories")

    def _check_titles(self) -> None:
        """Raise `SiteError` if the titles, which leave the site, may be a sample that was taken for a header."""
        columns, target = self._table.columns, self._request.target
        has_numbers = any(is_number(column.name) for column in columns)
        if HEADER_GUESS in self.source.guesses:
            has_only_words = all(column.kind in ("text", None) for column in columns)
            is_doubtful = (target is None or is_number(target)) and (has_numbers or has_only_words)
        else:
            is_doubtful = bool(self._request.header) and target is None and has_numbers
        if is_doubtful or self._are_titles_cells():
            raise SiteError(
                f"data table: {self._table.path}: the first row may be titles, which leave the site, or a sample: set "
                "data.header, and name data.target"
            )

    def _are_titles_cells(self) -> bool:
        """Whether the target's title is one of its own values, and another title looks like a cell too."""

        def is_own_value(column: ColumnEncoder) -> bool:
            is_equal = is_number(column.name) and self._table.values(column) == as_numbers([column.name], ".")
            return column.name in column.codes or bool(np.any(is_equal))

        columns, target = self._table.columns, self._table.target
        has_row = HEADER_GUESS in self.source.guesses or self._request.header
        are_numbered = all(column.name.isdigit() for column in columns) and columns[0].name in ("0", "1")
        others = (column for column in columns if column is not target)
        if not has_row or are_numbered or not is_own_value(target):
            return False
        return any(is_number(column.name) or column.name in column.codes for column in others)

    def _summarize_column(self, column: ColumnEncoder, statistics: Sequence[float]) -> ColumnSummary:
        name = column.name
        if name in self._request.categories:
            written = tuple(self._request.categories[name])
            self._category_codes(column, written, is_complete=True)
            return ColumnSummary(name, "text", written, is_written=True)
        if column.kind != "text":
            marks = tuple(sorted(column.codes)) if column.kind is None and self._request.is_site else ()
            moments = self._written_scale(name) or self._sendable_moments(column, _as_moments(statistics))
            return ColumnSummary(name, column.kind, marks, moments=moments)
        if name in self._request.scales:
            raise self._table.error(f"scales: expected columns of numbers; got {format_value(name)}, which has words")
        words = self._category_counts[name].frequent if self._request.is_site else sorted(column.codes)
        return ColumnSummary(name, "text", tuple(words), is_boolean=_is_boolean(column))

    def _summarize_target(self) -> ColumnSummary:
        column, is_scaled = self._table.target, self._options.scale_target
        written = self._written_scale(column.name)
        if written and not self._options.window and (column.kind == "text" or not is_scaled):
            raise self._table.error(f"scales: expected none for {format_value(column.name)} without scale_target: true")
        if column.kind == "text" or not is_scaled:
            return ColumnSummary(column.name, column.kind, is_boolean=_is_boolean(column))
        return ColumnSummary(
            column.name, column.kind, moments=written or self._sendable_moments(column, self._target_moments())
        )

    def _target_moments(self) -> ColumnMoments:
        return _as_moments([*np.ravel(column_moments(self._targets[:, None], self._samples.train)).tolist(), False])

    @property
    def _has_offset(self) -> bool:
        """Whether the target varies too little for its size to be kept as float32."""
        moments = self._target_moments()
        return moments.variance > 0 and abs(moments.mean) > _MAX_OFFSET * moments.std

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
        splits = targets[self._samples.train], targets[self._samples.test]
        classes = ClassSummary.count(_class_names(names), *splits, are_numbers=names.dtype != object)
        if not self._request.is_site:
            return classes
        return classes.only(self._class_counts()[0].to_send(f"write {classes.advice}"))

    def _find_classes(self) -> tuple[np.ndarray, np.ndarray] | None:
        """Return the table's sorted classes, and the index of each row's class; None for numbers to predict."""
        table, values, predict = self._table, self._targets, self._options.predict
        column = table.target
        if column.kind != "text":
            if predict == "number" or np.any(values % 1) or not self._may_be_classes(names := np.unique(values)):
                return None
            return names, np.searchsorted(names, values)
        if predict == "number":
            invalid = min(column.codes, key=is_number, default="")
            raise table.error(f"{column.name}: expected numbers; got {format_value(invalid)}")
        if table.class_order and not all(map(is_number, table.class_order)):  # numbers are indices, in their order
            stated = [name for name in table.class_order if name in column.codes]
            places = {name: place for place, name in enumerate(dict.fromkeys([*stated, *column.codes]))}
            return np.array(list(places), object), np.array([places[name] for name in column.codes])[values.astype(int)]
        names = np.array(list(column.codes), object)
        with contextlib.suppress(ValueError):  # 2 comes before 10, and 2.0 is the same class
            numbers = as_numbers(list(column.codes), table.decimal_mark)
            are_plain = not column.is_literal or (table.class_order and list(as_texts(numbers)) == list(column.codes))
            if are_plain and np.isfinite(numbers).all() and not has_long_ids(numbers):
                names = numbers
        names, classes = np.unique(names, return_inverse=True)
        return names, classes[values.astype(int)]

    def _may_be_classes(self, numbers: np.ndarray) -> bool:
        """Whether the distinct whole numbers of a target are few, or count the outputs of a classifier."""
        demand = self._options.hold_out.demand
        is_classifier = demand is not None and demand.targets == "classes" and not demand.is_site
        return len(numbers) <= MAX_CLASSES or (is_classifier and are_counted(numbers.tolist()))

    @property
    def _target_place(self) -> str:
        return f"data table: {self._table.path}: {self._table.target.name}"

    # --- the samples ------------------------------------------------------------------------------------------

    def dataset(self, summary: TableSummary) -> Dataset:
        """Return the samples in the form of a summary."""
        if (request := self._request_for(summary)) != self._request:
            return TableReader(request, self._options, is_site=True)._encode(summary)  # noqa: SLF001 (the same class)
        return self._encode(summary)

    def _request_for(self, summary: TableSummary) -> TableRequest:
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
        review_columns(table, self._features, len(rows), (*self._request.keep, *self._request.categories))
        if self._request.is_site:
            self._review_withheld(summary)
        if self._options.tokens is None:
            record_missing(table, self._features, rows)
        return replace(data, train_groups=groups[train], test_groups=groups[test]) if table.group else data

    def _review_withheld(self, summary: TableSummary) -> None:
        """Record the rare words that no site has sent; refuse numbers for which no site has sent a scale."""
        agreed = {column.name: column for column in summary.columns}
        for column in (column for column in self._features if column.kind == "text"):
            if num := places_among(list(column.codes), agreed[column.name].words, None).count(-1):
                self.source.guess(
                    f"the column {format_value(column.name)} has {format_count(num, 'word')} that fewer than "
                    f"{MIN_SAMPLES} samples share; these stay at the site, and count as missing unless "
                    "data.categories lists them"
                )
        scaled = [*summary.columns, *([summary.target] if summary.target_scale else ())]
        unscaled = [column.name for column in scaled if column.kind in ("number", "date") and column.moments.count == 0]
        if unscaled:
            raise SiteError(
                f"data: no site has {MIN_SAMPLES} training rows with a number in {format_list(unscaled)}, and the mean "
                "of fewer does not leave a site; write data.scales, or data.leave_out"
            )

    def _encode_targets(self, summary: TableSummary) -> np.ndarray:
        """Return the class numbers, or float32; scaled first, as rounding would lose differences beside an offset."""
        table, values = self._table, self._targets
        if summary.classes is not None and (found := self._find_classes()) is not None:
            if len(summary.classes.names) == 1 and not self._request.is_site:
                raise table.error(
                    f"{table.target.name}: expected two classes or more; all rows have the same one, or none: in CSV, "
                    "cells such as -, ? and NA are missing values, unless the column is in as_text"
                    + ("" if self._request.target else "; or name another column as data.target")
                )
            return np.asarray(summary.classes.renumber(_class_names(found[0]), self._target_place)[found[1]])
        if (scale := summary.target_scale) is not None:
            return np.asarray((values - scale.means[0]) / scale.spreads[0], np.float32)
        if self._has_offset:
            table.source.refuse(
                f"{format_value(table.target.name)} varies too little for its size to be kept as float32: write "
                "`data.scale_target: true`"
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
        means, spreads = map(np.array, summary.input_scale[1:])
        # A run of numbers, or the categories of one column, are computed together.
        kinds = np.where(codes < 0, -1, sources)
        bounds = [0, *(1 + np.flatnonzero(np.diff(kinds))), len(inputs)]
        spans = list(itertools.starmap(slice, itertools.pairwise(bounds)))

        def read(rows: np.ndarray) -> np.ndarray:
            cells = matrix.take(rows, axis=0)
            result = np.empty((*rows.shape, len(inputs)), np.float32)
            for span in spans:
                if codes[span.start] >= 0:
                    result[..., span] = cells[..., sources[span.start], None] == codes[span]
                    continue
                numbers = cells.take(sources[span], axis=-1)
                if not (is_known := np.isfinite(numbers)).all():
                    numbers = np.where(is_known, numbers, means[span])
                if is_scaled:
                    numbers -= means[span]
                    numbers /= spreads[span]
                result[..., span] = numbers
            return result

        return read

    def _input_codes(self, own: ColumnEncoder, column: ColumnSummary) -> list[int]:
        """Return the code that each input of a column stands for; -1 for a number."""
        is_complete = column.is_written or column.is_boolean
        return self._category_codes(own, column.words, is_complete=is_complete) if column.kind == "text" else [-1]

    def _category_codes(self, column: ColumnEncoder, words: Sequence[str], *, is_complete: bool) -> list[int]:
        """Return the code of each word in a column; a word that does not occur gets a code that no cell has.

        Unless the words are complete, the column may have other words, which count as missing.
        """
        start = f"data table: {self._table.path}: {column.name}: expected one of data.categories, {format_list(words)}"

        def unknown(word: str) -> SiteError:
            return SiteError(f"{start}; got another word", f"{start}; got {format_value(word)}")

        texts = list(column.codes)
        places = places_among(texts, words, unknown if is_complete else None)
        codes = {place: code for place, code in zip(places, column.codes.values(), strict=True) if place >= 0}
        if len(codes) + places.count(-1) < len(texts):
            raise self._table.error(
                f"{column.name}: expected one spelling of each of data.categories; got {format_list(texts)}"
            )
        return [codes.get(place, len(texts)) for place in range(len(words))]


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
