"""Traces whose columns are found by title among any others: outages, Sailor's counts, and custom formats."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any, Final, Literal, NamedTuple

from psgdsim.base.errors import format_value
from psgdsim.base.tables.schema import ColumnSpec
from psgdsim.scenario.disturbances.availability.records import (
    ChosenColumn,
    TraceRecords,
    normalise_cell,
    normalise_title,
    preview_values,
    table_records,
)
from psgdsim.scenario.disturbances.availability.rows import (
    COUNT_COLUMN,
    TIME_COLUMN,
    UP_COLUMN,
    WORKER_COLUMN,
    AvailabilityRow,
    AvailabilityTrace,
    build_trace,
    require_counts,
    unit_text,
)

ColumnRole = Literal["time", "count", "node", "state", "start", "end"]
"""The meaning of a column."""

_OUTAGES: Final[tuple[ColumnRole, ...]] = ("node", "start", "end")
_EVENTS: Final[tuple[ColumnRole, ...]] = ("time", "node", "state")
_COUNTS: Final[tuple[ColumnRole, ...]] = ("time", "count")
_FORMS: Final = (_OUTAGES, _EVENTS, _COUNTS)
_EXPECTED: Final = "node, start and end; time, node and state; or time and count"

_NO_END: Final = frozenset({"na", "n/a", "nan", "nat", "none", "null", "unknown"})
"""The end of an outage that is not over, as written by R, pandas, Slurm and databases."""


def _parse_end(text: str) -> Any:
    return None if text.lower() in _NO_END else TIME_COLUMN.parse(text)


_COLUMNS: Final[Mapping[ColumnRole, ColumnSpec]] = {
    "time": TIME_COLUMN,
    "count": replace(COUNT_COLUMN, aliases=(*COUNT_COLUMN.aliases, "gpus")),
    # LANL's `nodenum` begins at 0 or at 1, and its `nodenumz` always at 0.
    "node": replace(WORKER_COLUMN, name="nodenumz", aliases=("nodenum", "node id", "worker", *WORKER_COLUMN.aliases)),
    "state": UP_COLUMN,
    "start": replace(TIME_COLUMN, name="start", aliases=("start time", "begin", "from", "prob started")),
    "end": replace(
        TIME_COLUMN,
        name="end",
        parse=_parse_end,
        aliases=("end time", "stop", "until", "to", "prob fixed"),
        default=None,
    ),
}

_SAILOR_POOL: Final = re.compile(r"[a-z][\w-]*_[a-z]+-[a-z]+\d+-[a-z]", re.IGNORECASE)
"""Sailor's title for one type of GPU in one zone, such as `A100-40_us-central1-a`."""


class TraceSelection(NamedTuple):
    """The keys `columns` and `where` of the fault, as pairs."""

    columns: tuple[tuple[ColumnRole, tuple[str, ...]], ...] = ()
    where: tuple[tuple[str, str], ...] = ()

    @classmethod
    def from_settings(
        cls, columns: Mapping[ColumnRole, str | Sequence[str]], where: Mapping[str, str | int]
    ) -> TraceSelection:
        """Return the selection that a scenario asks for; raise `ValueError` if no format has such columns."""
        titles = {role: (names,) if isinstance(names, str) else tuple(names) for role, names in columns.items()}
        if not any(titles.keys() <= set(form) for form in _FORMS):
            raise ValueError(f"columns: expected some of {_EXPECTED}; got {', '.join(titles)}")
        for role, names in titles.items():
            if not names or (len(names) > 1 and role != "count"):
                raise ValueError(f"columns: {role}: expected one title; got {len(names)}")
        named = [normalise_title(title) for names in titles.values() for title in names]
        if twice := next((title for title in named if named.count(title) > 1), None):
            raise ValueError(f"columns: expected each title once; got {format_value(twice)} twice")
        return cls(tuple(titles.items()), tuple((title, str(value)) for title, value in where.items()))

    def require_empty(self, path: str, got: str) -> None:
        """Raise `ValueError` if anything is selected, because a file has no columns to choose from."""
        if self.columns or self.where:
            key = "columns" if self.columns else "where"
            raise ValueError(f"{path}: {key}: expected a table with a header, or a list of objects; got {got}")


def find_records(text: str, path: str, selection: TraceSelection) -> TraceRecords | None:
    """Return a table's records; None if there are neither outages nor Sailor's counts, and nothing is selected."""
    named = {normalise_title(title) for _, titles in selection.columns for title in titles}
    named |= {normalise_title(title) for title, _ in selection.where}

    def fit(titles: Sequence[str]) -> int:
        roles = {role for role, column in _COLUMNS.items() if _find_by_title(titles, column)}
        if named:  # with a misspelt title, the header is still needed for the message
            return 1 + len(roles) + 2 * len(named.intersection(map(normalise_title, titles)))
        has_gpus = "gpus" in map(normalise_title, titles) or bool(_sailor_pool_columns(titles))
        return roles >= set(_OUTAGES) or ("time" in roles and has_gpus)

    return table_records(text, path, fit)


def read_records(records: TraceRecords, path: str, unit: str | None, selection: TraceSelection) -> AvailabilityTrace:
    """Return the trace in `records`, with notes on the columns and rows that were used."""
    left_out = []
    if records.has_totals:
        records = records._replace(rows=records.rows[:-1])
        left_out.append("the row of totals is left out")
    try:
        chosen = _choose_columns(records, dict(selection.columns))
        for title, value in selection.where:
            records = records.where(title, value)
        _refuse_several_systems(records)
    except ValueError as error:
        raise ValueError(f"{path}: {error}") from None
    times = [chosen[role][0] for role in ("time", "start", "end") if role in chosen]
    choices = [
        choice._replace(column=replace(choice.column, unit=unit or "s")) if choice in times else choice
        for group in chosen.values()
        for choice in group
    ]
    units = " and ".join(dict.fromkeys(choice.unit or unit or "s" for choice in times))
    unit_note = unit_text(units, is_assumed=unit is None and not all(choice.unit for choice in times))
    if "start" in chosen:
        trace = _read_outages(records, choices, unit_note)
    elif "count" in chosen:
        require_counts(records.rows, path)
        trace = _read_counts(records, choices, unit_note)
    else:
        trace = _read_events(records, choices, unit_note)
    return trace._replace(notes=[_describe_selection(records, chosen, selection), *left_out, *trace.notes])


# --- columns --------------------------------------------------------------------------------------------------


def _choose_columns(
    records: TraceRecords, named: Mapping[ColumnRole, Sequence[str]]
) -> dict[ColumnRole, list[ChosenColumn]]:
    """Return the columns of the first form that has all `named` columns, with usual titles for the rest."""
    explicit = {role: [_find_named_column(records, role, title) for title in titles] for role, titles in named.items()}
    taken = {choice.position for group in explicit.values() for choice in group}
    left = ["" if position in taken else title for position, title in enumerate(records.titles)]
    by_role = {role: _find_by_title(left, column) for role, column in _COLUMNS.items()}
    by_role["count"] = by_role["count"] or _sailor_pool_columns(left)
    by_role |= explicit
    for form in _FORMS:
        if explicit.keys() <= set(form) and all(by_role[role] for role in form):
            return {role: by_role[role] for role in form}
    lacks = [[role for role in form if not by_role[role]] for form in _FORMS if explicit.keys() <= set(form)]
    fewest = min(lacks, key=len)
    missing = " and ".join(fewest) if explicit else "them"
    raise ValueError(
        f"expected the columns {_EXPECTED}; got {preview_values(records.titles)}: name {missing} in `columns`"
    )


def _find_by_title(titles: Sequence[str], column: ColumnSpec) -> list[ChosenColumn]:
    """Return the column whose title comes earliest among the usual names of `column`, if any."""
    for name in (column.name, *column.aliases):
        single = replace(column, name=name, aliases=())
        for position, title in enumerate(titles):
            if (unit := single.unit_from_title(title)) is not None:
                return [ChosenColumn(column, position, unit)]
    return []


def _sailor_pool_columns(titles: Sequence[str]) -> list[ChosenColumn]:
    return [
        ChosenColumn(COUNT_COLUMN, position) for position, title in enumerate(titles) if _SAILOR_POOL.fullmatch(title)
    ]


def _find_named_column(records: TraceRecords, role: ColumnRole, title: str) -> ChosenColumn:
    """Return a column that the user names; the last word of the title may be a unit."""
    column, position = _COLUMNS[role], records.position(title, f"columns: {role}")
    stem = replace(column, name=normalise_title(title).rpartition(" ")[0], aliases=())
    return ChosenColumn(column, position, stem.unit_from_title(records.titles[position]) or "")


def _is_lanl_trace(records: TraceRecords) -> bool:
    return "prob started" in map(normalise_title, records.titles)


def _refuse_several_systems(records: TraceRecords) -> None:
    """Refuse LANL's file as a whole: each system has a node 0."""
    if not _is_lanl_trace(records) or "system" not in map(normalise_title, records.titles):
        return
    systems = list(filter(None, records.cells(records.position("System", "where"))))
    if len(set(map(normalise_cell, systems))) > 1:
        advice = f"choose one, as with where: {{System: {systems[0]}}}"
        raise ValueError(f"System: expected the nodes of one system; got {preview_values(systems)}: {advice}")


def _describe_selection(
    records: TraceRecords, chosen: Mapping[ColumnRole, Sequence[ChosenColumn]], selection: TraceSelection
) -> str:
    titles = {role: " + ".join(records.titles[choice.position] for choice in group) for role, group in chosen.items()}
    line = "columns: " + ", ".join(f"{role}: {title}" for role, title in titles.items())
    conditions = " and ".join(f"{title} is {value}" for title, value in selection.where)
    return f"{line}; rows where {conditions}: {len(records.rows)}" if conditions else line


# --- rows -----------------------------------------------------------------------------------------------------


def _read_events(records: TraceRecords, choices: Sequence[ChosenColumn], unit: str) -> AvailabilityTrace:
    cells = [
        {"place": place, "time": time, "machine": node, "event": event}
        for place, (time, node, event) in records.values(choices)
    ]
    return build_trace(cells, "a table of machines' events", unit)


def _read_counts(records: TraceRecords, choices: Sequence[ChosenColumn], unit: str) -> AvailabilityTrace:
    cells = [
        {"place": place, "time": time, "number": sum(counts)} for place, (time, *counts) in records.values(choices)
    ]
    titles = [records.titles[choice.position] for choice in choices[1:]]
    has_pools = bool(_sailor_pool_columns(titles))
    if not has_pools and "gpus" not in map(normalise_title, titles):
        return build_trace(cells, "a table of counts", unit)
    start = "; the trace begins at its first row" if has_pools else ""
    notes = [f"each GPU counts as one machine{start}"]
    trace = build_trace(cells, "Sailor's counts of GPUs", unit)
    return trace._replace(has_epoch=has_pools, notes=notes, is_recording=True)


def _read_outages(records: TraceRecords, choices: Sequence[ChosenColumn], unit: str) -> AvailabilityTrace:
    parsed = list(records.values(choices))
    cells: list[dict[str, Any]] = []
    for place, (node, start, end) in parsed:
        edges = {"fault_start": start} if end is None else {"fault_start": start, "fault_end": end}
        cells += [{"place": place, "time": time, "machine": node, "event": event} for event, time in edges.items()]
    if _is_lanl_trace(records):
        trace = build_trace(cells, "LANL's outages", unit, "month first")._replace(is_recording=True)
    else:
        trace = build_trace(cells, "a table of outages", unit)
    _check_order(trace.rows, records, choices)
    num_open = sum(end is None for _, (*_, end) in parsed)
    notes = [f"outages without an end, which last for good: {num_open}"] if num_open else []
    return trace._replace(has_intervals=True, notes=notes)


def _check_order(rows: Sequence[AvailabilityRow], records: TraceRecords, choices: Sequence[ChosenColumn]) -> None:
    """Refuse an outage that ends before it starts."""
    starts = {row.place: row.time for row in rows if row.event == "fault_start"}
    place = next((row.place for row in rows if row.time < starts[row.place]), None)
    if place is not None:
        cells = next(row.cells for row in records.rows if records.place(row.line) == place)
        start, end = (cells[choice.position] for choice in choices[1:])
        title = records.titles[choices[2].position]
        raise ValueError(
            f"{place}: {title}: expected at least the start, {format_value(start)}; got {format_value(end)}"
        )
