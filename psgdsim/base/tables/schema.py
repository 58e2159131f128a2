"""Read tables as people save them: from spreadsheets, pandas, R, recorders, or typed by hand.

Commas, semicolons, tabs or bars between the cells; decimal points or commas; quotes, comments, empty rows and cells, a
title above; a header in any letter case, with columns in any order and a unit for all cells below, or none. Input that
can be read in two ways is an error, never a guess.
"""

from __future__ import annotations

import difflib
import itertools
import os
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from psgdsim.base.errors import format_value, name_hint
from psgdsim.base.io.files import read_text
from psgdsim.base.tables.cells import TOTAL_LABELS
from psgdsim.base.tables.dialect import DialectRules, TableDialect, TextRow, detect_dialect, split_rows
from psgdsim.base.tables.number_formats import detect_decimal_mark, normalize_number

_TYPO_SIMILARITY: Final = 0.8
"""The `difflib` similarity at which a column name counts as a misspelling of an expected name."""

_IGNORED_TITLES: Final = re.compile(
    r"|#|id|index|no\.?|name|label|description|(note|comment|remark)s?|unnamed: 0", re.IGNORECASE
)
"""Titles of columns that are for people only."""

_BITS_OR_BYTES: Final = re.compile(r"[kmgt]?i?b(/s)?", re.IGNORECASE)
"""Case-sensitive units."""

_REQUIRED: Final = object()


@dataclass(frozen=True)
class ColumnSpec:
    """One column that a table must or may have.

    Args:
        name: the column's title; without a header, columns come in the requested order.
        parse: returns the value in a cell, or raises `ValueError`.
        aliases: other accepted titles.
        has_numbers: whether the cells are numbers or quantities.
        unit: the unit of bare numbers, if the header names none either.
        default: the value where there is no such column or the cell is empty; such columns come last.
        is_number: in a column of numbers and texts, whether a cell is a number; texts are kept unchanged.
    """

    name: str
    parse: Callable[[str], Any]
    aliases: tuple[str, ...] = ()
    has_numbers: bool = True
    unit: str = ""
    default: Any = _REQUIRED
    is_number: Callable[[str], bool] = bool

    @property
    def is_required(self) -> bool:
        """Whether there is no default."""
        return self.default is _REQUIRED

    def unit_from_title(self, title: str) -> str | None:
        """Return the unit that a title gives, as `Latency (ms)` and `latency_ms` do; None for another column."""
        words = " ".join(re.split(r"[\s_()\[\]\uff08\uff09\uff3b\uff3d]+", title)).strip()  # or full-width brackets
        for name in (self.name, *self.aliases):
            if words.lower() == name:
                return self.unit
            if self.has_numbers and words.lower().startswith(f"{name} "):
                unit = words[len(name) + 1 :].removeprefix("in ")
                forms = [unit] if _BITS_OR_BYTES.fullmatch(unit) else [unit, unit.lower(), unit.capitalize()]
                if spelling := next(filter(self._is_unit, forms), None):
                    return spelling
        return None

    def _is_unit(self, unit: str) -> bool:
        try:
            self.parse(f"1 {unit}")
        except ValueError:
            return False
        return True


class ColumnPositions(NamedTuple):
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


ParsedRow = tuple[int, tuple[Any, ...]]
"""A row's line number, and the values in the requested column order."""


def read_table(
    path: str | os.PathLike[str], columns: Sequence[ColumnSpec], limit: int, max_rows: int
) -> Iterator[ParsedRow]:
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


def parse_table(text: str, columns: Sequence[ColumnSpec], max_rows: int, source: str) -> Iterator[ParsedRow]:
    """Yield the rows of a table in a text, as `read_table` does; `source` names the table in messages."""
    yield from parse_one_of(text, {"": columns}, max_rows, source)[2]


class MissingHeaderError(ValueError):
    """A table begins with neither the expected header nor a row of values."""


def parse_one_of(
    text: str, forms: Mapping[str, Sequence[ColumnSpec]], max_rows: int, source: str
) -> tuple[str, tuple[str, ...], Iterator[ParsedRow]]:
    """Read a table with one of several column sets: the first that matches the header, or else the best fit.

    Returns:
        The name of that set, the units of bare numbers in each column, and the rows, as from `parse_table`.
    """
    lines = split_lines(text)
    try:
        dialects = {name: _dialect_for_columns(lines, columns) for name, columns in forms.items()}
        name = max(forms, key=lambda name: _schema_score(dialects[name], forms[name]))
        dialect = _with_row_of_units(dialects[name], forms[name])
        layout = _locate_columns(dialect, forms[name])
    except ValueError as error:
        kind = MissingHeaderError if isinstance(error, MissingHeaderError) else ValueError
        raise kind(f"{source}:{error}") from None
    return name, layout.units, parse_rows(lines, dialect, forms[name], layout, max_rows, source)


def split_lines(text: str) -> list[str]:
    """Return the lines of a text, with every line ending converted to a line feed."""
    return [f"{line}\n" for line in text.replace("\r\n", "\n").replace("\r", "\n").split("\n")]


def parse_rows(
    lines: Iterable[str],
    dialect: TableDialect,
    columns: Sequence[ColumnSpec],
    layout: ColumnPositions,
    max_rows: int,
    source: str,
) -> Iterator[ParsedRow]:
    """Yield the values below a header; see `read_table` for limits and errors, and `ColumnPositions`."""
    rows = split_rows(lines, dialect.separator, is_typed=True)
    try:
        table = list(itertools.islice(rows, dialect.start, dialect.start + max_rows + 1))
    except ValueError as error:
        raise ValueError(f"{source}:{error}") from None
    if len(table) > max_rows:
        raise ValueError(f"{source}:{max(1, layout.line)}: expected at most {max_rows} rows; there are more")
    if table and _is_total(table[-1], columns, layout):
        del table[-1]
    yield from parse_cells(table, columns, layout, dialect.separator, lambda line: f"{source}:{line}")


def parse_cells(
    rows: Sequence[TextRow],
    columns: Sequence[ColumnSpec],
    layout: ColumnPositions,
    separator: str,
    location: Callable[[int], str],
) -> Iterator[ParsedRow]:
    """Yield the values in rows that are already split; an error message begins with `location(line)`."""
    line = max(1, layout.line)
    try:
        table = [_restore_literal_hash(row, columns, layout) if row.uncut else row for row in rows]
        mark = _decimal_mark(table, columns, layout, separator)
        for row in table:
            line = row.line
            yield line, tuple(_parse_row(row, columns, layout, mark))
    except ValueError as error:
        raise ValueError(f"{location(line)}: {error}") from None


# --- cells ----------------------------------------------------------------------------------------------------


def _dialect_for_columns(lines: Sequence[str], columns: Sequence[ColumnSpec]) -> TableDialect:
    return detect_dialect(
        lines,
        DialectRules(lambda rows, _: _separator_score(rows, columns), lambda rows: _find_header(rows, columns), True),
    )


def _schema_score(dialect: TableDialect, columns: Sequence[ColumnSpec]) -> tuple[bool, int, int]:
    """Score a table against columns: by a matching header, or else by rows of matching width and valid rows."""
    if dialect.header is not None:
        return True, 0, 0
    return (
        False,
        sum(len(row.cells) == len(columns) for row in dialect.head),
        _separator_score(dialect.head, columns)[1],
    )


def _separator_score(rows: Sequence[TextRow], columns: Sequence[ColumnSpec]) -> tuple[bool, int, int]:
    """Return how well rows fit the columns: a header, then how many rows are right."""
    num_required = sum(column.is_required for column in columns)
    full = [row.cells for row in rows if len(row.cells) >= num_required]
    readable = sum(all(map(_is_readable, cells, columns)) for cells in full)
    fitting = sum(len(cells) <= len(columns) for cells in full)
    return _find_header(rows, columns)[1], readable, fitting


def _is_readable(text: str, column: ColumnSpec) -> bool:
    """Whether a cell may hold a value of this column, with either decimal mark."""
    try:
        column.parse(normalize_number(text.replace(",", "."), column.unit, ".") if column.has_numbers else text)
    except ValueError:
        return False
    return True


def _is_data(row: TextRow, columns: Sequence[ColumnSpec]) -> bool:
    """Whether a row without a header above is data: at least one numeric cell, if there are any, is readable."""
    numbers = [(text, column) for text, column in zip(row.cells, columns, strict=False) if column.has_numbers]
    return not numbers or any(itertools.starmap(_is_readable, numbers))


def _is_total(row: TextRow, columns: Sequence[ColumnSpec], layout: ColumnPositions) -> bool:
    """Whether a row is a spreadsheet's row of totals, and not a full row about something called `sum`."""
    required = (index for column, index in zip(columns, layout.indices, strict=True) if column.is_required)
    return row.cells[0].lower() in TOTAL_LABELS and not all(_cell_text(row, index) for index in required)


def _restore_literal_hash(row: TextRow, columns: Sequence[ColumnSpec], layout: ColumnPositions) -> TextRow:
    """Return a row in which a `#` within a name is text, as in `run #1`: spreadsheets do not quote such names."""
    uncut = list(row.uncut)
    index = next(i for i, cell in enumerate(uncut) if cell != _cell_text(row, i))
    while len(uncut) > index + 1 and (match := re.search(r"(^|\s)#\s", uncut[-1])):  # a comment after the name
        uncut[-1:] = filter(None, [uncut[-1][: match.start()].strip()])
    column = next((column for column, i in zip(columns, layout.indices, strict=True) if i == index), None)
    before, is_last = _cell_text(row, index), len(uncut) == index + 1
    if len(uncut) > layout.width or (column and column.has_numbers and not before[:1].isalpha()):
        return row
    if re.match(r"\s*#(\s|$)", uncut[index][len(before) :]):
        is_text = not is_last and len(uncut) == layout.width and bool(layout.line)
    else:
        is_text = not is_last or column is None or _is_readable(uncut[index], column)
    return row._replace(cells=uncut) if is_text else row


# --- the header -----------------------------------------------------------------------------------------------


def _find_header(rows: Sequence[TextRow], columns: Sequence[ColumnSpec]) -> tuple[int, bool]:
    return next(((i, True) for i, row in enumerate(rows) if _is_header(row, columns)), (0, False))


def _with_row_of_units(dialect: TableDialect, columns: Sequence[ColumnSpec]) -> TableDialect:
    """Return the dialect in which a row of units below the header, if there is one, is part of the titles."""
    if dialect.header is None or dialect.start == len(dialect.head):
        return dialect
    row = dialect.head[dialect.start]
    units = [cell.strip("()[]") if cell != "-" else "" for cell in row.cells]
    if not any(units) or len(units) > len(dialect.header.cells):
        return dialect
    titles = []
    for title, unit in itertools.zip_longest(dialect.header.cells, units, fillvalue=""):
        spellings = (f"{title} ({unit})", title)  # the title may have the unit already
        fitting = (text for text in spellings for column in columns if _is_same_unit(column, text, unit))
        if (with_unit := next(fitting, None) if unit else title) is None:
            return dialect
        titles.append(with_unit)
    return dialect._replace(header=dialect.header._replace(cells=titles), start=dialect.start + 1)


def _is_same_unit(column: ColumnSpec, title: str, unit: str) -> bool:
    return (column.unit_from_title(title) or "").lower() == unit.lower()


def _locate_columns(dialect: TableDialect, columns: Sequence[ColumnSpec]) -> ColumnPositions:
    """Return the positions of the columns; a `ValueError` begins with the line."""
    if (header := dialect.header) is not None:
        try:
            return ColumnPositions(header.line, len(header.cells), *_match_titles(header.cells, columns))
        except ValueError as error:
            raise ValueError(f"{header.line}: {error}") from None
    if not dialect.head or not _is_data(dialect.head[0], columns):
        names = ",".join(column.name for column in columns if column.is_required)
        got = format_value(",".join(dialect.head[0].cells)) if dialect.head else "an empty table"
        raise MissingHeaderError(f"1: expected the header {names!r}; got {got}")
    return ColumnPositions(0, len(columns), tuple(range(len(columns))), tuple(column.unit for column in columns))


def _is_header(row: TextRow, columns: Sequence[ColumnSpec]) -> bool:
    return all(
        any(column.unit_from_title(title) is not None for title in row.cells)
        for column in columns
        if column.is_required
    )


def _match_titles(
    titles: Sequence[str], columns: Sequence[ColumnSpec]
) -> tuple[tuple[int | None, ...], tuple[str, ...]]:
    indices: list[int | None] = [None] * len(columns)
    units = [""] * len(columns)
    for position, title in enumerate(titles):
        unmatched = [i for i, index in enumerate(indices) if index is None]
        matched = next((i for i in unmatched if columns[i].unit_from_title(title) is not None), None)
        if matched is not None:
            indices[matched], units[matched] = position, columns[matched].unit_from_title(title) or ""
            continue
        names = [columns[i].name for i in unmatched]
        if not _IGNORED_TITLES.fullmatch(title) or difflib.get_close_matches(
            title.lower(), names, n=1, cutoff=_TYPO_SIMILARITY
        ):
            hint = name_hint(title.lower(), [column.name for column in columns])
            raise ValueError(
                f"unknown column {format_value(title)}; {hint}; each once, perhaps with a unit, and `note`"
            )
    return tuple(indices), tuple(units)


# --- values ---------------------------------------------------------------------------------------------------


def _parse_row(row: TextRow, columns: Sequence[ColumnSpec], layout: ColumnPositions, mark: str) -> Iterator[Any]:
    if len(row.cells) > layout.width:
        expected = "values as the header has" if layout.line else ",".join(column.name for column in columns)
        raise ValueError(f"expected at most {layout.width} {expected}; got {format_value(','.join(row.cells))}")
    for column, index, unit in zip(columns, layout.indices, layout.units, strict=True):
        text = _cell_text(row, index)
        if not text and not column.is_required:
            yield column.default
            continue
        try:
            if not text:
                raise ValueError(f"expected a value in every row; got {format_value(','.join(row.cells))}")
            yield column.parse(
                normalize_number(text, unit, mark) if column.has_numbers and column.is_number(text) else text
            )
        except ValueError as error:
            raise ValueError(f"{column.name}: {error}") from None


def _cell_text(row: TextRow, index: int | None) -> str:
    return "" if index is None or index >= len(row.cells) else row.cells[index]


def _decimal_mark(
    table: Sequence[TextRow], columns: Sequence[ColumnSpec], layout: ColumnPositions, separator: str
) -> str:
    pairs = [(index, column) for index, column in zip(layout.indices, columns, strict=True) if column.has_numbers]
    cells = ((_cell_text(row, index), column) for row in table for index, column in pairs)
    return detect_decimal_mark((text for text, column in cells if column.is_number(text)), separator)
