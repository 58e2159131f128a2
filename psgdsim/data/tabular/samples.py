"""Choose a table's samples: the rows with a target, their order in time, their windows and their split."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Literal, NamedTuple

from psgdsim.base.errors import format_list, format_value
from psgdsim.base.lazy import np
from psgdsim.data.hold_out import HoldOut
from psgdsim.data.splits import fixed_permutation
from psgdsim.data.tabular.request import EncodedTable
from psgdsim.data.tabular.store import ColumnEncoder, no_target_reason
from psgdsim.data.tabular.titles import TIME_NAMES, TIME_PARTS

SortBy = str | Literal[False] | None

_MAX_RESTARTS: Final = 0.25
"""The share of rows at which an hour or a counter may begin anew; a column that falls more often is shuffled."""

_MIN_TIMES: Final = 3

_MIN_ROWS_PER_TIME: Final = 1.5
"""With fewer rows for each time, on average, a few repeated times are no sign of several series."""


class TableSamples(NamedTuple):
    """The samples of a table; a sample is a position in `rows`.

    Attributes:
        rows: the rows of the matrix that have a target.
        groups: the group of each of them.
        train: the training samples.
        test: the test samples.
        sources: maps samples to the positions of their input rows.
    """

    rows: np.ndarray
    groups: np.ndarray
    train: np.ndarray
    test: np.ndarray
    sources: Callable[[np.ndarray], np.ndarray]


def choose_samples(
    encoded: EncodedTable, hold_out: HoldOut, window: int | None, sort_by: SortBy, *, is_series: bool
) -> TableSamples:
    """Return the samples of a table; the arguments are as in `table`."""
    kept = np.flatnonzero(np.isfinite(encoded.values(encoded.target)))
    encoded.source.drop(no_target_reason(encoded.target), len(encoded.matrix) - len(kept))
    kept = _sort_by_time(encoded, kept, sort_by) if is_series and sort_by is not False else kept
    if window and encoded.source.time_column:
        _refuse_mixed_series(encoded, kept)
    groups, is_held_out = _row_groups(encoded)[kept], kept >= encoded.num_train
    if window:
        order, sources = _window_samples(2 * groups + is_held_out, window)
    else:
        order, sources = _single_row_samples(len(kept), in_order=is_series or bool(is_held_out.any()))
    if is_held_out.any():
        train, test = order[~is_held_out[order]], order[is_held_out[order]]
    else:
        if is_series and hold_out.unit is None:  # a forecast is tested on the future of the known series
            hold_out = hold_out._replace(unit="rows")
        train, test = hold_out.split(order, groups if encoded.group else None, encoded.source)
    if not len(train):
        rows = f"more than {window} rows" if window else "rows"
        raise encoded.error(f"expected {rows} with a value in the column {format_value(encoded.target.name)}")
    encoded.source.drop("the first window of a series", len(kept) - len(order))
    return TableSamples(kept, groups, train, test, sources)


def _sort_by_time(encoded: EncodedTable, rows: np.ndarray, sort_by: str | None) -> np.ndarray:
    """Return rows in chronological order if a time column shows that the file is ordered differently."""
    steps = _time_steps(encoded, rows, sort_by)
    if not steps and sort_by is None:
        _refuse_unread_times(encoded)
    rising = [column for column, deltas in steps.items() if not (deltas < 0).any()]
    if rising:
        encoded.source.time_column = max(rising, key=lambda column: np.count_nonzero(steps[column])).name
        return rows
    falling = [column for column, deltas in steps.items() if not (deltas > 0).any()]
    column = falling[0] if falling else _column_to_sort_by(encoded, steps, sort_by)
    if column is None:
        return rows
    times = encoded.values(column)[rows]
    num_missing = np.count_nonzero(~np.isfinite(times))
    if num_missing and not falling:
        encoded.source.refuse(
            f"{encoded.path}: the rows are not in the order of {format_value(column.name)}, and {num_missing:,} have "
            "no value there: mend these, or write `data.sort_by: false` for the order of the file"
        )
        return rows
    encoded.source.time_column = column.name
    encoded.source.guesses.append(f"rows are sorted by {format_value(column.name)}, from early to late")
    tie_breaker = -rows if falling else rows
    return rows[np.lexsort((tie_breaker, -rows if num_missing else times, rows >= encoded.num_train))]


def _refuse_unread_times(encoded: EncodedTable) -> None:
    """Refuse a series whose times are left out and cannot be read, since it may begin with its latest row."""
    columns = {column.name: column for column in encoded.columns}
    for name in encoded.left_out:
        column = columns.get(name)
        is_unread = np.isnan(encoded.values(column)).all() if column else TIME_NAMES.fullmatch(name)
        if is_unread:
            encoded.source.refuse(
                f"{encoded.path}: the order of the rows is unknown, as {format_value(name)} cannot be read: write its "
                "dates as 2024-01-31, or `data.sort_by: false` if the file goes from early to late"
            )


def _time_steps(encoded: EncodedTable, rows: np.ndarray, sort_by: str | None) -> dict[ColumnEncoder, np.ndarray]:
    """Return how each column that may tell the time changes from row to row within a series, unless it never does."""
    series = 2 * _row_groups(encoded)[rows] + (rows >= encoded.num_train)
    by_series = np.argsort(series, kind="stable")
    steps = {}
    for column in encoded.columns:
        is_time = column.kind == "date" or (column.kind == "number" and TIME_NAMES.fullmatch(column.name))
        is_candidate = is_time and column is not encoded.target if sort_by is None else column.name == sort_by
        if not is_candidate:
            continue
        if column.kind == "text":
            raise encoded.error(f"sort_by: expected dates or numbers; {format_value(column.name)} has words")
        times = encoded.values(column)[rows[by_series]]
        is_known = np.isfinite(times)
        deltas = np.diff(times[is_known])[np.diff(series[by_series][is_known]) == 0]
        if deltas.any():
            steps[column] = deltas
    return steps


def _column_to_sort_by(
    encoded: EncodedTable, steps: dict[ColumnEncoder, np.ndarray], sort_by: str | None
) -> ColumnEncoder | None:
    """Return which of the unsorted columns tells the time; refuse a new run if that is not clear."""
    dates = [column for column in steps if column.kind == "date" or sort_by is not None]
    if len(dates) == 1:
        return dates[0]
    shuffled = [column for column, deltas in steps.items() if np.mean(deltas < 0) > _MAX_RESTARTS]
    if names := [column.name for column in dates or shuffled]:
        encoded.source.refuse(
            f"{encoded.path}: the rows are not in the order of {format_list(names)}: write `data.sort_by: "
            f"{names[0]!r}` if that tells the time, or `data.sort_by: false` for the order of the file"
        )
    return None


def _refuse_mixed_series(encoded: EncodedTable, rows: np.ndarray) -> None:
    """Refuse rows, sorted by time, that have several series side by side, such as one for each shop."""
    time = next(column for column in encoded.columns if column.name == encoded.source.time_column)
    series = 2 * _row_groups(encoded)[rows] + (rows >= encoded.num_train)
    moments = _number_pairs(encoded.values(time)[rows], series)
    rows_per_moment = np.bincount(moments)
    if len(rows_per_moment) < _MIN_TIMES or rows_per_moment.mean() < _MIN_ROWS_PER_TIME:
        return
    for column in encoded.columns:
        if column in (time, encoded.target, encoded.group) or TIME_PARTS.fullmatch(column.name):
            continue
        values = encoded.values(column)[rows]
        has_few_values = len(np.unique(values)) <= 2 * rows_per_moment.max()  # some series may begin later
        if has_few_values and _number_pairs(moments, values).max() + 1 == len(rows):
            encoded.source.refuse(
                f"{encoded.path}: each {format_value(column.name)} has its own row for a {format_value(time.name)}, so "
                f"windows would mix them: write `data.group: {column.name!r}` for a series each, or `data.sort_by: "
                "false` for one series in the order of the file"
            )
            return


def _number_pairs(first: np.ndarray, second: np.ndarray) -> np.ndarray:
    """Return a number from 0 on for each row, which is equal where both values are."""
    codes = [np.unique(values, return_inverse=True)[1] for values in (first, second)]
    return np.unique(codes[0] * len(second) + codes[1], return_inverse=True)[1]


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
