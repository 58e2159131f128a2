"""Records with named columns, in a table or a JSON list: the choice of their columns and rows."""

from __future__ import annotations

import itertools
import re
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any, NamedTuple

from psgdsim.base.errors import nearest, shown
from psgdsim.base.tables import dialect
from psgdsim.base.tables.cells import TOTALS
from psgdsim.base.tables.schema import Column, Layout, parse_cells, split_lines
from psgdsim.scenario.disturbances.link_rows import MAX_ROWS


class Choice(NamedTuple):
    """A column of the records, and the unit that its title gives; empty if it gives none."""

    column: Column
    position: int
    unit: str = ""


class Records(NamedTuple):
    """The content of a file.

    Attributes:
        titles: the names of the columns.
        rows: the rows below the header.
        place: returns where a row is in the file, given its `line`.
        separator: between the cells of a table.
    """

    titles: Sequence[str]
    rows: Sequence[dialect.Row]
    place: Callable[[int], str]
    separator: str = ","

    @property
    def has_totals(self) -> bool:
        """Whether the last row, and no other, is a spreadsheet's row of totals."""
        return [i for i, cell in enumerate(self.cells(0), 1) if cell.lower() in TOTALS] == [len(self.rows)]

    def cells(self, position: int) -> list[str]:
        """Return the texts in one column."""
        return [row.cells[position] if position < len(row.cells) else "" for row in self.rows]

    def position(self, title: str, key: str) -> int:
        """Return the position of a column that the scenario's `key` names."""
        found = [i for i, each in enumerate(self.titles) if words(each) == words(title)]
        if len(found) > 1:
            raise ValueError(f"{key}: expected one column {shown(title)}; there are {len(found)}")
        if not found:
            raise ValueError(f"{key}: no column {shown(title)}; {nearest(title, [*filter(None, self.titles)])}")
        return found[0]

    def where(self, title: str, value: str) -> Records:
        """Return the records that have a value in a column."""
        cells = self.cells(self.position(title, "where"))
        rows = [row for row, cell in zip(self.rows, cells, strict=True) if plain(cell) == plain(value)]
        if not rows:
            has_zeros = value.isdigit() and any(cell.strip().lstrip("0") == value for cell in cells)
            advice = "; quote a number with leading zeros" if has_zeros else ""
            raise ValueError(f"where: {title}: expected one of {some(cells)}; got {shown(value)}{advice}")
        return self._replace(rows=rows)

    def values(self, choices: Sequence[Choice]) -> Iterator[tuple[str, tuple[Any, ...]]]:
        """Yield the place of each row, and its values in the chosen columns; errors name a column by its title."""
        columns = [replace(each.column, name=self.titles[each.position]) for each in choices]
        units = tuple(each.unit or each.column.unit for each in choices)
        layout = Layout(1, len(self.titles), tuple(each.position for each in choices), units)
        for line, values in parse_cells(self.rows, columns, layout, self.separator, self.place):
            yield self.place(line), values


def words(title: str) -> str:
    """Return a title without the differences in case and punctuation that `Column.unit_in` ignores."""
    return " ".join(re.split(r"[\s_()\[\]]+", title.lower())).strip()


def plain(cell: str) -> str:
    """Return a cell for comparison; pandas writes 20 as 20.0 in a column with gaps."""
    return re.sub(r"^(\d+)[.,]0+$", r"\1", cell.strip().lower())


def some(cells: Sequence[str]) -> str:
    """List the first different values of a column."""
    values = list(dict.fromkeys(cells))
    rest = f" and {len(values) - 5} more" if len(values) > 5 else ""
    return ", ".join(map(shown, values[:5])) + rest


def of_table(text: str, path: str, fit: Callable[[Sequence[str]], int]) -> Records | None:
    """Return the records below the first row whose titles `fit` best; None if no row has a score above 0."""

    def score(rows: list[dialect.Row]) -> tuple[int, int]:
        """Prefer the separator with which most rows are as wide as the header: a sentence may have the titles too."""
        widths = Counter(row.width for row in rows if row.width > 1)
        return max(((fit(row.cells), widths[row.width]) for row in rows), default=(0, 0))

    def top(rows: list[dialect.Row]) -> tuple[int, bool]:
        scores = [fit(row.cells) for row in rows]
        return (scores.index(max(scores)), True) if any(scores) else (0, False)

    lines = split_lines(text)
    try:
        found = dialect.detect(lines, dialect.Rules(lambda rows, _: score(rows), top, is_typed=True))
        if found.header is None:
            return None
        rows = dialect.split_rows(lines, found.separator, is_typed=True)
        below = list(itertools.islice(rows, found.start, found.start + MAX_ROWS + 1))
    except ValueError as error:
        raise ValueError(f"{path}:{error}") from None
    _check_length(below, path)
    untitled = [""] * (found.header.width - len(found.header.cells))
    return Records([*found.header.cells, *untitled], below, lambda line: f"{path}:{line}", found.separator)


def of_json(entries: Sequence[object], path: str) -> Records:
    """Return the records in a list of objects, or of pairs of a time and a count."""
    _check_length(entries, path)
    objects = [_as_object(entry, f"{path}: entry {number}") for number, entry in enumerate(entries, 1)]
    titles = list(dict.fromkeys(key for each in objects[: dialect.HEAD] for key in each))
    rows = [
        dialect.Row(number, ["" if each.get(title) is None else str(each[title]) for title in titles])
        for number, each in enumerate(objects, 1)
    ]
    return Records(titles, rows, lambda number: f"{path}: entry {number}")


def _as_object(entry: object, place: str) -> Mapping[str, object]:
    match entry:
        case dict():
            return entry
        case [time, count]:
            return {"time": time, "count": count}
    raise ValueError(f'{place}: expected an object such as {{"time": 0, "count": 4}}, or a pair; got {shown(entry)}')


def _check_length(rows: Sequence[object], path: str) -> None:
    if len(rows) > MAX_ROWS:
        raise ValueError(f"{path}: expected at most {MAX_ROWS} rows; there are more")
