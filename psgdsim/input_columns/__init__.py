"""Read tables of which nothing is known before, piece by piece: they may be larger than memory."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path

from psgdsim.errors import nearest, shown
from psgdsim.input_columns import arrays, arrow, delimited, json_lines
from psgdsim.input_columns.cells import Piece, Wanted, as_texts
from psgdsim.input_columns.lines import first_bytes


def read_pieces(path: Path, is_wanted: Wanted) -> Iterator[Piece]:
    """Yield the rows of a table, some at a time.

    Args:
        path: a text with any of the usual separators or with lines of JSON, which may be compressed; a file of Parquet,
            Arrow or numpy; or a folder with the files that Hugging Face's `datasets` saves.
        is_wanted: whether a column is needed; others may come without cells.

    Raises:
        ValueError: it cannot be read as a table; the message begins with the path.
    """
    names = None
    for piece in _reader(path)(path, is_wanted):
        names = names or set(piece.columns)
        if odd := names ^ set(piece.columns):
            raise ValueError(f"{path}: expected the same columns in all files; only some have {shown(min(odd))}")
        yield piece
    if not names:
        raise ValueError(f"{path}: expected some rows; there are none")


def read_texts(path: Path, column: str) -> Iterator[str]:
    """Yield the cells of one column; see `read_pieces`."""
    for piece in read_pieces(path, lambda name: name == column):
        check_column(path, piece, column)
        yield from as_texts(piece.columns[column])


def check_column(path: Path, piece: Piece, name: str) -> None:
    """Raise `ValueError` unless a table has this column."""
    if name not in piece.columns:
        raise ValueError(f"{path}: unknown column {shown(name)}; {nearest(name, piece.columns)}")


def _reader(path: Path) -> Callable[[Path, Wanted], Iterator[Piece]]:
    if path.is_dir() or (begin := first_bytes(path)).startswith(arrow.BEGINS):
        return arrow.pieces
    if begin.startswith(arrays.BEGINS):
        return arrays.pieces
    return json_lines.pieces if json_lines.SUFFIXES & {*map(str.lower, path.suffixes)} else delimited.pieces
