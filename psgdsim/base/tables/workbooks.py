"""Sheets of Excel workbooks (`.xlsx`), read with python-calamine."""

from __future__ import annotations

import contextlib
import itertools
import unicodedata
from collections.abc import Iterable, Iterator
from decimal import Decimal
from pathlib import Path
from typing import Any

from psgdsim.base.libraries.extras import install_command
from psgdsim.base.tables import body
from psgdsim.base.tables.buffers import from_texts
from psgdsim.base.tables.cells import TableChunk, TableReadOptions, numbers_with_marks
from psgdsim.base.tables.delimited import column_titles
from psgdsim.base.tables.dialect import NUM_HEAD_ROWS, TextRow, trim_cells
from psgdsim.base.tables.header import find_first_row
from psgdsim.base.tables.lines import chunk_rows
from psgdsim.base.tables.number_formats import detect_decimal_mark


def read_chunks(path: Path, options: TableReadOptions) -> Iterator[TableChunk]:
    """Yield the rows of the sheet in `options.parts`, or of the first; formulas have their saved values."""
    for name in list(options.parts) or sheet_names(path)[:1]:
        with _open_workbook(path) as book:
            sheet = book.get_sheet_by_name(name, load_merged_cells=False)
        try:
            head = list(itertools.islice(_sheet_rows(sheet), NUM_HEAD_ROWS))
            index, is_header = find_first_row(head, options.header)
            start = index + is_header
            titles = column_titles(head, head[index] if is_header else None, start, options)
            mark = _decimal_mark(sheet, head[start].line, titles, options)
            rows = itertools.islice(_sheet_rows(sheet, mark, keeps_blanks=options.keeps_blanks), start, None)
            yield from body.to_chunks(_to_columns(rows, len(titles)), titles, mark, options)
        except ValueError as error:
            raise ValueError(f"{path}: sheet {name}: row {error}") from None


def sheet_names(path: Path) -> list[str]:
    """Return the visible sheets that hold more than a note; or else those with anything, such as only a header."""
    heads = {}
    with _open_workbook(path) as book:
        from python_calamine import SheetTypeEnum, SheetVisibleEnum

        for about in book.sheets_metadata:
            if about.visible == SheetVisibleEnum.Visible and about.typ == SheetTypeEnum.WorkSheet:
                sheet = book.get_sheet_by_name(about.name, load_merged_cells=False)
                heads[about.name] = list(itertools.islice(_sheet_rows(sheet), NUM_HEAD_ROWS))
    filled = [name for name, head in heads.items() if len(head) > 1]
    tables = [name for name in filled if any(len(row.cells) > 1 for row in heads[name])]
    return tables or filled or [name for name, head in heads.items() if head]


@contextlib.contextmanager
def _open_workbook(path: Path) -> Iterator[Any]:
    try:
        from python_calamine import CalamineError, CalamineWorkbook
    except ImportError:
        raise ValueError(f"{path}: an Excel workbook needs python-calamine: {install_command('xlsx')}") from None
    try:
        # Given a name, the library goes by its suffix.
        with path.open("rb") as file, CalamineWorkbook.from_filelike(file) as book:
            yield book
    except (CalamineError, OSError) as error:
        raise ValueError(f"{path}: cannot be read as an Excel workbook: {error}") from None


def _decimal_mark(sheet: Any, first_line: int, titles: list[str], options: TableReadOptions) -> str:
    """Return the decimal mark of the numbers that are stored as texts."""
    are_wanted = [options.is_wanted(title) for title in titles]
    rows = itertools.islice(sheet.iter_rows(), first_line - 1, None)
    texts = (value for row in rows for value in itertools.compress(row, are_wanted) if isinstance(value, str))
    return detect_decimal_mark(numbers_with_marks(texts), "")


def _sheet_rows(sheet: Any, mark: str = ".", *, keeps_blanks: bool = False) -> Iterator[TextRow]:
    for line, values in enumerate(sheet.iter_rows(), start=1):
        raw = [_cell_text(value, mark) for value in values]
        if cells := trim_cells(raw):
            yield TextRow(line, raw[: len(cells)] if keeps_blanks else cells)


def _cell_text(value: object, mark: str) -> str:
    """Return a cell as in a CSV file with this decimal mark."""
    if not isinstance(value, float):
        return unicodedata.normalize("NFC", str(value))
    text = str(value).removesuffix(".0")
    if mark or "." not in text:
        return text.replace(".", mark)
    sign, digits, exponent = Decimal(text).as_tuple()  # without a known mark, 2.5 is 25e-1
    return f"{'-' * sign}{''.join(map(str, digits))}e{exponent}"


def _to_columns(rows: Iterable[TextRow], width: int) -> Iterator[body.TextColumns]:
    for chunk in chunk_rows((row, len(row.cells) + sum(map(len, row.cells))) for row in rows):
        if wide := next((row for row in chunk if len(row.cells) > width), None):
            raise ValueError(f"{wide.line}: expected {width} cells, as other rows have; got {len(wide.cells)}")
        padded = (row.cells + [""] * (width - len(row.cells)) for row in chunk)
        yield list(map(from_texts, zip(*padded, strict=True)))
