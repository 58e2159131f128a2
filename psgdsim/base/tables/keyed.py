"""Read tables whose header defines the columns, in all the forms that `schema` reads."""

from __future__ import annotations

import os
import re
from collections.abc import Collection, Iterator, Sequence
from typing import Final

from psgdsim.base import units
from psgdsim.base.errors import PsgdsimError, format_value, name_hint
from psgdsim.base.io.files import read_text
from psgdsim.base.tables.dialect import DialectRules, TextRow, detect_dialect
from psgdsim.base.tables.schema import ColumnPositions, ColumnSpec, parse_rows, split_lines

NAME_COLUMN: Final = "name"
"""The column of keyed tables that holds text, even where a cell looks like a number."""

_QUANTITY: Final = re.compile(
    r"[+-]?(\d{1,3}([.,' ]\d{3})+|\d*)([.,]\d+|[.,](?!\w))?(?<=[\d.,])([eE][+-]?\d+)? ?(?P<unit>\D*)"
)
_DIMENSIONS: Final = (units.TIME, units.BANDWIDTH, units.SIZE, units.FLOP_RATE, units.THROUGHPUT)

KeyedRow = tuple[int, dict[str, str]]
"""A row's line number, and the non-empty cells by column key."""


def read_keyed(path: str | os.PathLike[str], keys: Collection[str], limit: int, max_rows: int) -> Iterator[KeyedRow]:
    """Yield the rows of a table whose header defines the columns.

    Args:
        path: the file.
        keys: the valid titles, up to the first dot. The header is the first row with only valid titles;
            a unit in brackets holds for all numbers below, and columns without a title are passed over.
        limit: how large the file may be [byte].
        max_rows: how many rows there may be.

    Raises:
        ValueError: as in `read_table`.
    """
    lines = split_lines(read_text(path, limit))

    def find_header(rows: Sequence[TextRow]) -> tuple[int, bool]:
        headers = (
            i for i, row in enumerate(rows) if all(_column_for_title(title, keys) or not title for title in row.cells)
        )
        return next(((i, True) for i in headers), (0, False))

    try:
        dialect = detect_dialect(
            lines, DialectRules(lambda rows, _: (find_header(rows)[1],), find_header, is_typed=True)
        )
    except ValueError as error:
        raise ValueError(f"{path}:{error}") from None
    if (header := dialect.header) is None:
        raise ValueError(f"{path}:1: {_no_header_message(lines, keys)}")
    if header.cells[0].lower() == NAME_COLUMN:  # a row called #1 is no comment
        numbered = re.compile(rf'^(#\d[^"\n{re.escape(dialect.separator)}]*)(?={re.escape(dialect.separator)})')
        lines[header.line :] = (numbered.sub(r'"\1"', line) for line in lines[header.line :])
    columns = {
        i: column for i, title in enumerate(header.cells) if (column := _column_for_title(title, keys)) is not None
    }
    layout = ColumnPositions(
        header.line, len(header.cells), tuple(columns), tuple(spec.unit for spec in columns.values())
    )
    for line, values in parse_rows(lines, dialect, list(columns.values()), layout, max_rows, str(path)):
        yield line, {column.name: value for column, value in zip(columns.values(), values, strict=True) if value}


def _column_for_title(title: str, keys: Collection[str]) -> ColumnSpec | None:
    """Return the column that a title such as `topology.latency (ms)` stands for; None for an unknown key."""
    key, bracket, unit = re.sub(r"\s*[\[(]", "(", title).partition("(")
    key = key.strip().lower().replace(" ", "_")
    if key.partition(".")[0] not in keys:
        return None
    unit = unit.rstrip(" )]") if bracket else ""
    return ColumnSpec(key, str, has_numbers=key != NAME_COLUMN, unit=unit, default="", is_number=_is_quantity)


def _is_quantity(text: str) -> bool:
    """Whether a cell is a number, perhaps with a unit, and not a text that begins with digits, such as `2023.csv`."""
    match = _QUANTITY.fullmatch(" ".join(text.split()))
    if match is None:
        return False
    unit = match["unit"]
    return unit.removesuffix("s") in ("", "step", "epoch") or any(_has_unit(dim, unit) for dim in _DIMENSIONS)


def _has_unit(dimension: units.Dimension, unit: str) -> bool:
    try:
        dimension.parse(f"1 {unit}")
    except (ValueError, PsgdsimError):
        return False
    return True


def _no_header_message(lines: Sequence[str], keys: Collection[str]) -> str:
    """Return the error message for a table in which no row is a header."""
    first = next((line.rstrip() for line in lines if line.strip()), "")
    titles = [title for title in re.split(r"[\s,;|]+", first) if title and _column_for_title(title, keys) is None]
    hint = f"; {titles[0]}: {name_hint(titles[0].partition('.')[0], keys)}" if titles else ""
    return f"expected a header whose titles are keys; got {format_value(first)}{hint}"
