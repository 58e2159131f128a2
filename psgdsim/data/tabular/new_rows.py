"""Encode a data frame as a run has encoded its table, for the trained model."""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from psgdsim.base.errors import PsgdsimError, format_value, name_hint, value_errors_as
from psgdsim.base.lazy import np
from psgdsim.base.tables import arrow
from psgdsim.base.tables.cells import TableChunk, as_texts
from psgdsim.data.labels import places_among
from psgdsim.data.tabular.frames import UNNAMED_INDEX, as_arrow_table
from psgdsim.data.tabular.store import ColumnEncoder, ColumnKind
from psgdsim.data.tabular.summary import ColumnSummary
from psgdsim.data.tabular.titles import KnownNames

_MISSING_IN_PANDAS: Final = frozenset({"None", "NA", "N/A", "n/a", "<NA>", "NULL", "null", "NaN", "nan", "#N/A", "#NA"})


@dataclass(frozen=True)
class SeriesKeys:
    """The length of a window, and the columns with the target, the groups and the time, as far as a run has them."""

    window: int
    target: str
    group: str | None
    time: str | None


@dataclass(frozen=True)
class FrameEncoder:
    """Encodes data frames of pandas, which may have further columns, in any order.

    Attributes:
        columns: the run's columns.
        order: the names of the inputs, in the model's order.
        first_number: the name of the first column without a title, which pandas calls 0.
        series: how rows make windows; None if each row is a sample.
        date_orders: as in `DataProvenance`.
        is_from_text: whether the run has read a file without types, in which pandas takes more words for missing.
        incomplete: the columns that had missing values in the run.
    """

    columns: Sequence[ColumnSummary]
    order: Sequence[str]
    first_number: int
    series: SeriesKeys | None
    date_orders: Mapping[str, str]
    is_from_text: bool
    incomplete: Collection[str]

    def __call__(self, frame: Any) -> tuple[np.ndarray, np.ndarray | None]:
        """Return the unscaled inputs of each row, and for a time series each row's window, as in `TableInputs`.

        Raises:
            PsgdsimError: a column is missing, or has other values than in the run.
        """
        titles = [str(title + self.first_number if isinstance(title, int) else title) for title in frame.columns]
        known = [column.name for column in self.columns]
        known += [] if self.series is None else filter(None, [self.series.group, self.series.time])
        with value_errors_as(PsgdsimError, "the data frame: "):
            frame = frame.set_axis(KnownNames(known).names_of(titles), axis="columns")
            found = arrow.columns_of_table(as_arrow_table(self._with_lost_words(frame)))
            chunk = TableChunk(dict(zip(KnownNames(known).names_of(found), found.values(), strict=True)))
            inputs = {name: values for column in self.columns for name, values in self._inputs(column, chunk).items()}
            windows = None if self.series is None else self._windows(self.series, chunk)
        return np.column_stack([inputs[name] for name in self.order]), windows

    def _with_lost_words(self, frame: Any) -> Any:
        """Restore the categories such as `None` that `pandas.read_csv` has turned into missing values."""
        restored = {}
        for column in self.columns if self.is_from_text else ():
            lost = [word for word in column.words if word in _MISSING_IN_PANDAS]
            if not lost or column.name not in frame or not frame[column.name].isna().any():
                continue
            if len(lost) > 1 or column.name in self.incomplete:
                raise ValueError(
                    f"{column.name}: NaN may be the category {lost[0]!r} or a missing value: read the file with "
                    "keep_default_na=False"
                )
            restored[column.name] = frame[column.name].astype(object).fillna(lost[0])
        return frame.assign(**restored) if restored else frame

    def _windows(self, series: SeriesKeys, chunk: TableChunk) -> np.ndarray:
        """Return for each row the latest earlier rows of its group that have a target."""
        has_target = np.isfinite(self._encode(chunk, series.target, None))
        groups = np.zeros(len(has_target))
        if series.group is not None:
            groups = np.nan_to_num(self._encode(chunk, series.group, "text"), nan=-1)
        time = next((name for name in (series.time, UNNAMED_INDEX) if name in chunk.columns), None)
        times = np.zeros(len(has_target)) if series.time is None or time is None else self._encode(chunk, time, None)
        order = _chronological(times, groups)
        usable = order[has_target[order]]
        num_before = np.cumsum(has_target[order]) - has_target[order]
        places = num_before[:, None] + np.arange(-series.window, 0)
        first_of_group = np.searchsorted(groups[usable], groups[order])
        windows = np.full(places.shape, -1)
        is_complete = places[:, 0] >= first_of_group
        windows[order[is_complete]] = usable[places[is_complete]]
        return windows

    def _encode(self, chunk: TableChunk, name: str, kind: ColumnKind | None) -> np.ndarray:
        _require_column(chunk, name)
        encoder = ColumnEncoder(name, kind, math.inf)
        encoder.date_order = self.date_orders.get(name)  # a few rows may not show it
        return encoder.encode(chunk)

    def _inputs(self, column: ColumnSummary, chunk: TableChunk) -> dict[str, np.ndarray]:
        """Return a column's number, or its date in seconds, or for each category whether a row has it."""
        if column.kind != "text":
            return {column.name: self._encode(chunk, column.name, column.kind or "number")}
        _require_column(chunk, column.name)
        words, indices = np.unique(np.array(as_texts(chunk.columns[column.name]), str), return_inverse=True)
        places = np.array(places_among(words.tolist(), column.words, None))[indices]  # an unknown word has no category
        return {name: (places == place).astype(float) for place, name in enumerate(column.input_names)}


def _chronological(times: np.ndarray, groups: np.ndarray) -> np.ndarray:
    """Return the rows by group and time. As in a run, sorted rows also give the order of equal and missing times."""
    forwards = np.argsort(groups, kind="stable")
    dated = forwards[np.isfinite(times[forwards])]
    deltas = np.diff(times[dated])[np.diff(groups[dated]) == 0]
    if (deltas >= 0).all():
        return forwards
    if (deltas <= 0).all():
        return np.lexsort((-np.arange(len(times)), groups))
    return np.lexsort((times, groups))


def _require_column(chunk: TableChunk, name: str) -> None:
    if name not in chunk.columns:
        raise ValueError(f"expected a column {format_value(name)}; {name_hint(name, chunk.columns)}")
