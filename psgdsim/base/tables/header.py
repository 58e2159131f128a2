"""Whether the first row of a table with unknown columns is a header."""

from __future__ import annotations

import collections
import itertools
import operator
from collections.abc import Iterable, Sequence
from typing import Final

from psgdsim.base.tables.cells import MISSING_NUMBER, is_number
from psgdsim.base.tables.dates import is_date
from psgdsim.base.tables.dialect import TextRow

_MIN_EVIDENCE: Final = 5
"""A pattern in this many cells or rows is no accident."""

_YEARS: Final = range(1900, 2100)


def find_first_row(head: list[TextRow], has_header: bool | None) -> tuple[int, bool]:  # noqa: FBT001
    """Return the index of the first row below any title, and `has_header`, which is guessed if None."""
    if not head:
        raise ValueError("1: expected a table; the file has no rows")
    width = usual_width(len(row.cells) for row in head)
    index = next(i for i, row in enumerate(head) if len(row.cells) >= width or sum(map(bool, row.cells)) > 1)
    if has_header is not False and _names_groups([row.cells for row in head[index:]]):
        index += 1
    if has_header is None:
        top, *rows = (row.cells for row in head[index:])
        has_header = _is_header(top, [row for row in rows if row != top])
    return index, has_header


def usual_width(widths: Iterable[int]) -> int:
    """Return the most common width of rows; of several the largest, for empty cells may end a row."""
    counts = collections.Counter(widths)
    return max(counts, key=lambda width: (counts[width], width), default=0)


def _names_groups(rows: list[list[str]]) -> bool:
    """Whether the first row has a name for several columns each, as merged cells do, and the second is the header."""
    if len(rows) < 3:
        return False
    top, titles, *below = rows
    spanned = [*itertools.dropwhile(operator.not_, top), *[""] * (len(titles) - len(top))]
    are_words = not any(title.lower() in MISSING_NUMBER or is_number(title) or is_date(title) for title in titles)
    columns = ([row[i] for row in below if i < len(row) and row[i]] for i in range(len(titles)))
    return "" in spanned and are_words and any(map(_are_values, columns))


def _are_values(cells: Sequence[str]) -> bool:
    return bool(cells) and all(is_number(cell) or is_date(cell) for cell in cells)


def _is_header(top: list[str], rows: list[list[str]]) -> bool:
    columns = [
        [row[i] for row in rows if i < len(row) and row[i].lower() not in MISSING_NUMBER] for i in range(len(top))
    ]
    named = [(title, below) for title, below in zip(top, columns, strict=True) if title.lower() not in MISSING_NUMBER]
    words = [(title, below) for title, below in named if not _is_value(title, below)]
    num_repeated = sum(title in below for title, below in words)
    if any(_are_values(below) for _, below in words):
        return True
    if len(words) == len(named):
        return 2 * num_repeated <= len(words)
    return _is_pandas_header(top, columns) or (
        not num_repeated and _is_numeric_header(top, rows, has_words=bool(words))
    )


def _is_value(cell: str, below: Sequence[str]) -> bool:
    return is_number(cell) or (is_date(cell) and any(map(is_date, below)))


def _is_pandas_header(top: list[str], columns: list[list[str]]) -> bool:
    """Whether a row is pandas' header for unnamed columns: 0, 1, 2, perhaps after the index."""
    titles = top[1:] if not top[0] else top
    if titles != [str(i) for i in range(len(titles))]:
        return False
    has_floats = any(len(below) >= _MIN_EVIDENCE and all("." in cell for cell in below) for below in columns)
    return len(top) > 2 or has_floats or (not top[0] and columns[0][:2] == ["0", "1"])


def _is_numeric_header(top: list[str], rows: list[list[str]], *, has_words: bool) -> bool:
    """Whether the numbers in a row are column names, such as years, wavelengths or pixel numbers."""
    indices = [i for i, cell in enumerate(top) if is_number(cell)]
    numbers = _parse_floats(top, indices)
    below = [_parse_floats(row, indices) for row in rows]
    if len(rows) < _MIN_EVIDENCE or not _is_rising(numbers):
        return False
    if all(number in _YEARS for number in numbers):
        return not any(number in _YEARS for row in below[:_MIN_EVIDENCE] for number in row)
    is_even = len({second - first for first, second in itertools.pairwise(numbers)}) == 1
    is_long = len(numbers) >= _MIN_EVIDENCE
    is_rare = (is_even and (is_long or (has_words and len(numbers) > 2))) or len(numbers) >= 2 * _MIN_EVIDENCE
    return is_rare and 2 * sum(map(_is_rising, below)) < len(below)


def _parse_floats(row: list[str], indices: Sequence[int]) -> list[float]:
    try:
        return [float(row[i].replace(",", ".")) for i in indices]
    except (ValueError, IndexError):
        return []


def _is_rising(numbers: Sequence[float]) -> bool:
    return len(numbers) > 1 and all(first < second for first, second in itertools.pairwise(numbers))
