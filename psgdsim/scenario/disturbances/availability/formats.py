"""The formats of availability traces: counts of machines, or events of single machines, in a table or in JSON."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, Final, NamedTuple

from psgdsim.base.errors import shown
from psgdsim.base.io.files import read_text
from psgdsim.base.tables import dates
from psgdsim.base.tables.schema import Column, parse_one_of
from psgdsim.base.units import TIME
from psgdsim.scenario.disturbances.link_rows import MAX_NBYTES, MAX_ROWS


class Row(NamedTuple):
    """One entry of a trace.

    Attributes:
        place: where it is in the file, for messages.
        time: from when it holds [s].
        machine: the name of a machine; empty with a count.
        event: what happens to that machine: `up`, `down`, `add`, `remove`, `fault_start` or `fault_end`.
        number: how many machines are up, if no machine is named.
    """

    place: str
    time: float
    machine: str = ""
    event: str = ""
    number: int = 0


class Trace(NamedTuple):
    """The content of a file.

    Attributes:
        rows: in the file's order.
        form: the format and the meaning of its times, for the user.
        has_dates: whether the times count from 1970.
        last_for: how long the last row is known to hold [s].
    """

    rows: Sequence[Row]
    form: str
    has_dates: bool = False
    last_for: float = 0.0


_JSON: Final = re.compile(r'\s*(\{\s*"|\[\s*\{)')
_JSON_EVENT: Final = re.compile(r"\s*\[\s*\d[^,\n]*,\s*\"")
_PLAIN: Final = re.compile(r"\d+(\.\d+)?( [a-z]+)?")
_EVENTS: Final = {
    **dict.fromkeys(("1", "1.0", "true", "yes", "up", "on"), "up"),
    **dict.fromkeys(("0", "0.0", "false", "no", "down", "off"), "down"),
    **{word: word for word in ("add", "remove", "fault_start", "fault_end")},
}


def read_trace(path: str, unit: str | None) -> Trace:
    """Return the trace in a file; `unit` replaces the format's own for times without one.

    Raises:
        ValueError: the file cannot be read, or is not valid; the message begins with the path and the place.
    """
    text = read_text(path, MAX_NBYTES)
    if _JSON_EVENT.match(text):
        return _event_lines(text, path, unit)
    if not (path.lower().endswith(".json") or _JSON.match(text)):
        return _table(text, path, unit)
    try:
        document = json.loads(text)
    except json.JSONDecodeError as error:
        raise ValueError(f"{path}:{error.lineno}:{error.colno}: expected JSON: {error.msg}") from None
    except (ValueError, RecursionError):
        raise ValueError(f"{path}: expected a trace; the JSON is nested too deeply or has a huge number") from None
    return _fault_log(document, path, unit) if isinstance(document, list) else _ticks(document, path)


def _event(cell: object) -> str:
    if (event := _EVENTS.get(str(cell).lower())) is None:
        expected = "1 or 0, true or false, up or down, add or remove, fault_start or fault_end"
        raise ValueError(f"expected {expected}; got {shown(cell)}")
    return event


def _count(cell: object) -> int:
    if not (found := re.fullmatch(r"(\d+)(\.0+)?", str(cell))):
        raise ValueError(f"expected a number of machines, such as 16; got {shown(cell)}")
    return int(found[1])


def _unit_text(unit: str, *, is_assumed: bool) -> str:
    return f"times in {unit}{' (assumed; see time_unit)' if is_assumed else ''}"


# --- tables ---------------------------------------------------------------------------------------------------


def _is_number(text: str) -> bool:
    return bool(_PLAIN.fullmatch(text)) or not dates.is_date(text)  # the first test is much faster


def _time(text: str) -> float | str:
    """Return a time [s], or a date as it is: only the whole column shows whether its day or its month is first."""
    return TIME.parse(text) if _is_number(text) else text


def _add_or_remove(text: str) -> str:
    if text.lower() not in ("add", "remove"):
        raise ValueError(f"expected add or remove; got {shown(text)}")
    return text.lower()


_TIME: Final = Column("time", _time, ("t", "timestamp"), is_number=_is_number)
_WORKER: Final = Column("worker", str, ("rank", "client", "node", "machine", "host", "instance"), has_numbers=False)
_UP: Final = Column("up", _event, ("available", "state", "status", "event", "action"), has_numbers=False)
_CHANGE: Final = Column("event", _add_or_remove, has_numbers=False)
_COUNT: Final = Column("count", _count, ("machines", "nodes", "instances", "workers", "available"))
_FIELDS: Final = {"worker": "machine", "up": "event", "count": "number"}
"""The fields of `Row` whose names differ from their columns'."""


def _table(text: str, path: str, unit: str | None) -> Trace:
    time = replace(_TIME, unit=unit or "s")
    forms = {
        "a table of machines' events": (time, _WORKER, _UP),
        "Bamboo's events": (replace(time, unit=unit or "ms"), _CHANGE, _WORKER),
        "a table of counts": (time, _COUNT),
    }
    form, units, found = parse_one_of(text, forms, MAX_ROWS, path)
    fields = [_FIELDS.get(column.name, column.name) for column in forms[form]]
    cells = [{"place": f"{path}:{line}", **dict(zip(fields, values, strict=True))} for line, values in found]
    if cells and isinstance(cells[0]["time"], str):
        return Trace(list(_dated(cells)), f"{form}, with dates (UTC unless they have a zone)", has_dates=True)
    if odd := next((each for each in cells if isinstance(each["time"], str)), None):
        raise ValueError(f"{odd['place']}: time: expected a number, as in the first row; got {shown(odd['time'])}")
    is_assumed = unit is None and units[0] == forms[form][0].unit
    return Trace([Row(**each) for each in cells], f"{form}, {_unit_text(units[0], is_assumed=is_assumed)}")


def _dated(cells: Sequence[dict[str, Any]]) -> Iterator[Row]:
    texts = [str(each["time"]).removesuffix(" UTC") for each in cells]
    order = dates.order_of(texts)
    for each, text in zip(cells, texts, strict=True):
        if not dates.is_date(text) or (time := dates.seconds_of(text, order)) is None:
            expected = "a date that can be read in one way, such as 2024-03-30T14:00:00Z"
            raise ValueError(f"{each['place']}: time: expected {expected}; got {shown(each['time'])}")
        yield Row(**{**each, "time": time})


# --- JSON -----------------------------------------------------------------------------------------------------


def _field(record: object, key: str, parse: Callable[[Any], Any], place: str) -> Any:
    if not isinstance(record, dict) or record.get(key) is None:
        expected = "SkyPilot's metadata.gap_seconds and data, or a list with node_id, event_time and event_type"
        raise ValueError(f"{place}: {key} is missing; expected {expected}")
    return _parsed(record[key], parse, f"{place}: {key}")


def _parsed(value: object, parse: Callable[[Any], Any], place: str) -> Any:
    try:
        return parse(value)
    except ValueError as error:
        raise ValueError(f"{place}: {error}") from None


def _seconds(value: object, unit: str) -> float:
    try:
        return TIME.parse(f"{value} {unit}")
    except ValueError:
        raise ValueError(f"expected a number of at least 0; got {shown(value)}") from None


def _ticks(document: Any, path: str) -> Trace:
    metadata, data = (_field(document, key, lambda value: value, path) for key in ("metadata", "data"))
    gap = _field(metadata, "gap_seconds", partial(_seconds, unit="s"), f"{path}: metadata")
    if not gap:
        raise ValueError(f"{path}: metadata: gap_seconds: expected more than 0; got 0")
    if not isinstance(data, list) or not 0 < len(data) <= MAX_ROWS:
        raise ValueError(f"{path}: data: expected a list of 1 to {MAX_ROWS} counts; got {shown(data)}")
    rows = [Row(path, i * gap, number=_parsed(each, _count, f"{path}: data.{i}")) for i, each in enumerate(data)]
    return Trace(rows, f"SkyPilot's counts, one every {gap:g} s", last_for=gap)


def _event_lines(text: str, path: str, unit: str | None) -> Trace:
    rows: list[Row] = []
    for number, line in enumerate(text.splitlines(), 1):
        rows += (
            _parsed(line, partial(_events_in, f"{path}:{number}", unit or "ms"), f"{path}:{number}")
            if line.strip()
            else ()
        )
    return Trace(rows, f"SpotServe's events, {_unit_text(unit or 'ms', is_assumed=unit is None)}")


def _events_in(place: str, unit: str, line: str) -> list[Row]:
    match json.loads(line):
        case [time, str(event), {"nodes": list(nodes)}]:
            return [Row(place, _seconds(time, unit), str(node), _add_or_remove(event)) for node in nodes]
    raise ValueError(f'expected an event such as [0, "add", {{"nodes": ["a"]}}]; got {shown(line)}')


def _fault_log(records: Sequence[object], path: str, unit: str | None) -> Trace:
    seconds = partial(_seconds, unit=unit or "d")
    fields: dict[str, Callable[[Any], Any]] = {"event_time": seconds, "node_id": str, "event_type": _event}
    places = [f"{path}: event {i + 1}" for i in range(len(records))]
    rows = [
        Row(place, *(_field(record, key, parse, place) for key, parse in fields.items()))
        for place, record in zip(places, records, strict=True)
    ]
    return Trace(rows, f"InfiniteHBD's faults, {_unit_text(unit or 'd', is_assumed=unit is None)}")
