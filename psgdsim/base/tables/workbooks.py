"""Sheets of Excel workbooks (`.xlsx`), read with openpyxl."""

from __future__ import annotations

import contextlib
import itertools
import warnings
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from psgdsim.base.libraries.extras import install_command
from psgdsim.base.tables.cells import TableChunk, TableReadOptions
from psgdsim.base.tables.delimited import column_titles, rows_to_chunks
from psgdsim.base.tables.dialect import NUM_HEAD_ROWS, TextRow, trim_cells
from psgdsim.base.tables.header import find_first_row


def read_chunks(path: Path, options: TableReadOptions) -> Iterator[TableChunk]:
    """Yield the rows of the sheet in `options.parts`, or of the first; formulas have their saved values."""
    names = list(options.parts) or sheet_names(path)[:1]
    for name in names:
        with _open_workbook(path) as book:
            try:
                head = list(itertools.islice(_sheet_rows(book[name]), NUM_HEAD_ROWS))
                index, is_header = find_first_row(head, options.header)
                titles = column_titles(head, head[index] if is_header else None, index + is_header, options)
                rows = _sheet_rows(book[name], keeps_blanks=options.keeps_blanks)
                yield from rows_to_chunks(itertools.islice(rows, index + is_header, None), titles, ".", options)
            except ValueError as error:
                raise ValueError(f"{path}: sheet {name}: row {error}") from None


def sheet_names(path: Path) -> list[str]:
    """Return the visible sheets that hold more than a note."""
    with _open_workbook(path) as book:
        sheets = [sheet for sheet in book.worksheets if sheet.sheet_state == "visible"]
        heads = {sheet.title: list(itertools.islice(_sheet_rows(sheet), NUM_HEAD_ROWS)) for sheet in sheets}
    filled = [name for name, head in heads.items() if len(head) > 1]
    return [name for name in filled if any(len(row.cells) > 1 for row in heads[name])] or filled


@contextlib.contextmanager
def _open_workbook(path: Path) -> Iterator[Any]:
    try:
        import openpyxl
    except ImportError:
        raise ValueError(f"{path}: an Excel workbook needs openpyxl: {install_command('xlsx')}") from None
    with path.open("rb") as file:  # given a name, the library goes by its suffix
        try:
            with warnings.catch_warnings(action="ignore"):  # about styles, which do not matter here
                book = openpyxl.load_workbook(file, read_only=True, data_only=True)
        except Exception as error:  # the library passes on whatever its parsers raise
            raise ValueError(f"{path}: cannot be read as an Excel workbook: {error}") from None
        with contextlib.closing(book):
            yield book


def _sheet_rows(sheet: Any, *, keeps_blanks: bool = False) -> Iterator[TextRow]:
    sheet.reset_dimensions()  # some programs declare too few rows
    line = 0
    try:
        for line, values in enumerate(sheet.iter_rows(values_only=True), start=1):
            raw = ["" if value is None else str(value) for value in values]
            if cells := trim_cells(raw):
                yield TextRow(line, raw[: len(cells)] if keeps_blanks else cells)
    except Exception as error:  # as above
        raise ValueError(f"{line + 1}: cannot be read: {error}") from None
