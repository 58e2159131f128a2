"""Sheets of Excel workbooks (`.xlsx`), read with openpyxl."""

from __future__ import annotations

import contextlib
import itertools
import warnings
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from psgdsim.base.extras import install_command
from psgdsim.base.tables.cells import Options, Piece
from psgdsim.base.tables.delimited import pieces_of, titles_of
from psgdsim.base.tables.dialect import HEAD, Row, trimmed
from psgdsim.base.tables.header import top_of


def pieces(path: Path, options: Options) -> Iterator[Piece]:
    """Yield the rows of the sheet in `options.parts`, or of the first; formulas have their saved values."""
    names = list(options.parts) or sheet_names(path)[:1]
    for name in names:
        with _opened(path) as book:
            try:
                head = list(itertools.islice(_rows(book[name]), HEAD))
                index, is_header = top_of(head, options.header)
                titles = titles_of(head, head[index] if is_header else None, index + is_header, options)
                rows = _rows(book[name], keeps_blanks=options.keeps_blanks)
                yield from pieces_of(itertools.islice(rows, index + is_header, None), titles, ".", options)
            except ValueError as error:
                raise ValueError(f"{path}: sheet {name}: row {error}") from None


def sheet_names(path: Path) -> list[str]:
    """Return the visible sheets that hold more than a note."""
    with _opened(path) as book:
        sheets = [sheet for sheet in book.worksheets if sheet.sheet_state == "visible"]
        heads = {sheet.title: list(itertools.islice(_rows(sheet), HEAD)) for sheet in sheets}
    filled = [name for name, head in heads.items() if len(head) > 1]
    return [name for name in filled if any(len(row.cells) > 1 for row in heads[name])] or filled


@contextlib.contextmanager
def _opened(path: Path) -> Iterator[Any]:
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


def _rows(sheet: Any, *, keeps_blanks: bool = False) -> Iterator[Row]:
    sheet.reset_dimensions()  # some programs declare too few rows
    line = 0
    try:
        for line, values in enumerate(sheet.iter_rows(values_only=True), start=1):
            raw = ["" if value is None else str(value) for value in values]
            if cells := trimmed(raw):
                yield Row(line, raw[: len(cells)] if keeps_blanks else cells)
    except Exception as error:  # as above
        raise ValueError(f"{line + 1}: cannot be read: {error}") from None
