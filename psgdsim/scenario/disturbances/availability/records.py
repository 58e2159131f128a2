"""Records with named columns, in a table or a JSON list: the selection of columns and rows."""

from __future__ import annotations

import itertools
import re
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any, NamedTuple

from psgdsim.base.errors import format_value, name_hint
from psgdsim.base.tables import dialect
from psgdsim.base.tables.cells import TOTAL_LABELS
from psgdsim.base.tables.schema import ColumnPositions, ColumnSpec, parse_cells, split_lines
from psgdsim.scenario.disturbances.link_rows import MAX_ROWS


class ChosenColumn(NamedTuple):
    """A column of the records, with the unit from the title; empty if the title has no unit."""

    column: ColumnSpec
    position: int
    unit: str = ""


class TraceRecords(NamedTuple):
    """The content of a file.

    Attributes:
        titles: the names of the columns.
        rows: the rows below the header.
        place: returns the location in the file for a row's `line`.
        separator: between the cells of a table.
    """

    titles: Sequence[str]
    rows: Sequence[dialect.TextRow]
    place: Callable[[int], str]
    separator: str = ","

    @property
    def has_totals(self) -> bool:
        """Whether the last row, and no other, is a spreadsheet's row of totals."""
        return [i for i, cell in enumerate(self.cells(0), 1) if cell.lower() in TOTAL_LABELS] == [len(self.rows)]

    def cells(self, position: int) -> list[str]:
        """Return the texts in one column."""
        return [row.cells[position] if position < len(row.cells) else "" for row in self.rows]

    def position(self, title: str, key: str) -> int:
        """Return the position of a column that the scenario's `key` names."""
        positions = [i for i, other in enumerate(self.titles) if normalise_title(other) == normalise_title(title)]
        if len(positions) > 1:
            raise ValueError(f"{key}: expected one column {format_value(title)}; there are {len(positions)}")
        if not positions:
            raise ValueError(
                f"{key}: no column {format_value(title)}; {name_hint(title, [*filter(None, self.titles)])}"
            )
        return positions[0]

    def where(self, title: str, value: str) -> TraceRecords:
        """Return the records that have a value in a column."""
        cells = self.cells(self.position(title, "where"))
        rows = [
            row for row, cell in zip(self.rows, cells, strict=True) if normalise_cell(cell) == normalise_cell(value)
        ]
        if cells and not rows:
            has_zeros = value.isdigit() and any(cell.strip().lstrip("0") == value for cell in cells)
            advice = "; quote a number with leading zeros" if has_zeros else ""
            raise ValueError(
                f"where: {title}: expected one of {preview_values(cells)}; got {format_value(value)}{advice}"
            )
        return self._replace(rows=rows)

    def values(self, choices: Sequence[ChosenColumn]) -> Iterator[tuple[str, tuple[Any, ...]]]:
        """Yield each row's location and values in the chosen columns; errors name a column by title."""
        columns = [replace(choice.column, name=self.titles[choice.position]) for choice in choices]
        units = tuple(choice.unit or choice.column.unit for choice in choices)
        layout = ColumnPositions(1, len(self.titles), tuple(choice.position for choice in choices), units)
        for line, values in parse_cells(self.rows, columns, layout, self.separator, self.place):
            yield self.place(line), values


def normalise_title(title: str) -> str:
    """Return a title without the differences in case and punctuation that `ColumnSpec.unit_from_title` ignores."""
    return " ".join(re.split(r"[\s_()\[\]]+", title.lower())).strip()


def normalise_cell(cell: str) -> str:
    """Return a cell for comparison; pandas writes 20 as 20.0 in a column with gaps."""
    return re.sub(r"^(\d+)[.,]0+$", r"\1", cell.strip().lower())


def preview_values(cells: Sequence[str]) -> str:
    """List the first different values of a column."""
    values = list(dict.fromkeys(cells))
    rest = f" and {len(values) - 5} more" if len(values) > 5 else ""
    return ", ".join(map(format_value, values[:5])) + rest


def table_records(text: str, path: str, fit: Callable[[Sequence[str]], int]) -> TraceRecords | None:
    """Return the records below the first row whose titles `fit` best; None if no row has a score above 0."""

    def score(rows: list[dialect.TextRow]) -> tuple[int, int]:
        """Prefer the separator with which most rows are as wide as the header: a sentence may have the titles too."""
        widths = Counter(row.width for row in rows if row.width > 1)
        return max(((fit(row.cells), widths[row.width]) for row in rows), default=(0, 0))

    def top(rows: list[dialect.TextRow]) -> tuple[int, bool]:
        scores = [fit(row.cells) for row in rows]
        return (scores.index(max(scores)), True) if any(scores) else (0, False)

    lines = split_lines(text)
    try:
        detected = dialect.detect_dialect(lines, dialect.DialectRules(lambda rows, _: score(rows), top, is_typed=True))
        if detected.header is None:
            return None
        rows = dialect.split_rows(lines, detected.separator, is_typed=True)
        below = list(itertools.islice(rows, detected.start, detected.start + MAX_ROWS + 1))
    except ValueError as error:
        raise ValueError(f"{path}:{error}") from None
    _check_length(below, path)
    untitled = [""] * (detected.header.width - len(detected.header.cells))
    return TraceRecords([*detected.header.cells, *untitled], below, lambda line: f"{path}:{line}", detected.separator)


def json_records(entries: Sequence[object], path: str) -> TraceRecords:
    """Return the records in a list of objects, or of pairs of a time and a count."""
    _check_length(entries, path)
    objects = [_entry_as_mapping(entry, f"{path}: entry {number}") for number, entry in enumerate(entries, 1)]
    titles = list(dict.fromkeys(key for record in objects[: dialect.NUM_HEAD_ROWS] for key in record))
    rows = [
        dialect.TextRow(number, ["" if record.get(title) is None else str(record[title]) for title in titles])
        for number, record in enumerate(objects, 1)
    ]
    return TraceRecords(titles, rows, lambda number: f"{path}: entry {number}")


def _entry_as_mapping(entry: object, place: str) -> Mapping[str, object]:
    match entry:
        case dict():
            return entry
        case [time, count]:
            return {"time": time, "count": count}
    raise ValueError(
        f'{place}: expected an object such as {{"time": 0, "count": 4}}, or a pair; got {format_value(entry)}'
    )


def _check_length(rows: Sequence[object], path: str) -> None:
    if len(rows) > MAX_ROWS:
        raise ValueError(f"{path}: expected at most {MAX_ROWS} rows; there are more")
