"""Tables with commas or other separators, as spreadsheets, pandas and R write them."""

from __future__ import annotations

import collections
import csv
import itertools
import re
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

from psgdsim.base.errors import shown
from psgdsim.base.tables import bulk, quoting
from psgdsim.base.tables.cells import NO_TEXT, TOTALS, Options, Piece, bare, is_number
from psgdsim.base.tables.dialect import Dialect, Row, Rules, detect, separator_of
from psgdsim.base.tables.header import top_of, usual_width
from psgdsim.base.tables.lines import MAX_LINE, Lines, in_pieces
from psgdsim.base.tables.number_formats import decimal_mark


def pieces(path: Path, options: Options) -> Iterator[Piece]:
    """Yield the rows of a file.

    Without a header, columns are called `1`, `2` and so on. Columns without a title are skipped, and so is a last row
    of totals.
    """
    csv.field_size_limit(max(csv.field_size_limit(), MAX_LINE))  # a cell may be a whole document
    try:
        lines = Lines(path)
        rules = _rules(lines, options)
        found = detect(lines, rules)
        titles = titles_of(found.head, found.header, found.start, options)
        if not found.is_marked and found.separator == ",":
            _check_commas(found.head)
        if options.keeps_blanks and not _is_padded(lines, found):
            rules = rules._replace(keeps_blanks=True)

        def rows() -> Iterator[Row]:
            return itertools.islice(rules.split(lines, found.separator), found.start, None)

        are_wanted = [options.is_wanted(title) for title in titles]
        mark = decimal_mark(_with_marks(found.head[found.start :], are_wanted), found.separator)
        is_bulk = bool(mark) and found.separator != " " and rules.has_quotes and bulk.is_possible(lines, options)
        mark = mark if is_bulk else decimal_mark(_with_marks(rows(), are_wanted), found.separator)
        options.guess(f"cells are separated by {found.separator!r}{', with decimal commas' if mark == ',' else ''}")
        if lines.encoding == "cp1252":
            options.guess("the encoding is Windows-1252")
        if is_bulk:
            yield from bulk.delimited(lines, found, titles, mark, TOTALS, options)
        else:
            yield from pieces_of(rows(), titles, mark, options)
    except ValueError as error:
        raise ValueError(f"{path}:{error}") from None


def _rules(lines: Lines, options: Options) -> Rules:
    """Return how to split a file; in tab-separated sentences, commas, quotes and `#` may all be text."""
    rules = Rules(_fit, lambda head: _top(head, options), is_typed=False, has_quotes=options.quoting is not False)
    is_tabbed = not options.quoting and quoting.is_tabbed(lines)
    if options.quoting or not (is_tabbed or separator_of(lines, rules)[0] == "\t"):
        return rules
    if options.quoting is None and quoting.has_plain_quotes(lines, has_texts=options.text is not None):
        options.guess("quotes are part of the text (quoting: false)")
    elif options.quoting is None:
        if options.text is None:
            return rules
        return rules._replace(separators=["\t"], has_comments=options.text not in ("1", quoting.first_cell(lines)))
    return rules._replace(separators=["\t"], has_quotes=False, has_comments=False)


def _is_padded(lines: Lines, found: Dialect) -> bool:
    """Return whether blanks only set the cells apart, as the header shows."""
    if found.header is None or found.separator == " ":
        return True
    line = next(itertools.islice(lines, found.header.line - 1, None)).rstrip("\n")
    return any(title != title.strip() for title in line.split(found.separator))


def _top(head: list[Row], options: Options) -> tuple[int, bool]:
    """Like `find_first_row`, but the row is data if `options.text` is a number that is none of its cells."""
    index, is_header = top_of(head, options.header)
    is_numbered = options.header is None and options.text is not None and options.text.isdigit()
    return index, is_header and not (is_numbered and options.text not in head[index].cells)


def titles_of(head: list[Row], header: Row | None, start: int, options: Options) -> list[str]:
    """Return the titles of all columns; the arguments are those of `Dialect`."""
    if options.header is None:
        options.guess("the first row is a header (header: true)" if header else "there is no header (header: false)")
    if start > bool(header):
        options.guess(f"{shown(' '.join(head[0].cells))} is a title above the table")
    if header is None:
        return [str(i + 1) for i in range(usual_width(len(row.cells) for row in head))]
    if again := next((title for title, num in collections.Counter(header.cells).items() if title and num > 1), None):
        raise ValueError(
            f"{header.line}: expected a title of its own for each column; two are called {shown(again)}: if this "
            "row is data, set header: false"
        )
    if start == len(head):
        raise ValueError(f"{header.line}: expected rows below the header; there are none")
    if not all(header.cells):
        options.guess("columns without a title are no inputs")
    return header.cells


def pieces_of(rows: Iterable[Row], titles: list[str], mark: str, options: Options) -> Iterator[Piece]:
    """Yield the rows below a header, in chunks."""
    for some in in_pieces((row, len(row) + sum(map(len, row))) for row in _body(rows, titles, options)):
        columns = zip(titles, zip(*some, strict=True), strict=True)
        yield Piece({title: column for title, column in columns if title}, mark, NO_TEXT)


def _check_commas(head: list[Row]) -> None:
    """Raise `ValueError` if a title above two columns may as well be the header of one with decimal commas."""
    if len(head[0].cells) == 1 < usual_width(len(row.cells) for row in head):
        top, *rows = (",".join(row.cells) for row in head)
        if all(re.fullmatch(r"-?\d+(\.\d{3})*(,\d+)?", row) for row in rows):
            raise ValueError(
                f"{head[1].line}: expected rows that can be read in one way; got {shown(rows[0])} below {shown(top)}: "
                "begin the file with a line `sep=;` if that is one number, or `sep=,` if two"
            )


def _body(rows: Iterable[Row], titles: list[str], options: Options) -> Iterator[list[str]]:
    """Yield full rows, without repeated headers, and without the last one if it alone is called a total."""
    width = len(titles)
    num_totals = 0
    last = None
    has_words = width > 1 and not all(title.isdigit() for title in titles if title)
    for row in rows:
        if len(row.cells) > width:
            raise ValueError(f"{row.line}: expected {width} cells, as other rows have; got {len(row.cells)}")
        if has_words and row.cells == titles:
            options.drop("repeated header", 1)
            continue
        if last is not None:
            num_totals += last[0].lower() in TOTALS
            yield last
        last = row.cells + [""] * (width - len(row.cells))
    if last is not None and (num_totals or last[0].lower() not in TOTALS):
        yield last
    elif last is not None:
        options.drop("row of totals", 1)


def _with_marks(rows: Iterable[Row], are_wanted: Sequence[bool]) -> Iterator[str]:
    """Yield the numbers that have a point or a comma."""
    for row in rows:
        if "." in (text := "".join(row.cells)) or "," in text:
            cells = itertools.compress(row.cells, are_wanted)
            yield from (bare(cell) for cell in cells if ("." in cell or "," in cell) and is_number(cell))


def _fit(rows: list[Row], is_broken: bool) -> tuple[float, int]:  # noqa: FBT001
    """Return how well a separator fits: the share of rows of the same width, then that width."""
    width = usual_width(row.width for row in rows)
    return (0.0 if is_broken or width < 2 else sum(row.width == width for row in rows) / len(rows)), width
