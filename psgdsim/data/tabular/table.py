"""The user's tables: one column is the target, and the others are the features."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Annotated, Final, Literal

from pydantic import Field

from psgdsim.base.errors import format_list, format_value
from psgdsim.base.io.model_metadata import ColumnScale
from psgdsim.base.lazy import np
from psgdsim.base.parts.aliases import also_called
from psgdsim.base.parts.settings import ColumnName, DataPath
from psgdsim.base.tables.cells import as_numbers, as_texts, has_long_ids, is_number
from psgdsim.data.base import Dataset, DatasetPart, register_dataset
from psgdsim.data.language.tokens import Vocabulary
from psgdsim.data.memory import within_memory
from psgdsim.data.splits import fixed_permutation
from psgdsim.data.streams import row_chunks, some_rows
from psgdsim.data.tabular.missing import record_missing
from psgdsim.data.tabular.reading import TIME_NAMES, EncodedTable, Request, read_table
from psgdsim.data.tabular.store import ColumnEncoder, no_target_reason

MAX_CLASSES: Final = 100
"""Whole numbers with more different values than this are numbers, unless a scenario says otherwise."""

_MAX_ESTIMATE_ROWS: Final = 2**13
"""The most rows that a first estimate of the means takes."""

_MIN_ROWS: Final = 20
"""With fewer rows, a column of all-distinct cells is no sign of an identifier."""

_ID_COLUMN_NAMES: Final = re.compile(r"(.*[ _.]|row)?(id|index)|unnamed: 0|no\.?|#", re.IGNORECASE)


@register_dataset("table")
@also_called("csv tabular parquet libsvm", {"label label_column target_column": "target"})
def table(
    path: DataPath,
    target: ColumnName | None = None,
    predict: Literal["class", "number"] | None = None,
    leave_out: tuple[ColumnName, ...] = (),
    test_share: Annotated[float, Field(ge=0, lt=1)] = 0.2,
    *,
    in_order: bool = False,
    window: Annotated[int, Field(ge=1, le=65536)] | None = None,
    group: ColumnName | None = None,
    as_text: tuple[ColumnName, ...] = (),
    scale_target: bool = False,
    stream: bool | None = None,
    test_path: DataPath | None = None,
    header: bool | None = None,
    standardize: bool = True,
    text: ColumnName | None = None,
    tokenizer: DataPath | None = None,
    length: Annotated[int, Field(ge=1, le=65536)] = 128,
    quoting: bool | None = None,
) -> DatasetPart:
    """Read a table: CSV as spreadsheets write it, Excel, JSON, LIBSVM, LEAF, Parquet, Arrow, or numpy's `.npz`.

    Numbers are scaled to mean 0 and variance 1 over the rows to train on; a missing number becomes the mean. A column
    of texts becomes one input for each different text, 1 where a row has that text. Rows without a target are left out.
    Dates such as 2024-01-31 are numbers. Files, folders, arrays and sheets named `test`, or else `validation`, are for
    testing.

    Args:
        path: the file, or a folder of them; relative to the working directory.
        target: the column to predict, by its title, or by its number where there are no titles; null for the last one
            that is not left out.
        predict: `class` or `number`; null for classes if the target has texts, or at most 100 different whole numbers.
        leave_out: columns that the model does not see, such as names.
        test_share: share of the rows that is for testing, unless the data has a test split.
        in_order: test with the last rows, as for measurements over time, instead of rows chosen at random.
        window: for a time series: the number of preceding rows that the model sees, with their targets, in the shape
            `(window, inputs)`. Implies `in_order`.
        group: a column with each row's group; partitions use it, and the model does not see it. Each group is a
            separate time series.
        as_text: columns whose values are names, even if they look like numbers or dates.
        scale_target: also scale a number to predict to mean 0 and variance 1.
        stream: whether to read rows only when a step needs them; null if they would take more than 1 GiB.
        test_path: the file or folder to test with; null for a split in `path`, or else `test_share`.
        header: whether the first row holds the titles of the columns; null to guess.
        standardize: scale numbers to mean 0 and variance 1; `false` leaves them as they are.
        text: a column of sentences or documents; its tokens are the only input, for `hugging_face` or `transformer`.
        tokenizer: with `text`: a model's name on the Hugging Face hub, its folder, or its `tokenizer.json`; null for
            bytes.
        length: with `text`: tokens per sample; longer texts are cut, and shorter ones padded with -1.
        quoting: whether quotes enclose the cells of a CSV file; `false` makes them text. Null guesses if tabs separate
            the cells.
    """
    _check_text(text, tokenizer, window, (target, group, *leave_out))
    if header is None and text is not None and not text.isdigit():  # the name of a column can only come from a header
        header = True
    is_series = in_order or window is not None
    request = Request(
        path, test_path, header, target, group, leave_out, as_text, predict == "class", is_series, text, quoting
    )

    @within_memory(f"data table: {path}")
    def load(_seed: int) -> Dataset:
        encoded = read_table(request)
        kept = np.flatnonzero(np.isfinite(encoded.values(encoded.target)))
        encoded.source.drop(no_target_reason(encoded.target), len(encoded.matrix) - len(kept))
        kept = _sort_by_time(encoded, kept, may_sort=window is not None) if is_series else kept
        groups, is_held_out = _row_groups(encoded)[kept], kept >= encoded.num_train
        targets, num_outputs = _encode_targets(encoded.values(encoded.target)[kept], encoded, predict)
        if window:
            order, sources = _window_samples(2 * groups + is_held_out, window)
        else:
            order, sources = _single_row_samples(len(targets), in_order=in_order or bool(is_held_out.any()))
        train, test = _split_train_test(order, is_held_out, test_share)
        if not len(train):
            rows = f"more than {window} rows" if window else "rows"
            raise encoded.error(f"expected {rows} with a value in the column {format_value(encoded.target.name)}")
        _check_classes(encoded, targets, num_outputs)
        input_scale = target_scale = None
        if targets.dtype != np.int32:
            targets, target_scale = _regression_targets(targets, train, encoded, is_scaled=scale_target)
        features = _feature_columns(encoded, has_window=bool(window))
        if text is None:
            inputs, input_scale = _make_feature_reader(encoded, features, kept[np.sort(train)], is_scaled=standardize)
        else:
            inputs = _make_token_reader(encoded, features[0], tokenizer, length)
        encoded.source.drop("the first window of a series", len(kept) - len(order))
        _record_columns(encoded, features, len(kept))
        record_missing(encoded, features, kept)
        train_inputs, test_inputs = (
            some_rows(lambda ids: inputs(kept[sources(ids)]), ids, stream=stream) for ids in (train, test)
        )
        split_arrays = train_inputs, targets[train], test_inputs, targets[test]
        data = Dataset(*split_arrays, num_outputs, source=encoded.source, tokenizer=tokenizer)
        data = replace(data, input_scale=input_scale, target_scale=target_scale)
        return replace(data, train_groups=groups[train], test_groups=groups[test]) if encoded.group else data

    return DatasetPart(load)


def _check_text(text: str | None, tokenizer: str | None, window: int | None, taken: Sequence[str | None]) -> None:
    if text is None and tokenizer is not None:
        raise ValueError("tokenizer: expected a column to tokenize, such as `text: sentence`")
    if text is not None and (window is not None or text in taken):
        raise ValueError(f"text: expected a column that is not target, group or left out, and no window; got {text!r}")


def _split_train_test(order: np.ndarray, is_held_out: np.ndarray, test_share: float) -> list[np.ndarray]:
    """Return the training rows and the test rows, which are the data's test split or else the last rows."""
    if is_held_out.any():
        return [order[~is_held_out[order]], order[is_held_out[order]]]
    return np.split(order, [len(order) - round(test_share * len(order))])


def _check_classes(encoded: EncodedTable, targets: np.ndarray, num_outputs: int) -> None:
    if num_outputs == 1 and targets.dtype == np.int32:
        raise encoded.error(
            f"{encoded.target.name}: expected two classes or more; all rows have the same one, or none: in CSV, "
            "cells such as -, ? and NA are missing values, unless the column is in as_text"
        )


def _feature_columns(encoded: EncodedTable, *, has_window: bool) -> list[ColumnEncoder]:
    """Return the columns that the model sees; a window has the earlier targets."""
    features = [
        column
        for column in encoded.columns
        if (has_window if column is encoded.target else column is not encoded.group)
    ]
    return [column for column in features if not column.is_left_out]


def _record_columns(encoded: EncodedTable, features: Sequence[ColumnEncoder], num_rows: int) -> None:
    """Record the input and target columns, and the related guesses."""
    source, target = encoded.source, encoded.target
    source.inputs = [column.name for column in features]
    source.target = target.name if source.classes else f"{target.name}, a number"
    if encoded.group:
        source.target += f"; groups by {encoded.group.name}"
        source.groups = [*encoded.group.codes, ""]  # the last is that of rows without one
    for kind in ("text", "date"):
        if names := [column.name for column in features if column.kind == kind and not column.is_literal]:
            source.guesses.append(f"{'words' if kind == 'text' else 'dates'} in {format_list(names)}")
    if names := [column.name for column in features if column.kind is None]:
        source.warn("unused-columns", f"columns without any value: {format_list(names)}")
    if (num := source.dropped.get(no_target_reason(target), 0)) > num_rows / 10:
        source.warn(
            "dropped-samples",
            f"{num:,} of {num + num_rows:,} rows are dropped: {no_target_reason(target)}; if -, ? or NA is a class, "
            "name the column in as_text",
        )
    for column in dict.fromkeys([*features, target]):
        if column.date_order:
            source.guesses.append(f"the dates in {format_value(column.name)} have the {column.date_order}")
        if variants := _find_spelling_variants(column):
            source.warn(
                "suspect-column",
                f"the column {format_value(column.name)} has {variants}, which count as different words",
            )
        if num_rows >= _MIN_ROWS:
            _warn_of_ids(encoded, column, num_rows)


def _warn_of_ids(encoded: EncodedTable, column: ColumnEncoder, num_rows: int) -> None:
    """Warn of a column that is a row identifier rather than a feature."""
    source, target = encoded.source, encoded.target
    num = len(source.classes if column is target else column.codes)
    advice = "check target and predict" if column is target else "name it in leave_out"
    if 2 * num > num_rows:
        source.warn(
            "suspect-column",
            f"the column {format_value(column.name)} has a new word in nearly every row ({num:,} in {num_rows:,}): "
            f"{advice}",
        )
    elif _ID_COLUMN_NAMES.fullmatch(column.name) and (np.diff(encoded.values(column)[:_MIN_ROWS]) == 1).all():
        source.warn("suspect-column", f"the column {format_value(column.name)} numbers the rows: {advice}")


def _find_spelling_variants(column: ColumnEncoder) -> str | None:
    """Return two words of a column that differ only in letter case or a final period."""
    firsts: dict[str, str] = {}
    for word in column.codes if column.kind == "text" and not column.is_literal else ():
        if len(word) > 1 and (first := firsts.setdefault(word.lower().rstrip("."), word)) != word:
            return f"{format_value(first)} and {format_value(word)}"
    return None


def _sort_by_time(encoded: EncodedTable, rows: np.ndarray, *, may_sort: bool) -> np.ndarray:
    """Return rows in chronological order if a time column shows that the file is ordered differently."""
    is_held_out = rows >= encoded.num_train
    series = 2 * _row_groups(encoded)[rows] + is_held_out
    by_series = np.argsort(series, kind="stable")
    steps = {}
    for column in encoded.columns:
        is_time = column.kind == "date" or (column.kind == "number" and TIME_NAMES.fullmatch(column.name))
        if is_time and column is not encoded.target:
            deltas = np.diff(encoded.values(column)[rows[by_series]])[np.diff(series[by_series]) == 0]
            if np.nan_to_num(deltas).any():
                steps[column] = deltas
    if any(not (deltas < 0).any() for deltas in steps.values()):
        return rows
    falling = [column for column, deltas in steps.items() if not (deltas > 0).any()]
    dates = [column for column in steps if column.kind == "date"]
    if not falling and not dates:
        return rows
    column = (falling or dates)[0]
    times = encoded.values(column)[rows]
    is_complete = np.isfinite(times).all()
    if not falling and not (may_sort and len(dates) == 1 and is_complete):
        encoded.source.warn(
            "suspect-column", f"the rows are used in the order of the file, not that of {format_value(column.name)}"
        )
        return rows
    encoded.source.guesses.append(f"rows are sorted by {format_value(column.name)}, from early to late")
    tie_breaker = -rows if falling else rows
    return rows[np.lexsort((tie_breaker, times if is_complete else -rows, is_held_out))]


def _row_groups(encoded: EncodedTable) -> np.ndarray:
    """Return the group of each row, numbered by first occurrence; rows without a group form one group."""
    if encoded.group is None:
        return np.zeros(len(encoded.matrix), np.int32)
    return np.asarray(np.nan_to_num(encoded.values(encoded.group), nan=len(encoded.group.codes)), np.int32)


def _single_row_samples(num_rows: int, *, in_order: bool) -> tuple[np.ndarray, Callable[[np.ndarray], np.ndarray]]:
    """Return the rows to predict, and a function that maps rows to predict to their input rows."""
    return np.arange(num_rows) if in_order else fixed_permutation(num_rows), lambda rows: rows


def _window_samples(groups: np.ndarray, window: int) -> tuple[np.ndarray, Callable[[np.ndarray], np.ndarray]]:
    """Return the pair of `_single_row_samples` for time series, oldest first, so that series end in the test set."""
    by_group = np.argsort(groups, kind="stable")
    places = np.argsort(by_group)
    ages = places - np.searchsorted(groups[by_group], groups)
    order = np.argsort(ages / np.bincount(groups)[groups], kind="stable")
    return order[ages[order] >= window], lambda rows: by_group[places[rows, None] + np.arange(-window, 0)]


def _encode_targets(values: np.ndarray, encoded: EncodedTable, predict: str | None) -> tuple[np.ndarray, int]:
    """Return the targets, as indices of the sorted classes or as numbers, and the number of model outputs."""
    column = encoded.target
    if column.kind == "text":
        if predict == "number":
            invalid = min(column.codes, key=is_number, default="")
            raise encoded.error(f"{column.name}: expected numbers; got {format_value(invalid)}")
        names = np.array(list(column.codes), object)
        with contextlib.suppress(ValueError):  # 2 comes before 10, and 2.0 is the same class
            numbers = as_numbers(list(column.codes), encoded.decimal_mark)
            if not column.is_literal and np.isfinite(numbers).all() and not has_long_ids(numbers):
                names = numbers
        names, classes = np.unique(names, return_inverse=True)
        targets = classes[values.astype(int)]
    elif predict == "number" or np.any(values % 1) or len(names := np.unique(values)) > MAX_CLASSES:
        return values, 1
    else:
        encoded.source.guesses.append("the target's whole numbers are classes (predict: class)")
        targets = np.searchsorted(names, values)
    encoded.source.classes = names.tolist() if names.dtype == object else list(as_texts(names))
    return targets.astype(np.int32), len(names)


def _regression_targets(
    values: np.ndarray, train: np.ndarray, encoded: EncodedTable, *, is_scaled: bool
) -> tuple[np.ndarray, ColumnScale | None]:
    """Return targets as float32; scaled first, as rounding would lose differences beside a large offset."""
    mean, std = _column_mean_std(values[:, None], train)
    if is_scaled:
        scale = ColumnScale((encoded.target.name,), tuple(mean.tolist()), tuple(std.tolist()))
        return np.asarray((values - mean) / std, np.float32), scale
    if abs(mean[0]) > 1e5 * std[0]:
        encoded.source.warn(
            "suspect-column",
            f"{format_value(encoded.target.name)} varies too little for its size to be kept as float32: set "
            "scale_target: true",
        )
    return values.astype(np.float32), None


def _make_token_reader(
    encoded: EncodedTable, column: ColumnEncoder, name: str | None, length: int
) -> Callable[[np.ndarray], np.ndarray]:
    """Return a function from row indices to tokenized texts; an empty cell is an empty text."""
    try:
        tokens = Vocabulary(name, encoded.source).encode_rows([*column.codes, ""], length)
    except ValueError as error:
        raise encoded.error(str(error)) from None
    codes = np.nan_to_num(encoded.values(column), nan=len(column.codes)).astype(int)
    column.codes.clear()  # they are no categories
    return lambda rows: tokens[codes[rows]]


def _make_feature_reader(
    encoded: EncodedTable, features: Sequence[ColumnEncoder], train: np.ndarray, *, is_scaled: bool
) -> tuple[Callable[[np.ndarray], np.ndarray], ColumnScale | None]:
    """Return a function from row indices to the model's float32 inputs, and the input scale."""
    matrix, places = encoded.matrix, {column.name: i for i, column in enumerate(encoded.columns)}
    inputs = [(places[column.name], code) for column in features for code in _feature_codes(column)]
    if not inputs:
        raise encoded.error(f"expected a column besides the target {format_value(encoded.target.name)}, or a window")
    sources, codes = np.array(inputs).T
    mean, std = (moment[sources] for moment in encoded.statistics(_scaling_moments, train))

    def read(rows: np.ndarray) -> np.ndarray:
        cells = matrix[rows][..., sources]
        filled = np.where(np.isfinite(cells), cells, mean)
        scaled = (filled - mean) / std if is_scaled else filled
        return np.asarray(np.where(codes < 0, scaled, cells == codes), np.float32, order="C")

    names = tuple(name for column in features for name in _feature_names(column))
    means, stds = np.where(codes < 0, mean, 0.0), np.where(codes < 0, std, 1.0)
    return read, ColumnScale(names, tuple(means.tolist()), tuple(stds.tolist())) if is_scaled else None


def _feature_names(column: ColumnEncoder) -> list[str]:
    return [f"{column.name}={word}" for word in sorted(column.codes)] if column.kind == "text" else [column.name]


def _feature_codes(column: ColumnEncoder) -> list[int]:
    """Return the category code of each input derived from a column; -1 for a number."""
    return [code for _, code in sorted(column.codes.items())] if column.kind == "text" else [-1]


def _scaling_moments(matrix: np.ndarray, train: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Return `_column_mean_std`, with spread 1 for a column that is constant in training but for rounding errors."""
    mean, std = _column_mean_std(matrix, train)
    is_rounding = std < 1e-14 * abs(mean)
    # Errors of float32, or around 0, look like the small steps of a clock; but other rows then dwarf them.
    if (is_small := std < 2e-7 * abs(mean) + 1e-12).any():
        is_rounding |= is_small & (std < 1e-3 * _column_mean_std(matrix, np.arange(len(matrix)))[1])
    return mean, np.where(is_rounding, 1.0, std)


def _column_mean_std(matrix: np.ndarray, rows: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Return each column's mean and standard deviation (1 instead of 0) over `rows`, skipping missing cells."""
    # Sums around a first estimate of the mean, for squares of dates would lose their differences.
    zeros = np.zeros(matrix.shape[1])
    counts, sums, _ = _centred_sums(matrix, rows[:: 1 + len(rows) // _MAX_ESTIMATE_ROWS], zeros)
    if not counts.all():
        counts, sums, _ = _centred_sums(matrix, rows, zeros)
    estimate = sums / np.maximum(counts, 1)
    counts, *powers = _centred_sums(matrix, rows, estimate)
    shift, square = powers / np.maximum(counts, 1)
    return estimate + shift, np.sqrt(np.where(square > shift**2, square - shift**2, 1.0))


def _centred_sums(matrix: np.ndarray, rows: np.ndarray, centre: np.ndarray) -> np.ndarray:
    """Return per column the count of known values, and the sums of offsets and squared offsets from `centre`."""
    sums = np.zeros((3, len(centre)))
    for chunk in row_chunks(len(rows), centre.nbytes):
        offsets = matrix[rows[chunk]]
        offsets -= centre
        counts = np.full(len(centre), len(offsets))
        if not (is_known := np.isfinite(offsets)).all():
            offsets[~is_known], counts = 0.0, is_known.sum(0)
        sums += [counts, offsets.sum(0), np.square(offsets, out=offsets).sum(0)]
    return sums
