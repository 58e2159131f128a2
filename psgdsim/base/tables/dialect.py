"""The separator and the header of a delimited text, for every kind of table that psgdsim reads."""

from __future__ import annotations

import csv
import itertools
import re
import unicodedata
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Final, NamedTuple

from psgdsim.base.errors import format_value

SEPARATORS: Final = (",", ";", "\t", "|", " ")

NUM_HEAD_ROWS: Final = 50
"""The number of rows that decide the dialect, including the header."""

MAX_COLUMNS: Final = 2**20

_SEPARATOR_LINE: Final = re.compile(r"\s*\"?sep=(.)\"?\s*", re.IGNORECASE)
"""Excel's own first line."""

_SPREADSHEET_ERROR: Final = re.compile(r"#(DIV/0!|N/A|NAME\?|NULL!|NUM!|REF!|VALUE!|SPILL!|CALC!)")


class TextRow(NamedTuple):
    """One row of a table.

    Args:
        line: the line in which the row ends.
        cells: the row's cells, without trailing empty cells.
        width: the number of cells, including trailing empty cells.
        uncut: where a comment was cut off, the cells that the row has if the `#` is text.
        num_lines: more than 1 if cells have line breaks.
    """

    line: int
    cells: list[str]
    width: int = 0
    uncut: Sequence[str] = ()
    num_lines: int = 1


class DialectRules(NamedTuple):
    """How to recognize one kind of table.

    Args:
        score: `(first rows, whether a quote is broken after them)` -> a score; the separator with the highest wins.
        find_first_row: `(first rows)` -> the index of the table's first row, below any title, and whether that row is a
            header.
        is_typed: whether people type such tables by hand, with comments after the cells.
        separators: the candidates.
        has_quotes: whether quotes enclose cells; otherwise quotes are text.
        has_comments: whether a line with a separator may be a comment.
        keeps_blanks: whether cells are documents, which keep surrounding blanks and may begin like a comment.
    """

    score: Callable[[list[TextRow], bool], tuple[float, ...]]
    find_first_row: Callable[[list[TextRow]], tuple[int, bool]]
    is_typed: bool
    separators: Sequence[str] = SEPARATORS
    has_quotes: bool = True
    has_comments: bool = True
    keeps_blanks: bool = False

    def split(self, lines: Iterable[str], separator: str) -> Iterator[TextRow]:
        """Yield the rows of a table of this kind."""
        keys = {key: getattr(self, key) for key in ("is_typed", "has_quotes", "has_comments", "keeps_blanks")}
        return split_rows(lines, separator, **keys)


class TableDialect(NamedTuple):
    """The form of one table.

    Args:
        separator: the character between the cells.
        has_sep_line: whether the file names its separator.
        head: the first rows.
        header: the row of titles, if any.
        start: the number of rows above the data.
    """

    separator: str
    has_sep_line: bool
    head: list[TextRow]
    header: TextRow | None
    start: int

    @property
    def num_top_lines(self) -> int:
        """The number of lines above the data."""
        return self.head[self.start - 1].line if self.start else self.head[0].line - self.head[0].num_lines


class _TooManyColumnsError(ValueError):
    """A line has more cells than a table may have."""


def detect_dialect(lines: Iterable[str], rules: DialectRules) -> TableDialect:
    """Return the dialect of a text.

    Args:
        lines: the text's lines with line endings; iterated several times.
        rules: the rules for this kind of table.

    Raises:
        ValueError: the first rows cannot be split; the message begins with `LINE: `.
    """
    separator, is_marked = detect_separator(lines, rules)
    head = list(itertools.islice(rules.split(lines, separator), NUM_HEAD_ROWS))
    index, is_header = rules.find_first_row(head)
    header, below = head[index] if is_header else None, head[index + is_header :]
    # R's write.table names the rows, and gives that column no title. By hand, an extra cell is a decimal comma.
    may_have_names = bool(below) and (separator in " \t" or not rules.is_typed)
    if header and may_have_names and all(len(row.cells) == len(header.cells) + 1 for row in below):
        header = header._replace(cells=["", *header.cells])
    return TableDialect(separator, is_marked, head, header, index + is_header)


def detect_separator(lines: Iterable[str], rules: DialectRules) -> tuple[str, bool]:
    """Return the separator of a text, and whether the first line declares the separator."""
    marked = _SEPARATOR_LINE.fullmatch(next(iter(lines), "").removesuffix("\n"))
    return marked[1] if marked else max(rules.separators, key=lambda sep: _score_separator(lines, sep, rules)), bool(
        marked
    )


def _score_separator(lines: Iterable[str], separator: str, rules: DialectRules) -> tuple[float, ...]:
    rows: list[TextRow] = []
    try:
        rows.extend(itertools.islice(rules.split(lines, separator), NUM_HEAD_ROWS))
    except ValueError as error:
        if isinstance(error, _TooManyColumnsError) and separator != " ":  # a long text has many spaces
            raise
        return rules.score(rows, True)
    return rules.score(rows, False)


def split_rows(
    lines: Iterable[str],
    separator: str,
    *,
    is_typed: bool,
    has_quotes: bool = True,
    has_comments: bool = True,
    keeps_blanks: bool = False,
) -> Iterator[TextRow]:
    """Yield the rows that are not empty; see `detect_dialect` and `DialectRules`.

    Unless a table is typed by hand, only whole lines are comments, for data has cells such as `Flat #4`.
    """
    row_lines: list[str] = []  # the lines of the current row

    def without_comments() -> Iterator[str]:
        is_top = True
        for number, line in enumerate(lines, start=1):
            has_hash = is_top and line[0] == "#" and line[1:2] != separator and not _SPREADSHEET_ERROR.match(line)
            is_top = is_top and (has_hash or bool(_SEPARATOR_LINE.fullmatch(line)))
            is_comment = is_top or (not row_lines and line.startswith(("# ", "```")))
            if not has_comments and separator in line and not _SEPARATOR_LINE.fullmatch(line):
                is_top = is_comment = False
            if keeps_blanks and separator in line and not is_top:  # a text may begin with a heading or with code
                is_comment = False
            if len(line) > MAX_COLUMNS and not row_lines:
                _check_width(number, line, separator)
            row_lines.append(line)
            if is_comment:
                yield "\n"
            else:
                yield _strip_comment(line) if is_typed else line

    quoting: Any = csv.QUOTE_MINIMAL if has_quotes else csv.QUOTE_NONE
    reader = csv.reader(
        _normalize_unicode(without_comments()), delimiter=separator, quoting=quoting, skipinitialspace=True, strict=True
    )
    try:
        for raw in reader:
            if cells := trim_cells(raw):
                uncut = _cells_with_comment(row_lines, separator) if is_typed else ()
                yield TextRow(reader.line_num, cells, len(cells if separator == " " else raw), uncut, len(row_lines))
            row_lines.clear()
    except csv.Error as error:
        line = reader.line_num - len(row_lines) + 1
        raise ValueError(f"{line}: {error}, in the row that begins with {format_value(row_lines[0].strip())}") from None


def trim_cells(raw: Iterable[str]) -> list[str]:
    """Strip the spaces around each cell, and drop trailing empty cells."""
    cells = list(map(str.strip, raw))
    while cells and not cells[-1]:
        cells.pop()
    return cells


def _normalize_unicode(lines: Iterable[str]) -> Iterator[str]:
    return (unicodedata.normalize("NFC", line) for line in lines)


def _check_width(number: int, line: str, separator: str) -> None:
    """Raise `_TooManyColumnsError` before millions of cells become strings of 50 bytes each."""
    if line.count(separator) >= MAX_COLUMNS and re.sub(r'"[^"]*(?:"|$)', "", line).count(separator) >= MAX_COLUMNS:
        raise _TooManyColumnsError(f"{number}: expected at most {MAX_COLUMNS} cells in a line; there are more")


def _strip_comment(line: str) -> str:
    """Cut a line at an unquoted `#` that stands at the beginning or after a space."""
    index = line.find("#")
    while index >= 0:
        is_free = index == 0 or line[index - 1].isspace()
        if is_free and line.count('"', 0, index) % 2 == 0 and not _SPREADSHEET_ERROR.match(line, index):
            return f"{line[:index]}\n"
        index = line.find("#", index + 1)
    return line


def _cells_with_comment(row_lines: Sequence[str], separator: str) -> Sequence[str]:
    if len(row_lines) > 1 or separator == " " or _strip_comment(row_lines[0]) == row_lines[0]:
        return ()
    return trim_cells(next(csv.reader(_normalize_unicode(row_lines), delimiter=separator, skipinitialspace=True)))
