"""The formats of availability traces: counts, events or outages of machines, in a table or in JSON."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, Final

from psgdsim.base.errors import format_value
from psgdsim.base.io.files import read_text
from psgdsim.base.tables.schema import ColumnSpec, MissingHeaderError, parse_one_of
from psgdsim.base.units import TIME
from psgdsim.scenario.disturbances.availability import named_columns
from psgdsim.scenario.disturbances.availability.named_columns import TraceSelection
from psgdsim.scenario.disturbances.availability.records import json_records
from psgdsim.scenario.disturbances.availability.rows import (
    COUNT_COLUMN,
    TIME_COLUMN,
    UP_COLUMN,
    WORKER_COLUMN,
    AvailabilityRow,
    AvailabilityTrace,
    build_trace,
    parse_count,
    parse_event,
    require_counts,
    unit_text,
)
from psgdsim.scenario.disturbances.link_rows import MAX_NBYTES, MAX_ROWS

_JSON: Final = re.compile(r'\s*(\{\s*"|\[\s*[{\[])')
_JSON_EVENT: Final = re.compile(r"\s*\[\s*\d[^,\n]*,\s*\"")


def read_trace(path: str, unit: str | None, selection: TraceSelection) -> AvailabilityTrace:
    """Return the selected part of the trace in a file; `unit` overrides the format's default time unit.

    Raises:
        ValueError: the file cannot be read, or is not valid; the message begins with the path and the place.
    """
    text = read_text(path, MAX_NBYTES)
    if _JSON_EVENT.match(text):
        selection.require_empty(path, "SpotServe's events")
        return _read_spotserve(text, path, unit)
    if not (path.lower().endswith(".json") or _JSON.match(text)):
        return _read_table(text, path, unit, selection)
    try:
        document = json.loads(text)
    except json.JSONDecodeError as error:
        raise ValueError(f"{path}:{error.lineno}:{error.colno}: expected JSON: {error.msg}") from None
    except (ValueError, RecursionError):
        raise ValueError(f"{path}: expected a trace; the JSON is nested too deeply or has a huge number") from None
    if not isinstance(document, list):
        selection.require_empty(path, "SkyPilot's counts")
        return _read_skypilot(document, path)
    if selection.columns or not _is_fault_log(document):
        return named_columns.read_records(json_records(document, path), path, unit, selection)
    selection.require_empty(path, "InfiniteHBD's faults")
    return _read_fault_log(document, path, unit)


# --- tables ---------------------------------------------------------------------------------------------------


def _add_or_remove(text: str) -> str:
    if text.lower() not in ("add", "remove"):
        raise ValueError(f"expected add or remove; got {format_value(text)}")
    return text.lower()


_CHANGE: Final = ColumnSpec("event", _add_or_remove, has_numbers=False)
_BAMBOO: Final = "Bamboo's events"
_OTHER_HEADERS: Final = "; outages have 'node,start,end', and `columns` can name other titles"
_FIELDS: Final = {"worker": "machine", "up": "event", "count": "number"}
"""The fields of `AvailabilityRow` whose names differ from the column names."""


def _read_table(text: str, path: str, unit: str | None, selection: TraceSelection) -> AvailabilityTrace:
    """Read a table that has just the columns of one form, or else look for the columns by title."""
    problem = f"{path}:1: expected a header; got an empty table"
    if not (selection.columns or selection.where):
        try:
            return _read_plain_table(text, path, unit)
        except MissingHeaderError as error:
            problem = f"{error}{_OTHER_HEADERS}"
        except ValueError as error:
            problem = str(error)
    records = named_columns.find_records(text, path, selection)
    if records is None:
        raise ValueError(problem)
    return named_columns.read_records(records, path, unit, selection)


def _read_plain_table(text: str, path: str, unit: str | None) -> AvailabilityTrace:
    time = replace(TIME_COLUMN, unit=unit or "s")
    forms = {
        "a table of machines' events": (time, WORKER_COLUMN, UP_COLUMN),
        _BAMBOO: (replace(time, unit=unit or "ms"), _CHANGE, WORKER_COLUMN),
        "a table of counts": (time, COUNT_COLUMN),
    }
    form, units, parsed = parse_one_of(text, forms, MAX_ROWS, path)
    fields = [_FIELDS.get(column.name, column.name) for column in forms[form]]
    cells = [{"place": f"{path}:{line}", **dict(zip(fields, values, strict=True))} for line, values in parsed]
    if COUNT_COLUMN in forms[form]:
        require_counts(cells, path)
    is_assumed = unit is None and units[0] == forms[form][0].unit
    trace = build_trace(cells, form, unit_text(units[0], is_assumed=is_assumed))
    return trace._replace(is_recording=form == _BAMBOO)


# --- JSON -----------------------------------------------------------------------------------------------------


def _parse_field(record: object, key: str, parse: Callable[[Any], Any], place: str) -> Any:
    if not isinstance(record, dict) or record.get(key) is None:
        expected = "SkyPilot's metadata.gap_seconds and data, or a list with node_id, event_time and event_type"
        raise ValueError(f"{place}: {key} is missing; expected {expected}")
    return _parse_with_location(record[key], parse, f"{place}: {key}")


def _parse_with_location(value: object, parse: Callable[[Any], Any], place: str) -> Any:
    try:
        return parse(value)
    except ValueError as error:
        raise ValueError(f"{place}: {error}") from None


def _parse_seconds(value: object, unit: str) -> float:
    try:
        return TIME.parse(f"{value} {unit}")
    except ValueError:
        raise ValueError(f"expected a number of at least 0; got {format_value(value)}") from None


def _read_skypilot(document: Any, path: str) -> AvailabilityTrace:
    metadata, data = (_parse_field(document, key, lambda value: value, path) for key in ("metadata", "data"))
    gap = _parse_field(metadata, "gap_seconds", partial(_parse_seconds, unit="s"), f"{path}: metadata")
    if not gap:
        raise ValueError(f"{path}: metadata: gap_seconds: expected more than 0; got 0")
    if not isinstance(data, list) or not 0 < len(data) <= MAX_ROWS:
        raise ValueError(f"{path}: data: expected a list of 1 to {MAX_ROWS} counts; got {format_value(data)}")
    rows = [
        AvailabilityRow(path, i * gap, number=_parse_with_location(count, parse_count, f"{path}: data.{i}"))
        for i, count in enumerate(data)
    ]
    return AvailabilityTrace(rows, f"SkyPilot's counts, one every {gap:g} s", last_for=gap, is_recording=True)


def _read_spotserve(text: str, path: str, unit: str | None) -> AvailabilityTrace:
    rows: list[AvailabilityRow] = []
    for number, line in enumerate(text.splitlines(), 1):
        rows += (
            _parse_with_location(line, partial(_parse_event_line, f"{path}:{number}", unit or "ms"), f"{path}:{number}")
            if line.strip()
            else ()
        )
    form = f"SpotServe's events, {unit_text(unit or 'ms', is_assumed=unit is None)}"
    return AvailabilityTrace(rows, form, is_recording=True)


def _parse_event_line(place: str, unit: str, line: str) -> list[AvailabilityRow]:
    match json.loads(line):
        case [time, str(event), {"nodes": list(nodes)}]:
            return [
                AvailabilityRow(place, _parse_seconds(time, unit), str(node), _add_or_remove(event)) for node in nodes
            ]
    raise ValueError(f'expected an event such as [0, "add", {{"nodes": ["a"]}}]; got {format_value(line)}')


def _is_fault_log(entries: Sequence[object]) -> bool:
    return not entries or (
        isinstance(entries[0], dict) and not entries[0].keys().isdisjoint({"event_time", "event_type"})
    )


def _read_fault_log(entries: Sequence[object], path: str, unit: str | None) -> AvailabilityTrace:
    seconds = partial(_parse_seconds, unit=unit or "d")
    fields: dict[str, Callable[[Any], Any]] = {"event_time": seconds, "node_id": str, "event_type": parse_event}
    places = [f"{path}: event {i + 1}" for i in range(len(entries))]
    rows = [
        AvailabilityRow(place, *(_parse_field(record, key, parse, place) for key, parse in fields.items()))
        for place, record in zip(places, entries, strict=True)
    ]
    form = f"InfiniteHBD's faults, {unit_text(unit or 'd', is_assumed=unit is None)}"
    return AvailabilityTrace(rows, form, is_recording=True)
