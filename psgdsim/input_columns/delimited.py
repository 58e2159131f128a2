"""Tables with commas or other separators, as spreadsheets, pandas and R write them."""

from __future__ import annotations

import collections
import csv
import itertools
import re
import unicodedata
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Final

from psgdsim.errors import shown
from psgdsim.input_columns.cells import MISSING, Piece, Wanted, bare, is_number
from psgdsim.input_columns.lines import MAX_LINE, Lines, in_pieces
from psgdsim.input_tables import HEAD, SEPARATOR_LINE, SEPARATORS, Row
from psgdsim.table_numbers import decimal_mark

_NO_TEXT: Final = MISSING - {"none"}
"""Among words that is one of them, as in none, mild, severe."""

_TOTALS: Final = frozenset({"total", "total:", "grand total", "sum"})


def pieces(path: Path, is_wanted: Wanted) -> Iterator[Piece]:
    """Yield the rows of a file.

    The first row is a header if no cell in it is a number; otherwise, columns are called `1`, `2` and so on. Columns
    without a title are passed over, and so is a last row of totals.
    """
    csv.field_size_limit(max(csv.field_size_limit(), MAX_LINE))  # a cell may be a whole document
    try:
        lines = Lines(path)
        marked = SEPARATOR_LINE.fullmatch(next(iter(lines), "").removesuffix("\n"))
        separator = marked[1] if marked else max(SEPARATORS, key=lambda each: _fit(lines, each))
        head = list(itertools.islice(_rows(lines, separator), HEAD))
        titles, num_above = _header(head)
        if not marked and separator == ",":
            _check_commas(head)

        def body() -> Iterator[list[str]]:
            return _body(itertools.islice(_rows(lines, separator), num_above, None), len(titles))

        mark = decimal_mark(_with_marks(body(), [is_wanted(title) for title in titles]), separator)
        for rows in in_pieces((row, len(",".join(row))) for row in body()):
            columns = zip(titles, zip(*rows, strict=True), strict=True)
            yield Piece({title: column for title, column in columns if title}, mark, _NO_TEXT)
    except ValueError as error:
        raise ValueError(f"{path}:{error}") from None


def _header(head: list[Row]) -> tuple[list[str], int]:
    """Return the titles of all columns, and how many of the first rows are not data."""
    if not head:
        raise ValueError("1: expected a table; the file has no rows")
    width = _width(head)
    top, *rows = itertools.dropwhile(lambda row: len(row.cells) == 1 < width, head)  # a title above the table
    titles = top.cells
    is_of_pandas = titles == [str(i) for i in range(len(titles))] and len(titles) > 2  # columns without names
    if not is_of_pandas and any(map(is_number, titles)):
        titles, rows = [str(i + 1) for i in range(width)], [top, *rows]
    elif all(len(row.cells) == len(titles) + 1 for row in rows):  # R names rows, and gives that column no title
        titles = ["", *titles]
    if again := next((title for title, num in collections.Counter(titles).items() if title and num > 1), None):
        raise ValueError(f"{top.line}: expected a title of its own for each column; two are called {shown(again)}")
    if not rows:
        raise ValueError(f"{top.line}: expected rows below the header; there are none")
    return titles, len(head) - len(rows)


def _check_commas(head: list[Row]) -> None:
    """Raise `ValueError` if a title above two columns may as well be the header of one with decimal commas."""
    top, *rows = (",".join(row.cells) for row in head)
    if len(head[0].cells) == 1 < _width(head) and all(re.fullmatch(r"-?\d+(\.\d{3})*(,\d+)?", row) for row in rows):
        raise ValueError(
            f"{head[1].line}: expected rows that can be read in one way; got {shown(rows[0])} below {shown(top)}: "
            "begin the file with a line `sep=;` if that is one number, or `sep=,` if two"
        )


def _body(rows: Iterable[Row], width: int) -> Iterator[list[str]]:
    """Yield rows of so many cells, but not the last one if it alone is called a total."""
    num_totals, last = 0, None
    for line, cells in rows:
        if len(cells) > width:
            raise ValueError(f"{line}: expected {width} cells, as other rows have; got {len(cells)}")
        if last is not None:
            num_totals += last[0].lower() in _TOTALS
            yield last
        last = cells + [""] * (width - len(cells))
    if last is not None and (num_totals or last[0].lower() not in _TOTALS):
        yield last


def _with_marks(rows: Iterable[list[str]], are_wanted: Sequence[bool]) -> Iterator[str]:
    """Yield the numbers that have a point or a comma."""
    for row in rows:
        if "." in (text := "".join(row)) or "," in text:
            cells = itertools.compress(row, are_wanted)
            yield from (bare(cell) for cell in cells if ("." in cell or "," in cell) and is_number(cell))


def _rows(lines: Iterable[str], separator: str, *, is_trimmed: bool = True) -> Iterator[Row]:
    """Yield the rows that are not empty; only whole lines are comments, for data has cells such as `Flat #4`."""
    read: list[str] = []  # the lines of the row under way

    def without_comments() -> Iterator[str]:
        is_top = True
        for line in lines:
            is_top = is_top and ((line[0] == "#" and line[1:2] != separator) or bool(SEPARATOR_LINE.fullmatch(line)))
            is_comment = is_top or (not read and line.startswith(("# ", "```")))
            read.append(line)
            yield "\n" if is_comment else unicodedata.normalize("NFC", line)

    reader = csv.reader(without_comments(), delimiter=separator, skipinitialspace=True, strict=True)
    try:
        for raw in reader:
            read.clear()
            cells = list(map(str.strip, raw))
            while is_trimmed and cells and not cells[-1]:
                cells.pop()
            if any(cells):
                yield Row(reader.line_num, cells)
    except csv.Error as error:
        line = reader.line_num - len(read) + 1
        raise ValueError(f"{line}: {error}, in the row that begins with {shown(read[0].strip())}") from None


def _fit(lines: Lines, separator: str) -> tuple[float, int]:
    """Return how well a separator fits: the share of rows of the same width, then that width."""
    rows: list[Row] = []
    try:
        rows.extend(itertools.islice(_rows(lines, separator, is_trimmed=separator == " "), HEAD))
    except ValueError:
        return 0.0, _width(rows)
    width = _width(rows)
    return (sum(len(row.cells) == width for row in rows) / len(rows) if width > 1 else 0.0), width


def _width(rows: Sequence[Row]) -> int:
    """Return how many cells most rows have; of several such numbers the largest, for empty cells may end a row."""
    widths = collections.Counter(len(row.cells) for row in rows)
    return max(widths, key=lambda width: (widths[width], width), default=0)
