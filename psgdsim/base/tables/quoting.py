"""Whether a tab-separated file quotes its cells, as pandas and R do, or has quotes as text, as GLUE's files do."""

from __future__ import annotations

import collections
import csv
import itertools
import re
from collections.abc import Iterable
from typing import Final

from psgdsim.base.tables.dialect import NUM_HEAD_ROWS
from psgdsim.base.tables.lines import TextFileLines

_QUOTED: Final = re.compile(r'"[^"]*(""[^"]*)*"')
_NEEDS_NO_QUOTES: Final = re.compile(r'"[^",;]+"')
_PADDED: Final = re.compile(r"[,;|]\t")
"""A tab that only aligns the cells after another separator."""


def is_tab_separated(lines: TextFileLines) -> bool:
    """Whether the first line and nearly all later lines have the same number of tabs, whatever the content."""
    head = list(
        itertools.islice((line for line in lines if _split_on_tabs(line) or line.strip()[:1] not in "#"), NUM_HEAD_ROWS)
    )
    counts = [line.count("\t") for line in head]
    return not all(map(_PADDED.search, head)) and counts[0] > 0 and counts.count(counts[0]) >= 0.9 * len(counts)


def first_cell(lines: TextFileLines) -> str:
    """Return the first cell of the first line that has a tab."""
    return next((line.partition("\t")[0].strip(' "') for line in lines if "\t" in line), "")


def has_literal_quotes(lines: TextFileLines, *, has_texts: bool) -> bool:
    """Whether any cell begins with a quote that is part of the text.

    Args:
        lines: the lines of a tab-separated file.
        has_texts: whether the file has sentences. Weaker signs then count, too, because a sentence may be a quotation.
    """
    with lines.open_text() as text:
        if not any('"' in block for block in iter(lambda: text.read(2**20), "")):
            return False
    first = next(filter(None, map(_split_on_tabs, lines)), [])
    if all(map(_QUOTED.fullmatch, first)):  # the writer quotes every text
        return False
    styles, widths = _quote_styles(map(_split_on_tabs, lines))
    if widths != {len(first)}:  # a quoted tab or line break changes the number of cells in a line
        return "open" in styles and min(widths) > 1 and _has_invalid_quoting(lines)
    if "doubled" in styles and "inside" not in styles:
        return "open" in styles and _has_invalid_quoting(lines)
    is_mixed = "inside" in styles or {"needless", "bare"} <= styles
    return "open" in styles or (
        has_texts and is_mixed and "doubled" not in styles and bool(styles & {"quoted", "needless"})
    )


def _split_on_tabs(line: str) -> list[str]:
    """Return the cells of a line without regard to quotes; none for an empty line, a title or a comment."""
    return [cell.strip() for cell in line.split("\t")] if line.strip() and ("\t" in line or '"' in line) else []


def _has_invalid_quoting(lines: TextFileLines) -> bool:
    try:
        collections.deque(csv.reader(lines, delimiter="\t", skipinitialspace=True, strict=True), maxlen=0)
    except csv.Error:
        return True
    return False


def _quote_styles(rows: Iterable[list[str]]) -> tuple[set[str], set[int]]:
    """Return the ways in which cells use quotes, and the widths of the rows that have any."""
    styles: set[str] = set()
    widths = set()
    for cells in rows:
        if '"' in "".join(cells):
            widths.add(len(cells))
            styles.update(map(_quote_style, cells))
        elif "bare" not in styles:
            styles.update(map(_quote_style, cells))
    return styles, widths


def _quote_style(cell: str) -> str:
    if '"' not in cell:
        return "bare" if " " in cell else ""
    if _QUOTED.fullmatch(cell):
        if '""' in cell[1:-1]:
            return "doubled"
        return "needless" if _NEEDS_NO_QUOTES.fullmatch(cell) else "quoted"
    if cell.startswith('"'):
        return "doubled" if '""' in cell[1:] and _QUOTED.fullmatch(f'{cell}"') else "open"
    return "inside" if '"' in cell[:-1].replace('""', "") else ""  # no writer that quotes leaves such a cell
