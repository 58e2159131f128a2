"""Read tables with unknown columns chunk by chunk, because a table may be larger than memory."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Final

from psgdsim.base.errors import format_value, name_hint
from psgdsim.base.tables import arrays, arrow, delimited, json_tables, libsvm, workbooks
from psgdsim.base.tables.cells import ColumnFilter, TableChunk, TableReadOptions, as_texts
from psgdsim.base.tables.formats import TableFormat, detect_format

_READERS: Final[dict[TableFormat, Callable[[Path, TableReadOptions], Iterator[TableChunk]]]] = {
    "arrow": arrow.read_chunks,
    "numpy": arrays.read_chunks,
    "xlsx": workbooks.read_chunks,
    "json": json_tables.read_chunks,
    "libsvm": libsvm.read_chunks,
    "delimited": delimited.read_chunks,
}


def read_chunks(path: Path, is_wanted: ColumnFilter, options: TableReadOptions | None = None) -> Iterator[TableChunk]:
    """Yield the rows of a table, in chunks.

    Args:
        path: a file in one of the formats of `formats.TableFormat`; text formats may be compressed.
        is_wanted: whether a column is needed; others may come without cells.
        options: further hints about the table, and the callbacks that record guesses.

    Raises:
        ValueError: the file cannot be read as a table; the message begins with the path.
    """
    is_empty = True
    for chunk in _READERS[detect_format(path)](path, replace(options or TableReadOptions(), is_wanted=is_wanted)):
        is_empty = is_empty and not chunk.columns
        yield chunk
    if is_empty:
        raise ValueError(f"{path}: expected some rows; there are none")


def read_texts(path: Path, column: str, options: TableReadOptions | None = None) -> Iterator[str]:
    """Yield the cells of one column; see `read_chunks`."""
    for chunk in read_chunks(path, lambda name: name == column, replace(options or TableReadOptions(), text=column)):
        check_column(path, chunk, column)
        yield from as_texts(chunk.columns[column])


def check_column(path: Path, chunk: TableChunk, name: str) -> None:
    """Raise `ValueError` unless a table has this column."""
    if name not in chunk.columns:
        raise ValueError(f"{path}: unknown column {format_value(name)}; {name_hint(name, chunk.columns)}")
