"""Choose a table's samples: the rows with a target, their order in time, their windows and their split."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from psgdsim.base.errors import format_value
from psgdsim.base.lazy import np
from psgdsim.data.splits import fixed_permutation
from psgdsim.data.tabular.reading import TIME_NAMES, EncodedTable
from psgdsim.data.tabular.store import no_target_reason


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


def choose_samples(encoded: EncodedTable, test_share: float, window: int | None, *, is_series: bool) -> TableSamples:
    """Return the samples of a table; the arguments are as in `table`."""
    kept = np.flatnonzero(np.isfinite(encoded.values(encoded.target)))
    encoded.source.drop(no_target_reason(encoded.target), len(encoded.matrix) - len(kept))
    kept = _sort_by_time(encoded, kept, may_sort=window is not None) if is_series else kept
    groups, is_held_out = _row_groups(encoded)[kept], kept >= encoded.num_train
    encoded.source.is_shuffled = not (window or is_series or is_held_out.any())
    if window:
        order, sources = _window_samples(2 * groups + is_held_out, window)
    else:
        order, sources = _single_row_samples(len(kept), in_order=not encoded.source.is_shuffled)
    train, test = _split_train_test(order, is_held_out, test_share)
    if not len(train):
        rows = f"more than {window} rows" if window else "rows"
        raise encoded.error(f"expected {rows} with a value in the column {format_value(encoded.target.name)}")
    encoded.source.drop("the first window of a series", len(kept) - len(order))
    return TableSamples(kept, groups, train, test, sources)


def _split_train_test(order: np.ndarray, is_held_out: np.ndarray, test_share: float) -> list[np.ndarray]:
    """Return the training rows and the test rows, which are the data's test split or else the last rows."""
    if is_held_out.any():
        return [order[~is_held_out[order]], order[is_held_out[order]]]
    return np.split(order, [len(order) - round(test_share * len(order))])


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
