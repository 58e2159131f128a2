"""Read tables as people save them: from spreadsheets, pandas, R, recorders, or typed by hand.

Commas, semicolons, tabs or bars between the cells; decimal points or commas; quotes, comments, empty rows and cells, a
title above; a header in any letter case, with columns in any order and a unit for all cells below, or none. What can be
read in two ways is an error, never a guess.
"""

from __future__ import annotations

import difflib
import itertools
import os
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from psgdsim.base.errors import nearest, shown
from psgdsim.base.io.files import read_text
from psgdsim.base.tables.dialect import Dialect, Row, Rules, detect, split_rows
from psgdsim.base.tables.number_formats import decimal_mark, plain_number

_ALIKE: Final = 0.8
"""How similar a column's name must be to one of ours to be a misspelling of it, as `difflib` measures it."""

_NOTES: Final = re.compile(
    r"|#|id|index|no\.?|name|label|description|(note|comment|remark)s?|unnamed: 0", re.IGNORECASE
)
"""Titles of columns that are for people only."""

_BITS_OR_BYTES: Final = re.compile(r"[kmgt]?i?b(/s)?", re.IGNORECASE)
"""Units whose meaning depends on their letter case."""

_REQUIRED: Final = object()


@dataclass(frozen=True)
class Column:
    """One column that a table must or may have.

    Args:
        name: the column's title; without a header, columns come in the requested order.
        parse: returns the value in a cell, or raises `ValueError`.
        others: other accepted titles.
        has_numbers: whether its cells are numbers or quantities.
        unit: the unit of bare numbers, if the header names none either.
        default: the value where there is no such column or the cell is empty; such columns come last.
        is_number: in a column of numbers and texts, whether a cell is a number; texts are kept as they are.
    """

    name: str
    parse: Callable[[str], Any]
    others: tuple[str, ...] = ()
    has_numbers: bool = True
    unit: str = ""
    default: Any = _REQUIRED
    is_number: Callable[[str], bool] = bool

    @property
    def is_required(self) -> bool:
        """Whether there is no default."""
        return self.default is _REQUIRED

    def unit_in(self, title: str) -> str | None:
        """Return the unit that a title gives, as `Latency (ms)` and `latency_ms` do; None for another column."""
        words = " ".join(re.split(r"[\s_()\[\]]+", title)).strip()
        for name in (self.name, *self.others):
            if words.lower() == name:
                return self.unit
            if self.has_numbers and words.lower().startswith(f"{name} "):
                unit = words[len(name) + 1 :].removeprefix("in ")
                forms = [unit] if _BITS_OR_BYTES.fullmatch(unit) else [unit, unit.lower(), unit.capitalize()]
                if found := next(filter(self._is_unit, forms), None):
                    return found
        return None

    def _is_unit(self, unit: str) -> bool:
        try:
            self.parse(f"1 {unit}")
        except ValueError:
            return False
        return True


class Layout(NamedTuple):
    """The positions of the requested columns.

    Args:
        line: the header's line number; 0 if there is none.
        width: how many cells a row has at most.
        indices: the index of each column; None for a missing column.
        units: the unit of bare numbers in each column.
    """

    line: int
    width: int
    indices: tuple[int | None, ...]
    units: tuple[str, ...]


Values = tuple[int, tuple[Any, ...]]
"""The line of a row, and its values in the order in which their columns were asked for."""


def read_table(path: str | os.PathLike[str], columns: Sequence[Column], limit: int, max_rows: int) -> Iterator[Values]:
    """Yield the rows of a table.

    Args:
        path: the file.
        columns: the expected columns; any other column is an error, except for notes and row numbers.
        limit: how large the file may be [byte].
        max_rows: how many rows there may be.

    Raises:
        ValueError: the file cannot be read, or has a row that is not valid; the message begins with path and line.
    """
    yield from parse_table(read_text(path, limit), columns, max_rows, str(path))


def parse_table(text: str, columns: Sequence[Column], max_rows: int, source: str) -> Iterator[Values]:
    """Yield the rows of a table in a text, as `read_table` does; `source` names the table in messages."""
    yield from parse_one_of(text, {"": columns}, max_rows, source)[2]


def parse_one_of(
    text: str, forms: Mapping[str, Sequence[Column]], max_rows: int, source: str
) -> tuple[str, tuple[str, ...], Iterator[Values]]:
    """Read a table that has one of several sets of columns: the first whose header it has, or else the best fit.

    Returns:
        The name of that set, the units of bare numbers in its columns, and the rows, as from `parse_table`.
    """
    lines = split_lines(text)
    try:
        dialects = {name: _dialect(lines, columns) for name, columns in forms.items()}
        name = max(forms, key=lambda name: _likeness(dialects[name], forms[name]))
        layout = _layout(dialects[name], forms[name])
    except ValueError as error:
        raise ValueError(f"{source}:{error}") from None
    return name, layout.units, parse_rows(lines, dialects[name], forms[name], layout, max_rows, source)


def split_lines(text: str) -> list[str]:
    """Return the lines of a text, however they end, each with a line feed."""
    return [f"{line}\n" for line in text.replace("\r\n", "\n").replace("\r", "\n").split("\n")]


def parse_rows(
    lines: Iterable[str], dialect: Dialect, columns: Sequence[Column], layout: Layout, max_rows: int, source: str
) -> Iterator[Values]:
    """Yield the values below a header; see `read_table` for limits and errors, and `Layout`."""
    rows = split_rows(lines, dialect.separator, is_typed=True)
    try:
        table = list(itertools.islice(rows, dialect.start, dialect.start + max_rows + 1))
    except ValueError as error:
        raise ValueError(f"{source}:{error}") from None
    if len(table) > max_rows:
        raise ValueError(f"{source}:{max(1, layout.line)}: expected at most {max_rows} rows; there are more")
    yield from parse_cells(table, columns, layout, dialect.separator, lambda line: f"{source}:{line}")


def parse_cells(
    rows: Sequence[Row], columns: Sequence[Column], layout: Layout, separator: str, place: Callable[[int], str]
) -> Iterator[Values]:
    """Yield the values in rows that are already split; an error begins with the `place` of its line."""
    line = max(1, layout.line)
    try:
        table = [_with_text_hash(row, columns, layout) if row.uncut else row for row in rows]
        mark = _decimal_mark(table, columns, layout, separator)
        for row in table:
            line = row.line
            yield line, tuple(_values(row, columns, layout, mark))
    except ValueError as error:
        raise ValueError(f"{place(line)}: {error}") from None


# --- cells ----------------------------------------------------------------------------------------------------


def _dialect(lines: Sequence[str], columns: Sequence[Column]) -> Dialect:
    return detect(lines, Rules(lambda rows, _: _fit(rows, columns), lambda rows: _top(rows, columns), True))


def _likeness(dialect: Dialect, columns: Sequence[Column]) -> tuple[bool, int, int]:
    """Score a table against columns: whether it has their header, or else rows of their width, and valid rows."""
    if dialect.header is not None:
        return True, 0, 0
    return False, sum(len(row.cells) == len(columns) for row in dialect.head), _fit(dialect.head, columns)[1]


def _fit(rows: Sequence[Row], columns: Sequence[Column]) -> tuple[bool, int, int]:
    """Return how well rows fit the columns: a header, then how many rows are right."""
    num_required = sum(column.is_required for column in columns)
    full = [row.cells for row in rows if len(row.cells) >= num_required]
    readable = sum(all(map(_is_readable, cells, columns)) for cells in full)
    fitting = sum(len(cells) <= len(columns) for cells in full)
    return _top(rows, columns)[1], readable, fitting


def _is_readable(text: str, column: Column) -> bool:
    """Whether a cell may hold a value of this column, with either decimal mark."""
    try:
        column.parse(plain_number(text.replace(",", "."), column.unit, ".") if column.has_numbers else text)
    except ValueError:
        return False
    return True


def _is_data(row: Row, columns: Sequence[Column]) -> bool:
    """Whether a row without a header above has values: some number that can be read, if it has any."""
    numbers = [(text, column) for text, column in zip(row.cells, columns, strict=False) if column.has_numbers]
    return not numbers or any(itertools.starmap(_is_readable, numbers))


def _with_text_hash(row: Row, columns: Sequence[Column], layout: Layout) -> Row:
    """Return a row in which `#` is text if it is part of a name, as in `run #1`: spreadsheets do not quote that."""
    uncut = list(row.uncut)
    place = next(i for i, cell in enumerate(uncut) if cell != _cell(row, i))
    while len(uncut) > place + 1 and (found := re.search(r"(^|\s)#\s", uncut[-1])):  # a comment after the name
        uncut[-1:] = filter(None, [uncut[-1][: found.start()].strip()])
    column = next((column for column, i in zip(columns, layout.indices, strict=True) if i == place), None)
    before, is_last = _cell(row, place), len(uncut) == place + 1
    if len(uncut) > layout.width or (column and column.has_numbers and not before[:1].isalpha()):
        return row
    if re.match(r"\s*#(\s|$)", uncut[place][len(before) :]):
        is_text = not is_last and len(uncut) == layout.width and bool(layout.line)
    else:
        is_text = not is_last or column is None or _is_readable(uncut[place], column)
    return row._replace(cells=uncut) if is_text else row


# --- the header -----------------------------------------------------------------------------------------------


def _top(rows: Sequence[Row], columns: Sequence[Column]) -> tuple[int, bool]:
    return next(((i, True) for i, row in enumerate(rows) if _is_header(row, columns)), (0, False))


def _layout(dialect: Dialect, columns: Sequence[Column]) -> Layout:
    """Return the positions of the columns; a `ValueError` begins with the line."""
    if (header := dialect.header) is not None:
        try:
            return Layout(header.line, len(header.cells), *_places(header.cells, columns))
        except ValueError as error:
            raise ValueError(f"{header.line}: {error}") from None
    if not dialect.head or not _is_data(dialect.head[0], columns):
        names = ",".join(column.name for column in columns if column.is_required)
        got = shown(",".join(dialect.head[0].cells)) if dialect.head else "an empty table"
        raise ValueError(f"1: expected the header {names!r}; got {got}")
    return Layout(0, len(columns), tuple(range(len(columns))), tuple(column.unit for column in columns))


def _is_header(row: Row, columns: Sequence[Column]) -> bool:
    return all(
        any(column.unit_in(title) is not None for title in row.cells) for column in columns if column.is_required
    )


def _places(titles: Sequence[str], columns: Sequence[Column]) -> tuple[tuple[int | None, ...], tuple[str, ...]]:
    indices: list[int | None] = [None] * len(columns)
    units = [""] * len(columns)
    for place, title in enumerate(titles):
        left = [i for i, index in enumerate(indices) if index is None]
        found = next((i for i in left if columns[i].unit_in(title) is not None), None)
        if found is not None:
            indices[found], units[found] = place, columns[found].unit_in(title) or ""
            continue
        names = [columns[i].name for i in left]
        if not _NOTES.fullmatch(title) or difflib.get_close_matches(title.lower(), names, n=1, cutoff=_ALIKE):
            hint = nearest(title.lower(), [column.name for column in columns])
            raise ValueError(f"unknown column {shown(title)}; {hint}; each once, perhaps with a unit, and `note`")
    return tuple(indices), tuple(units)


# --- values ---------------------------------------------------------------------------------------------------


def _values(row: Row, columns: Sequence[Column], layout: Layout, mark: str) -> Iterator[Any]:
    if len(row.cells) > layout.width:
        expected = "values as the header has" if layout.line else ",".join(column.name for column in columns)
        raise ValueError(f"expected at most {layout.width} {expected}; got {shown(','.join(row.cells))}")
    for column, index, unit in zip(columns, layout.indices, layout.units, strict=True):
        text = _cell(row, index)
        if not text and not column.is_required:
            yield column.default
            continue
        try:
            if not text:
                raise ValueError(f"expected a value in every row; got {shown(','.join(row.cells))}")
            yield column.parse(
                plain_number(text, unit, mark) if column.has_numbers and column.is_number(text) else text
            )
        except ValueError as error:
            raise ValueError(f"{column.name}: {error}") from None


def _cell(row: Row, index: int | None) -> str:
    return "" if index is None or index >= len(row.cells) else row.cells[index]


def _decimal_mark(table: Sequence[Row], columns: Sequence[Column], layout: Layout, separator: str) -> str:
    pairs = [(index, column) for index, column in zip(layout.indices, columns, strict=True) if column.has_numbers]
    cells = ((_cell(row, index), column) for row in table for index, column in pairs)
    return decimal_mark((text for text, column in cells if column.is_number(text)), separator)
