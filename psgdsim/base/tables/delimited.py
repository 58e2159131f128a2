"""Tables with commas or other separators, as written by spreadsheets, pandas and R."""

from __future__ import annotations

import collections
import csv
import itertools
import re
from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

from psgdsim.base.errors import format_value
from psgdsim.base.io.files import WINDOWS_1252
from psgdsim.base.tables import body, csv_parser, quoting
from psgdsim.base.tables.cells import HEADER_GUESS, NO_HEADER_GUESS, TableChunk, TableReadOptions, numbers_with_marks
from psgdsim.base.tables.dialect import DialectRules, TableDialect, TextRow, detect_dialect, detect_separator
from psgdsim.base.tables.header import find_first_row, usual_width
from psgdsim.base.tables.lines import MAX_LINE, TextFileLines
from psgdsim.base.tables.number_formats import detect_decimal_mark
from psgdsim.base.tables.row_blocks import RowBlock, read_row_blocks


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
        mark = _decimal_mark(read_row_blocks(lines, dialect, rules), dialect, rules, titles, options)
        if (dialect.separator != "," and len(titles) > 1) or mark == ",":
            decimals = ", with decimal commas" if mark == "," else ""
            options.on_guess(f"cells are separated by {dialect.separator!r}{decimals}")
        if lines.encoding == WINDOWS_1252:
            options.on_guess("the encoding is Windows-1252")
        parse = _block_parser(dialect, rules, titles)
        tables = body.map_ahead(parse, read_row_blocks(lines, dialect, rules))
        yield from body.to_chunks(tables, titles, mark, replace(options, keeps_blanks=rules.keeps_blanks))
    except ValueError as error:
        raise ValueError(f"{path}:{error}") from None


def _block_parser(dialect: TableDialect, rules: DialectRules, titles: list[str]) -> Callable[[RowBlock], Any]:
    # A spreadsheet may end every row with empty cells.
    width = max(len(titles), usual_width(row.width for row in dialect.head[dialect.start :]))
    return csv_parser.BlockParser(dialect.separator, rules.has_quotes, len(titles), width).parse


def _decimal_mark(
    blocks: Iterable[RowBlock], dialect: TableDialect, rules: DialectRules, titles: list[str], options: TableReadOptions
) -> str:
    """Return the decimal mark of the first number that shows it, be that in the last row."""
    wanted = [i for i, title in enumerate(titles) if options.is_wanted(title)]
    signs = '."' if dialect.separator == "," else ".,"  # among commas, a decimal comma needs quotes
    candidates = (block for block in blocks if any(sign in block.text for sign in signs))
    tables = map(_block_parser(dialect, rules, titles), candidates)
    in_head = (row.cells[i] for row in dialect.head[dialect.start :] for i in wanted if i < len(row.cells))
    in_body = (text for table in tables for i in wanted for text in body.marked_digits(table[i]))
    return detect_decimal_mark(numbers_with_marks(itertools.chain(in_head, in_body)), dialect.separator)


def _dialect_rules(lines: TextFileLines, options: TableReadOptions) -> DialectRules:
    """Return how to split a file; in tab-separated sentences, commas, quotes and `#` may all be text."""
    rules = DialectRules(
        _separator_score,
        lambda head: _find_first_row(head, options),
        is_typed=False,
        has_quotes=options.quoting is not False,
    )
    first_line = next(iter(lines), "").strip().strip('"')
    if first_line == options.text or first_line.lower() == "text":  # the only title, so blanks and commas are text
        return rules._replace(separators=["\t"])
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


def _check_commas(head: list[TextRow]) -> None:
    """Raise `ValueError` if a title above two columns may as well be the header of one with decimal commas."""
    if len(head[0].cells) == 1 < usual_width(len(row.cells) for row in head):
        top, *rows = (",".join(row.cells) for row in head)
        if all(re.fullmatch(r"-?\d+(\.\d{3})*(,\d+)?", row) for row in rows):
            raise ValueError(
                f"{head[1].line}: expected rows that can be read in one way; got {format_value(rows[0])} below "
                f"{format_value(top)}: begin the file with a line `sep=;` if that is one number, or `sep=,` if two"
            )


def _separator_score(rows: list[TextRow], is_broken: bool) -> tuple[float, bool, int]:  # noqa: FBT001
    """Return how well a separator fits: the share of rows of the same width, uncut numbers, then that width."""
    width = usual_width(row.width for row in rows)
    share = 0.0 if is_broken or width < 2 else sum(row.width == width for row in rows) / len(rows)
    return share, not all(map(_has_cut_numbers, rows)), width


def _has_cut_numbers(row: TextRow) -> bool:
    """Return whether a row looks like `1,5;2,5` split at its decimal commas."""
    has_other_separator = any(sign in cell for cell in row.cells for sign in ";\t|")
    joints = (before[-1:] + after[:1] for before, after in itertools.pairwise(row.cells))
    return has_other_separator and all(map(str.isdigit, joints))
