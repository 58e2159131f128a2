"""Cut a delimited text into blocks of whole rows, without what pyarrow does not know: comments, and padded quotes."""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Iterator
from typing import Final, NamedTuple

from psgdsim.base.errors import format_value
from psgdsim.base.tables import cells
from psgdsim.base.tables.dialect import DialectRules, TableDialect
from psgdsim.base.tables.lines import MAX_LINE, TextFileLines

_MANY_COLUMNS: Final = 500
"""A wider table gets longer blocks, because each column of each block has a fixed cost."""

_QUOTED: Final = r'"[^"]*+(?:""[^"]*+)*+"'
_NEVER: Final = "(?!)"


class RowBlock(NamedTuple):
    """Whole rows, and the line of the file in which they begin; a comment has become an empty line."""

    text: str
    line: int


def read_row_blocks(lines: TextFileLines, dialect: TableDialect, rules: DialectRules) -> Iterator[RowBlock]:
    """Yield the rows below the header; a `ValueError` begins with the line."""
    cutter = _RowCutter(dialect.separator, rules)
    line = dialect.num_top_lines + 1
    rest = ""
    is_wide = dialect.head[-1].width > _MANY_COLUMNS
    length = 4 * cells.CHUNK_NBYTES if is_wide else cells.CHUNK_NBYTES
    for block in lines.read_in_blocks(length, dialect.num_top_lines):
        ending = "" if block.endswith("\n") else "\n"
        rows, rest = cutter.cut(rest + unicodedata.normalize("NFC", block) + ending)
        if rows:
            yield RowBlock(rows, line)
        line += rows.count("\n")
        if rest and (len(rest) > MAX_LINE or not cutter.is_unfinished(rest)):
            break
    if rest:
        raise ValueError(
            f"{line}: expected a closing quote at the end of each cell that begins with a quote; got the row "
            f"{format_value(rest.partition(chr(10))[0])}: mend it, or set quoting: false"
        )


def row_pattern(separator: str, *, has_quotes: bool) -> str:
    """Return the regular expression of a row with its line ending."""
    cell = _cell_pattern(separator) if has_quotes else rf"[^{re.escape(separator)}\n]*+"
    return rf"(?:{cell}{re.escape(separator)})*+{cell}\n"


def _cell_pattern(separator: str) -> str:
    padding = "" if separator == " " else " *+"
    return rf'(?:{padding}{_QUOTED}{padding}|(?!{padding}")[^{re.escape(separator)}\n]*+)'


class _RowCutter:
    """Finds where rows end. Runs of plain rows take one match; only the others are looked at one by one."""

    def __init__(self, separator: str, rules: DialectRules) -> None:
        self._is_aligned = separator == " "
        sep = re.escape(separator)
        has_wide_comments = rules.has_comments and not rules.keeps_blanks
        comment = r"(?:# |```)[^\n]*+\n" if has_wide_comments else rf"(?=# |```)[^{sep}\n]*+\n"
        at_cell_start = rf"(?<![^{sep}\n])"
        # A quote is plain if it encloses a whole cell. Among aligned cells none is: its blanks must survive.
        quoted_cell = _NEVER if self._is_aligned else rf"{at_cell_start}{_QUOTED}(?=[{sep}\n])"
        plain_quote = quoted_cell if rules.has_quotes else '"'
        self._plain_text = re.compile(rf'[^"]*+(?:{plain_quote}[^"]*+)*+')
        self._plain_rows = re.compile(rf'(?:(?!{comment})[^"\n]*+(?:{plain_quote}[^"\n]*+)*+\n)*+')
        self._comment = re.compile(comment)
        self._row = re.compile(row_pattern(separator, has_quotes=rules.has_quotes))
        self._unfinished_row = re.compile(rf'(?:{_cell_pattern(separator)}{sep})*+ *+"[^"]*+(?:""[^"]*+)*+\Z')
        self._padding = re.compile(rf"{at_cell_start}(?: *+({_QUOTED})|{' +' if self._is_aligned else _NEVER})")

    def cut(self, text: str) -> tuple[str, str]:
        """Return the whole rows at the beginning of some lines, and the rest."""
        may_have_comment = any(start[0] in text and f"\n{start}" in f"\n{text}" for start in ("# ", "```"))
        if not may_have_comment and ('"' not in text or self._plain_text.fullmatch(text)):
            return self._unalign(text), ""
        pieces = []
        position = 0
        while plain := self._plain_rows.match(text, position):
            pieces.append(self._unalign(plain[0]))
            position = plain.end()
            if match := self._comment.match(text, position):
                pieces.append("\n")
            elif match := self._row.match(text, position):
                pieces.append(self._padding.sub(lambda cell: cell[1] or "", match[0]))
            else:
                break
            position = match.end()
        return "".join(pieces), text[position:]

    def is_unfinished(self, rest: str) -> bool:
        """Return whether a text ends within the quotes of its first row, which further lines may close."""
        return bool(self._unfinished_row.match(rest))

    def _unalign(self, rows: str) -> str:
        """Return rows without quotes with one blank between the cells, if blanks separate them."""
        if not self._is_aligned:
            return rows
        while "  " in rows:
            rows = rows.replace("  ", " ")
        return rows.replace(" \n", "\n").replace("\n ", "\n").removeprefix(" ")
