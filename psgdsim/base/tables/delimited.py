"""Tables with commas or other separators, as written by spreadsheets, pandas and R."""

from __future__ import annotations

import collections
import csv
import itertools
import re
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

from psgdsim.base.errors import format_value
from psgdsim.base.tables import bulk, quoting
from psgdsim.base.tables.cells import (
    HEADER_GUESS,
    MISSING_TEXT,
    NO_HEADER_GUESS,
    TOTAL_LABELS,
    TableChunk,
    TableReadOptions,
    is_number,
    strip_number_symbols,
)
from psgdsim.base.tables.dialect import DialectRules, TableDialect, TextRow, detect_dialect, detect_separator
from psgdsim.base.tables.header import find_first_row, usual_width
from psgdsim.base.tables.lines import MAX_LINE, TextFileLines, chunk_rows
from psgdsim.base.tables.number_formats import detect_decimal_mark


def read_chunks(path: Path, options: TableReadOptions) -> Iterator[TableChunk]:
    """Yield the rows of a file.

    Without a header, columns are called `1`, `2` and so on. Columns without a title are skipped, and so is a last row
    of totals.
    """
    csv.field_size_limit(max(csv.field_size_limit(), MAX_LINE))  # a cell may be a whole document
    try:
        lines = TextFileLines(path)
        rules = _dialect_rules(lines, options)
        dialect = detect_dialect(lines, rules)
        titles = column_titles(dialect.head, dialect.header, dialect.start, options)
        if not dialect.has_sep_line and dialect.separator == ",":
            _check_commas(dialect.head)
        if options.keeps_blanks and not _is_padded(lines, dialect):
            rules = rules._replace(keeps_blanks=True)

        def rows() -> Iterator[TextRow]:
            return itertools.islice(rules.split(lines, dialect.separator), dialect.start, None)

        are_wanted = [options.is_wanted(title) for title in titles]
        mark = detect_decimal_mark(_numbers_with_marks(dialect.head[dialect.start :], are_wanted), dialect.separator)
        is_bulk = bool(mark) and dialect.separator != " " and rules.has_quotes and bulk.can_parse(lines, options)
        mark = mark if is_bulk else detect_decimal_mark(_numbers_with_marks(rows(), are_wanted), dialect.separator)
        if dialect.separator != "," or mark == ",":
            decimals = ", with decimal commas" if mark == "," else ""
            options.on_guess(f"cells are separated by {dialect.separator!r}{decimals}")
        if lines.encoding == "cp1252":
            options.on_guess("the encoding is Windows-1252")
        if is_bulk:
            yield from bulk.parse_delimited(lines, dialect, titles, mark, TOTAL_LABELS, options)
        else:
            yield from rows_to_chunks(rows(), titles, mark, options)
    except ValueError as error:
        raise ValueError(f"{path}:{error}") from None


def _dialect_rules(lines: TextFileLines, options: TableReadOptions) -> DialectRules:
    """Return how to split a file; in tab-separated sentences, commas, quotes and `#` may all be text."""
    rules = DialectRules(
        _separator_score,
        lambda head: _find_first_row(head, options),
        is_typed=False,
        has_quotes=options.quoting is not False,
    )
    is_tabbed = not options.quoting and quoting.is_tab_separated(lines)
    if options.quoting or not (is_tabbed or detect_separator(lines, rules)[0] == "\t"):
        return rules
    if options.quoting is None and quoting.has_literal_quotes(lines, has_texts=options.text is not None):
        options.on_guess("quotes are part of the text (quoting: false)")
    elif options.quoting is None:
        if options.text is None:
            return rules
        return rules._replace(separators=["\t"], has_comments=options.text not in ("1", quoting.first_cell(lines)))
    return rules._replace(separators=["\t"], has_quotes=False, has_comments=False)


def _is_padded(lines: TextFileLines, dialect: TableDialect) -> bool:
    """Return whether blanks only set the cells apart, as the header shows."""
    if dialect.header is None or dialect.separator == " ":
        return True
    line = next(itertools.islice(lines, dialect.header.line - 1, None)).rstrip("\n")
    return any(title != title.strip() for title in line.split(dialect.separator))


def _find_first_row(head: list[TextRow], options: TableReadOptions) -> tuple[int, bool]:
    """Like `find_first_row`, but the row is data if `options.text` is a number that the row does not contain."""
    index, is_header = find_first_row(head, options.header)
    is_numbered = options.header is None and options.text is not None and options.text.isdigit()
    return index, is_header and not (is_numbered and options.text not in head[index].cells)


def column_titles(head: list[TextRow], header: TextRow | None, start: int, options: TableReadOptions) -> list[str]:
    """Return the titles of all columns; see `TableDialect` for the arguments."""
    if options.header is None:
        options.on_guess(HEADER_GUESS if header else NO_HEADER_GUESS)
    if start > bool(header):
        options.on_guess(f"{format_value(' '.join(head[0].cells))} is a title above the table")
    if header is None:
        return [str(i + 1) for i in range(usual_width(len(row.cells) for row in head))]
    if duplicate := next(
        (title for title, num in collections.Counter(header.cells).items() if title and num > 1), None
    ):
        raise ValueError(
            f"{header.line}: expected a title of its own for each column; two are called {format_value(duplicate)}: if "
            "this row is data, set header: false"
        )
    if start == len(head):
        raise ValueError(f"{header.line}: expected rows below the header; there are none")
    if not all(header.cells):
        options.on_guess("columns without a title are no inputs")
    return header.cells


def rows_to_chunks(
    rows: Iterable[TextRow], titles: list[str], mark: str, options: TableReadOptions
) -> Iterator[TableChunk]:
    """Yield the rows below a header, in chunks."""
    for chunk in chunk_rows((row, len(row) + sum(map(len, row))) for row in _data_rows(rows, titles, options)):
        columns = zip(titles, zip(*chunk, strict=True), strict=True)
        yield TableChunk({title: column for title, column in columns if title}, mark, MISSING_TEXT)


def _check_commas(head: list[TextRow]) -> None:
    """Raise `ValueError` if a title above two columns may as well be the header of one with decimal commas."""
    if len(head[0].cells) == 1 < usual_width(len(row.cells) for row in head):
        top, *rows = (",".join(row.cells) for row in head)
        if all(re.fullmatch(r"-?\d+(\.\d{3})*(,\d+)?", row) for row in rows):
            raise ValueError(
                f"{head[1].line}: expected rows that can be read in one way; got {format_value(rows[0])} below "
                f"{format_value(top)}: begin the file with a line `sep=;` if that is one number, or `sep=,` if two"
            )


def _data_rows(rows: Iterable[TextRow], titles: list[str], options: TableReadOptions) -> Iterator[list[str]]:
    """Yield full rows; drop repeated headers, and a last row that is the only row labelled as a total."""
    width = len(titles)
    num_totals = 0
    last = None
    has_words = width > 1 and not all(title.isdigit() for title in titles if title)
    for row in rows:
        if len(row.cells) > width:
            raise ValueError(f"{row.line}: expected {width} cells, as other rows have; got {len(row.cells)}")
        if has_words and row.cells == titles:
            options.on_drop("repeated header", 1)
            continue
        if last is not None:
            num_totals += last[0].lower() in TOTAL_LABELS
            yield last
        last = row.cells + [""] * (width - len(row.cells))
    if last is not None and (num_totals or last[0].lower() not in TOTAL_LABELS):
        yield last
    elif last is not None:
        options.on_drop("row of totals", 1)


def _numbers_with_marks(rows: Iterable[TextRow], are_wanted: Sequence[bool]) -> Iterator[str]:
    """Yield the numbers that have a point or a comma."""
    for row in rows:
        if "." in (text := "".join(row.cells)) or "," in text:
            cells = itertools.compress(row.cells, are_wanted)
            yield from (
                strip_number_symbols(cell) for cell in cells if ("." in cell or "," in cell) and is_number(cell)
            )


def _separator_score(rows: list[TextRow], is_broken: bool) -> tuple[float, int]:  # noqa: FBT001
    """Return how well a separator fits: the share of rows of the same width, then that width."""
    width = usual_width(row.width for row in rows)
    return (0.0 if is_broken or width < 2 else sum(row.width == width for row in rows) / len(rows)), width
