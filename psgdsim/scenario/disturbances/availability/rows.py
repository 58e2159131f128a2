"""The rows that every format of availability traces is read into, and the cell values."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from typing import Any, Final, NamedTuple

from psgdsim.base.errors import format_value
from psgdsim.base.tables import dates
from psgdsim.base.tables.schema import ColumnSpec
from psgdsim.base.units import TIME


class AvailabilityRow(NamedTuple):
    """One entry of a trace.

    Attributes:
        place: the entry's location in the file, for messages.
        time: the time from which the entry applies [s].
        machine: the name of a machine; empty with a count.
        event: what happens to that machine: `up`, `down`, `add`, `remove`, `fault_start` or `fault_end`.
        number: how many machines are up, if no machine is named.
    """

    place: str
    time: float
    machine: str = ""
    event: str = ""
    number: int = 0


class AvailabilityTrace(NamedTuple):
    """The content of a file.

    Attributes:
        rows: in the file's order.
        form: the format and the meaning of the times, for the user.
        has_dates: whether the times count from 1970.
        last_for: how long the last row is known to hold [s].
        has_epoch: whether the format has seconds since 1970.
        has_intervals: whether the file lists outages, and so lacks the machines that never fail.
        notes: further choices that the user should know of.
        is_recording: whether the format is that of a published recording, which says nothing about later times.
    """

    rows: Sequence[AvailabilityRow]
    form: str
    has_dates: bool = False
    last_for: float = 0.0
    has_epoch: bool = False
    has_intervals: bool = False
    notes: Sequence[str] = ()
    is_recording: bool = False


_PLAIN_NUMBER: Final = re.compile(r"\d+(\.\d+)?( [a-z]+)?")
_RECENT_SERIALS: Final = (36526, 51136)
"""The years 2000 to 2039, in the days that spreadsheets count."""

_EVENTS: Final = {
    **dict.fromkeys(("1", "1.0", "true", "yes", "up", "on"), "up"),
    **dict.fromkeys(("0", "0.0", "false", "no", "down", "off"), "down"),
    **{word: word for word in ("add", "remove", "fault_start", "fault_end")},
}


def parse_event(cell: object) -> str:
    """Return the `AvailabilityRow.event` in a cell."""
    if (event := _EVENTS.get(str(cell).lower())) is None:
        expected = "1 or 0, true or false, up or down, add or remove, fault_start or fault_end"
        raise ValueError(f"expected {expected}; got {format_value(cell)}")
    return event


def parse_count(cell: object) -> int:
    """Return the number of machines in a cell."""
    if not (match := re.fullmatch(r"(\d+)(\.0+)?", str(cell))):
        raise ValueError(f"expected a number of machines, such as 16; got {format_value(cell)}")
    return int(match[1])


def require_counts(rows: Sequence[object], path: str) -> None:
    """Raise `ValueError` for counts without rows; unlike outages or events, they then say nothing."""
    if not rows:
        raise ValueError(
            f"{path}: expected a count of machines below the header; there is none: if none was ever lost, write "
            "their number for the time 0"
        )


def unit_text(unit: str, *, is_assumed: bool) -> str:
    """Say in which unit the times were read."""
    return f"times in {unit}{' (assumed; see time_unit)' if is_assumed else ''}"


def _is_number(text: str) -> bool:
    return bool(_PLAIN_NUMBER.fullmatch(text)) or not dates.is_date(text)  # the first test is much faster


def _parse_time(text: str) -> float | str:
    """Return a time [s], or a date unparsed: only the whole column shows whether day or month comes first."""
    return TIME.parse(text) if _is_number(text) else text


TIME_COLUMN: Final = ColumnSpec("time", _parse_time, ("t", "timestamp"), is_number=_is_number)
WORKER_COLUMN: Final = ColumnSpec(
    "worker", str, ("rank", "client", "node", "machine", "host", "instance"), has_numbers=False
)
UP_COLUMN: Final = ColumnSpec("up", parse_event, ("available", "state", "status", "event", "action"), has_numbers=False)
COUNT_COLUMN: Final = ColumnSpec("count", parse_count, ("machines", "nodes", "instances", "workers", "available"))


def build_trace(cells: Sequence[dict[str, Any]], form: str, unit: str, order: str | None = None) -> AvailabilityTrace:
    """Build a trace from the fields of the rows, whose times must be all numbers or all dates.

    Args:
        cells: the fields of each `AvailabilityRow`.
        form: the name of the format.
        unit: the description of the time unit, shown if the times are numbers.
        order: the format's order of day and month, used if the dates are ambiguous.
    """
    if cells and isinstance(cells[0]["time"], str):
        return AvailabilityTrace(
            list(_parse_dated_rows(cells, order)), f"{form}, with dates (UTC unless they have a zone)", has_dates=True
        )
    if odd := next((fields for fields in cells if isinstance(fields["time"], str)), None):
        raise ValueError(
            f"{odd['place']}: time: expected a number, as in the first row; got {format_value(odd['time'])}"
        )
    rows = [AvailabilityRow(**fields) for fields in cells]
    if unit == unit_text("s", is_assumed=True):
        _refuse_serial_dates(rows)
    return AvailabilityTrace(rows, f"{form}, {unit}")


def _refuse_serial_dates(rows: Sequence[AvailabilityRow]) -> None:
    """Refuse times without a unit that may all be a spreadsheet's dates: days since 1900, and parts of a day."""
    are_serials = all(_RECENT_SERIALS[0] <= row.time < _RECENT_SERIALS[1] for row in rows)
    if are_serials and (row := next((row for row in rows if row.time % 1), None)):
        raise ValueError(
            f"{row.place}: time: expected a time that can be read in one way; got {row.time}, which may be a date of a "
            "spreadsheet: for dates, set time_unit: d and from_first_row: true; for seconds, set time_unit: s"
        )


def _parse_dated_rows(cells: Sequence[dict[str, Any]], usual_order: str | None) -> Iterator[AvailabilityRow]:
    texts = [str(fields["time"]).removesuffix(" UTC") for fields in cells]
    if dates.may_begin_with_year(texts):
        raise ValueError(
            f"{cells[0]['place']}: time: expected years of four digits, as the day may be last; got {texts[0]!r}"
        )
    order = dates.detect_order(texts) or usual_order
    for fields, text in zip(cells, texts, strict=True):
        if not dates.is_date(text) or (time := dates.parse_timestamp(text, order)) is None:
            expected = "a date that can be read in one way, such as 2024-03-30T14:00:00Z"
            raise ValueError(f"{fields['place']}: time: expected {expected}; got {format_value(fields['time'])}")
        yield AvailabilityRow(**{**fields, "time": time})
