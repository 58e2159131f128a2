"""Traces whose columns are found by their titles, among any others: outages, Sailor's counts, and the user's own."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any, Final, Literal, NamedTuple

from psgdsim.base.errors import shown
from psgdsim.base.tables.schema import Column
from psgdsim.scenario.disturbances.availability.records import Choice, Records, of_table, plain, some, words
from psgdsim.scenario.disturbances.availability.rows import (
    COUNT_COLUMN,
    TIME_COLUMN,
    UP_COLUMN,
    WORKER_COLUMN,
    Row,
    Trace,
    timed,
    unit_text,
)

Role = Literal["time", "count", "node", "state", "start", "end"]
"""The meaning of a column."""

_OUTAGES: Final[tuple[Role, ...]] = ("node", "start", "end")
_EVENTS: Final[tuple[Role, ...]] = ("time", "node", "state")
_COUNTS: Final[tuple[Role, ...]] = ("time", "count")
_FORMS: Final = (_OUTAGES, _EVENTS, _COUNTS)
_EXPECTED: Final = "node, start and end; time, node and state; or time and count"

_NO_END: Final = frozenset({"na", "n/a", "nan", "nat", "none", "null", "unknown"})
"""The end of an outage that is not over, as R, pandas, Slurm and databases write it."""


def _end(text: str) -> Any:
    return None if text.lower() in _NO_END else TIME_COLUMN.parse(text)


_COLUMNS: Final[Mapping[Role, Column]] = {
    "time": TIME_COLUMN,
    "count": replace(COUNT_COLUMN, others=(*COUNT_COLUMN.others, "gpus")),
    # LANL's `nodenum` begins at 0 or at 1, and its `nodenumz` always at 0.
    "node": replace(WORKER_COLUMN, name="nodenumz", others=("nodenum", "node id", "worker", *WORKER_COLUMN.others)),
    "state": UP_COLUMN,
    "start": replace(TIME_COLUMN, name="start", others=("start time", "begin", "from", "prob started")),
    "end": replace(
        TIME_COLUMN, name="end", parse=_end, others=("end time", "stop", "until", "to", "prob fixed"), default=None
    ),
}

_SAILOR_POOL: Final = re.compile(r"[a-z][\w-]*_[a-z]+-[a-z]+\d+-[a-z]", re.IGNORECASE)
"""Sailor's title for one type of GPU in one zone, such as `A100-40_us-central1-a`."""


class Selection(NamedTuple):
    """The keys `columns` and `where` of the fault, as pairs."""

    columns: tuple[tuple[Role, tuple[str, ...]], ...] = ()
    where: tuple[tuple[str, str], ...] = ()

    @classmethod
    def of(cls, columns: Mapping[Role, str | Sequence[str]], where: Mapping[str, str | int]) -> Selection:
        """Return the selection that a scenario asks for; raise `ValueError` if no format has such columns."""
        titles = {role: (given,) if isinstance(given, str) else tuple(given) for role, given in columns.items()}
        if not any(titles.keys() <= set(form) for form in _FORMS):
            raise ValueError(f"columns: expected some of {_EXPECTED}; got {', '.join(titles)}")
        for role, given in titles.items():
            if not given or (len(given) > 1 and role != "count"):
                raise ValueError(f"columns: {role}: expected one title; got {len(given)}")
        named = [words(title) for given in titles.values() for title in given]
        if twice := next((title for title in named if named.count(title) > 1), None):
            raise ValueError(f"columns: expected each title once; got {shown(twice)} twice")
        return cls(tuple(titles.items()), tuple((title, str(value)) for title, value in where.items()))

    def refuse(self, path: str, got: str) -> None:
        """Raise `ValueError` if anything is selected, because a file has no columns to choose from."""
        if self.columns or self.where:
            key = "columns" if self.columns else "where"
            raise ValueError(f"{path}: {key}: expected a table with a header, or a list of objects; got {got}")


def find_records(text: str, path: str, selection: Selection) -> Records | None:
    """Return the records in a table; None if it has neither outages nor Sailor's counts, and nothing is selected."""
    named = {words(title) for _, titles in selection.columns for title in titles}
    named |= {words(title) for title, _ in selection.where}

    def fit(titles: Sequence[str]) -> int:
        roles = {role for role, column in _COLUMNS.items() if _by_title(titles, column)}
        if named:  # with a misspelt title, the header is still needed for the message
            return 1 + len(roles) + 2 * len(named.intersection(map(words, titles)))
        has_gpus = "gpus" in map(words, titles) or bool(_pools(titles))
        return roles >= set(_OUTAGES) or ("time" in roles and has_gpus)

    return of_table(text, path, fit)


def read_records(records: Records, path: str, unit: str | None, selection: Selection) -> Trace:
    """Return the trace in `records`, with notes on the columns and rows that were used."""
    left_out = []
    if records.has_totals:
        records = records._replace(rows=records.rows[:-1])
        left_out.append("the row of totals is left out")
    try:
        chosen = _choose(records, dict(selection.columns))
        for title, value in selection.where:
            records = records.where(title, value)
        _refuse_several_systems(records)
    except ValueError as error:
        raise ValueError(f"{path}: {error}") from None
    times = [chosen[role][0] for role in ("time", "start", "end") if role in chosen]
    choices = [
        each._replace(column=replace(each.column, unit=unit or "s")) if each in times else each
        for own in chosen.values()
        for each in own
    ]
    units = " and ".join(dict.fromkeys(each.unit or unit or "s" for each in times))
    said = unit_text(units, is_assumed=unit is None and not all(each.unit for each in times))
    if "start" in chosen:
        trace = _outages(records, choices, said)
    elif "count" in chosen:
        trace = _counts(records, choices, said)
    else:
        trace = _events(records, choices, said)
    return trace._replace(notes=[_describe(records, chosen, selection), *left_out, *trace.notes])


# --- columns --------------------------------------------------------------------------------------------------


def _choose(records: Records, named: Mapping[Role, Sequence[str]]) -> dict[Role, list[Choice]]:
    """Return the columns of the first form that has all the `named` ones, and whose others have their usual titles."""
    given = {role: [_named(records, role, title) for title in titles] for role, titles in named.items()}
    taken = {each.position for own in given.values() for each in own}
    left = ["" if position in taken else title for position, title in enumerate(records.titles)]
    found = {role: _by_title(left, column) for role, column in _COLUMNS.items()}
    found["count"] = found["count"] or _pools(left)
    found |= given
    for form in _FORMS:
        if given.keys() <= set(form) and all(found[role] for role in form):
            return {role: found[role] for role in form}
    lacks = [[role for role in form if not found[role]] for form in _FORMS if given.keys() <= set(form)]
    fewest = min(lacks, key=len)
    missing = " and ".join(fewest) if given else "them"
    raise ValueError(f"expected the columns {_EXPECTED}; got {some(records.titles)}: name {missing} in `columns`")


def _by_title(titles: Sequence[str], column: Column) -> list[Choice]:
    """Return the column with the earliest of its usual names, if there is any."""
    for name in (column.name, *column.others):
        single = replace(column, name=name, others=())
        for position, title in enumerate(titles):
            if (unit := single.unit_in(title)) is not None:
                return [Choice(column, position, unit)]
    return []


def _pools(titles: Sequence[str]) -> list[Choice]:
    return [Choice(COUNT_COLUMN, position) for position, title in enumerate(titles) if _SAILOR_POOL.fullmatch(title)]


def _named(records: Records, role: Role, title: str) -> Choice:
    """Return a column that the user names; the last word of its title may be a unit."""
    column, position = _COLUMNS[role], records.position(title, f"columns: {role}")
    stem = replace(column, name=words(title).rpartition(" ")[0], others=())
    return Choice(column, position, stem.unit_in(records.titles[position]) or "")


def _is_of_lanl(records: Records) -> bool:
    return "prob started" in map(words, records.titles)


def _refuse_several_systems(records: Records) -> None:
    """Refuse LANL's file as a whole: each of its systems has a node 0."""
    if not _is_of_lanl(records) or "system" not in map(words, records.titles):
        return
    systems = list(filter(None, records.cells(records.position("System", "where"))))
    if len(set(map(plain, systems))) > 1:
        advice = f"choose one, as with where: {{System: {systems[0]}}}"
        raise ValueError(f"System: expected the nodes of one system; got {some(systems)}: {advice}")


def _describe(records: Records, chosen: Mapping[Role, Sequence[Choice]], selection: Selection) -> str:
    titles = {role: " + ".join(records.titles[each.position] for each in own) for role, own in chosen.items()}
    line = "columns: " + ", ".join(f"{role}: {title}" for role, title in titles.items())
    conditions = " and ".join(f"{title} is {value}" for title, value in selection.where)
    return f"{line}; rows where {conditions}: {len(records.rows)}" if conditions else line


# --- rows -----------------------------------------------------------------------------------------------------


def _events(records: Records, choices: Sequence[Choice], unit: str) -> Trace:
    cells = [
        {"place": place, "time": time, "machine": node, "event": event}
        for place, (time, node, event) in records.values(choices)
    ]
    return timed(cells, "a table of machines' events", unit)


def _counts(records: Records, choices: Sequence[Choice], unit: str) -> Trace:
    cells = [
        {"place": place, "time": time, "number": sum(counts)} for place, (time, *counts) in records.values(choices)
    ]
    titles = [records.titles[each.position] for each in choices[1:]]
    has_pools = bool(_pools(titles))
    if not has_pools and "gpus" not in map(words, titles):
        return timed(cells, "a table of counts", unit)
    start = "; the trace begins at its first row" if has_pools else ""
    notes = [f"each GPU counts as one machine{start}"]
    return timed(cells, "Sailor's counts of GPUs", unit)._replace(has_epoch=has_pools, notes=notes)


def _outages(records: Records, choices: Sequence[Choice], unit: str) -> Trace:
    found = list(records.values(choices))
    cells: list[dict[str, Any]] = []
    for place, (node, start, end) in found:
        edges = {"fault_start": start} if end is None else {"fault_start": start, "fault_end": end}
        cells += [{"place": place, "time": time, "machine": node, "event": event} for event, time in edges.items()]
    if _is_of_lanl(records):
        trace = timed(cells, "LANL's outages", unit, "month first")
    else:
        trace = timed(cells, "a table of outages", unit)
    _check_order(trace.rows, records, choices)
    num_open = sum(end is None for _, (*_, end) in found)
    notes = [f"outages without an end, which last for good: {num_open}"] if num_open else []
    return trace._replace(has_intervals=True, notes=notes)


def _check_order(rows: Sequence[Row], records: Records, choices: Sequence[Choice]) -> None:
    """Refuse an outage that ends before it starts."""
    starts = {row.place: row.time for row in rows if row.event == "fault_start"}
    place = next((row.place for row in rows if row.time < starts[row.place]), None)
    if place is not None:
        cells = next(row.cells for row in records.rows if records.place(row.line) == place)
        start, end = (cells[each.position] for each in choices[1:])
        title = records.titles[choices[2].position]
        raise ValueError(f"{place}: {title}: expected at least the start, {shown(start)}; got {shown(end)}")
