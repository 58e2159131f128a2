"""Read tables with unknown columns, chunk by chunk: they may be larger than memory."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Final

from psgdsim.base.errors import nearest, shown
from psgdsim.base.tables import arrays, arrow, delimited, json_tables, libsvm, workbooks
from psgdsim.base.tables.cells import Options, Piece, Wanted, as_texts
from psgdsim.base.tables.formats import Format, format_of

_READERS: Final[dict[Format, Callable[[Path, Options], Iterator[Piece]]]] = {
    "arrow": arrow.pieces,
    "numpy": arrays.pieces,
    "xlsx": workbooks.pieces,
    "json": json_tables.pieces,
    "libsvm": libsvm.pieces,
    "delimited": delimited.pieces,
}


def read_pieces(path: Path, is_wanted: Wanted, options: Options | None = None) -> Iterator[Piece]:
    """Yield the rows of a table, in chunks.

    Args:
        path: a file in one of the formats of `formats.Format`; those that are text may be compressed.
        is_wanted: whether a column is needed; others may come without cells.
        options: further hints about the table, and the callbacks that record guesses.

    Raises:
        ValueError: the file cannot be read as a table; the message begins with the path.
    """
    is_empty = True
    for piece in _READERS[format_of(path)](path, replace(options or Options(), is_wanted=is_wanted)):
        is_empty = is_empty and not piece.columns
        yield piece
    if is_empty:
        raise ValueError(f"{path}: expected some rows; there are none")


def read_texts(path: Path, column: str, options: Options | None = None) -> Iterator[str]:
    """Yield the cells of one column; see `read_pieces`."""
    for piece in read_pieces(path, lambda name: name == column, replace(options or Options(), text=column)):
        check_column(path, piece, column)
        yield from as_texts(piece.columns[column])


def check_column(path: Path, piece: Piece, name: str) -> None:
    """Raise `ValueError` unless a table has this column."""
    if name not in piece.columns:
        raise ValueError(f"{path}: unknown column {shown(name)}; {nearest(name, piece.columns)}")
