"""Tables as CSV text, and back as columns."""

from __future__ import annotations

import csv
import io
import itertools
import math
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import msgspec

from psgdsim.base.io.atomic import write_atomically
from psgdsim.base.lazy import np

CHUNK_ROWS: Final = 512
"""Rows that are read or written at once."""

LARGE_NBYTES: Final = 2**20
"""Larger numeric tables are converted in pieces of this size; all cells as strings would fill the memory."""

_IN_JSON_NUMBERS: Final = b"0123456789.e+-,[]null"
"""The characters of nested lists of numbers and empty cells."""

_NUMBER: Final = r"[+-](?:(?:\d+\.?\d*|\.\d+)(?:[eE][+-]?\d+)?|inf)"
_FORMULA: Final = re.compile(rf"(?!{_NUMBER}\Z)'*[=+@\t\r-]")
"""Texts that a spreadsheet would evaluate as formulas, and texts that already look escaped."""

_FORMULA_IN_CSV: Final = re.compile(rf"[,\n](?!{_NUMBER}[,\n])\"?'*[=+@\t\r-]")
_QUOTED: Final = re.compile(r"'[^']*'")
"""A YAML-quoted text, which also occurs in files without escaping and is written and read unchanged."""


def read_table(path: Path, *, is_growing: bool = False) -> dict[str, np.ndarray]:
    """Read a CSV file with a header to columns.

    Args:
        path: the file.
        is_growing: whether the file may still be being written, so that an unterminated last line is ignored.

    Returns:
        name -> column: integers where all cells are, else floats with NaN for empty cells, else text.

    Raises:
        ValueError: the file is empty, or a row has more or fewer cells than the header.
    """
    if path.stat().st_size > LARGE_NBYTES and (table := _read_numeric_table(path, is_growing=is_growing)):
        return table
    with path.open(newline="", encoding="utf-8-sig") as file:
        table = read_lines(line for line in file if line.endswith("\n") or not is_growing)
    if not table:
        raise ValueError("expected a table with a header; the file is empty")
    return table


def _read_numeric_table(path: Path, *, is_growing: bool) -> dict[str, np.ndarray] | None:
    """Return the columns of a table that has only numbers and empty cells; None for any other file."""
    pieces = []
    with path.open(newline="", encoding="utf-8-sig") as file:
        header = file.readline()
        names = list(read_lines([header]))
        while lines := file.readlines(LARGE_NBYTES):
            is_cut = is_growing and not lines[-1].endswith("\n")
            if is_cut:
                del lines[-1]
            if lines:
                pieces.append(_parse_numeric_lines(header, lines))
            if is_cut or len(pieces[-1]) != len(names):
                break
    if not pieces or len(pieces[-1]) != len(names):
        return None
    return dict(zip(names, map(np.concatenate, zip(*pieces, strict=True)), strict=True))


def _parse_numeric_lines(header: str, lines: Sequence[str]) -> list[np.ndarray]:
    """Parse lines into columns, or `[]` unless all are numeric. A JSON parser is several times as fast."""
    width = header.count(",") + 1
    text = "".join(lines).removesuffix("\n").replace("\n", ",")
    if '"' in text or "null" in text or any(line.count(",") != width - 1 for line in lines):
        return []
    text = f",{text},".replace(",,", ",null,").replace(",,", ",null,")
    try:
        cells = msgspec.json.decode(f"[{text[1:-1]}]", type=list[int | float | None])
    except msgspec.MsgspecError:  # JSON has no NaN, for example
        columns = list(read_lines([header, *lines]).values())
    else:
        numbers = (np.array(cells[index::width]) for index in range(width))
        columns = [column.astype(float) if column.dtype == object else column for column in numbers]  # None to NaN
    return columns if all(column.dtype.kind in "if" for column in columns) else []


def read_lines(lines: Iterable[str]) -> dict[str, np.ndarray]:
    """Return the columns of a table, as `read_table` does; none if there is not even a header."""
    reader = csv.reader(lines)
    header = next(reader, [])
    columns: list[list[str]] = [[] for _ in header]
    # Millions of live row lists would keep the garbage collector busy; it does not track the cells.
    filled = filter(None, reader)  # an editor may add blank lines
    while rows := list(itertools.islice(filled, CHUNK_ROWS)):
        if widths := set(map(len, rows)) - {len(header)}:
            raise ValueError(f"expected {len(header)} cells in each row, as in the header; got {min(widths)}")
        for column, cells in zip(columns, zip(*rows, strict=True), strict=True):
            column.extend(cells)
    return {unescape_formula(name): _parse_column(column) for name, column in zip(header, columns, strict=True)}


def _parse_column(cells: Sequence[str]) -> np.ndarray:
    try:
        return np.asarray([int(cell) for cell in cells])
    except ValueError:
        pass
    try:
        return np.asarray([float(cell) if cell else math.nan for cell in cells])
    except ValueError:
        return np.asarray([unescape_formula(cell) for cell in cells])


def dicts_to_csv(columns: Sequence[str], rows: Sequence[dict[str, Any]]) -> str:
    """Return rows as CSV: the given columns first, then any others; missing cells are empty."""
    names = list(dict.fromkeys([*columns, *(name for row in rows for name in row)]))
    return rows_to_csv(names, ([row.get(name) for name in names] for row in rows))


def write_table(
    path: Path,
    columns: Sequence[str],
    rows: Iterable[dict[str, Any]],
    converters: Mapping[str, Callable[[Sequence[Any]], Sequence[Any]]] | None = None,
) -> None:
    """Write the given columns of rows as CSV, atomically and in chunks; missing cells are empty.

    `converters` has a function for some columns, which gets the cells of a chunk and returns those to write.
    """
    remaining = iter(rows)
    converting = [(converters or {}).get(name, list) for name in columns]

    def write(file: io.BufferedIOBase) -> None:
        file.write(rows_to_csv(columns, []).encode("utf-8"))
        while chunk := list(itertools.islice(remaining, CHUNK_ROWS)):
            cells = ([row.get(name) for row in chunk] for name in columns)
            file.write(_format_chunk([convert(column) for convert, column in zip(converting, cells, strict=True)]))

    write_atomically(path, write)


def _format_chunk(columns: Sequence[Sequence[Any]]) -> bytes:
    """Return the lines of some columns. A JSON encoder formats numbers ten times as fast as `repr`."""
    rows = list(zip(*columns, strict=True))
    with suppress(TypeError, OverflowError):  # a number of numpy, for example
        text = msgspec.json.encode(rows)
        has_only_numbers = not text.translate(None, _IN_JSON_NUMBERS) and text.count(b"[") == len(rows) + 1
        num_nulls = text.count(b"null")  # JSON also writes NaN and infinity so
        if has_only_numbers and (not num_nulls or num_nulls == sum(column.count(None) for column in columns)):
            return text[2:-2].replace(b"],[", b"\n").replace(b"null", b"") + b"\n"
    return rows_to_csv((), rows).partition("\n")[2].encode("utf-8")


def rows_to_csv(columns: Sequence[str], rows: Iterable[Sequence[Any]]) -> str:
    """Format rows as CSV. Each row has all columns in order; None becomes an empty cell.

    A text that a spreadsheet would take for a formula gets an apostrophe in front, which `read_table` removes.
    """
    table = [columns, *rows]
    text = _format_csv(table)
    if _FORMULA_IN_CSV.search(f"\n{text}"):  # one search is much faster than a look at each cell
        return _format_csv([_escape_formula(cell) if isinstance(cell, str) else cell for cell in row] for row in table)
    return text


def _format_csv(rows: Iterable[Iterable[Any]]) -> str:
    text = io.StringIO()
    csv.writer(text, lineterminator="\n").writerows(rows)
    return text.getvalue()


def _escape_formula(text: str) -> str:
    if not _FORMULA.match(text) or _QUOTED.fullmatch(text):
        return text
    return f"''{text}" if _QUOTED.fullmatch(f"'{text}") else f"'{text}"


def unescape_formula(cell: str) -> str:
    """Return the text that `rows_to_csv` was given for a cell.

    Example:
        >>> unescape_formula("'=1+1"), unescape_formula("'tis")
        ('=1+1', "'tis")
    """
    if not cell.startswith("'") or not _FORMULA.match(cell, 1) or _QUOTED.fullmatch(cell):
        return cell
    return cell[2:] if _QUOTED.fullmatch(cell, 1) else cell[1:]
