"""Tables for papers: booktabs, with the decimal points of each column in line.

Phantoms do the aligning, because journals' versions of siunitx differ, and it cannot set a range or a remark.
"""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from psgdsim.base.output.text_tables import style_of
from psgdsim.report.compare.statistics import CONFIDENCE

Cells = Sequence[Sequence[str]]

_NUMBER: Final = r"([<-]?\d[\d,]*)(\.\d+)?"
_NUMERIC_CELL: Final = re.compile(rf"{_NUMBER}(?:( ± | to ){_NUMBER})?( .*)?")
_NOT_A_NUMBER: Final = re.compile(r"(never.*|inf)?")

_NOTES: Final = {
    f"mean ± half-width of its {100 * CONFIDENCE:g} % confidence interval over seeds": "±",
    "a to b: the range of two seeds": r"\d to -?\d",
    "(a of b): a of b seeds have a result": r"\(\d+ of \d+\)",
}
"""The notes below a table, each with a pattern that matches the explained cells."""


def _greek_source(letter: str) -> str:
    """Return the command for a Greek letter, which pdflatex does not read as text."""
    name = unicodedata.name(letter).split()[-1].lower().replace("lamda", "lambda")
    return f"$\\{name.capitalize() if letter.isupper() else name}$"


_ESCAPES: Final = str.maketrans({
    **{character: f"\\{character}" for character in "&%$#_{}"},
    "\\": r"\textbackslash{}", "~": r"\textasciitilde{}", "^": r"\textasciicircum{}", "<": "$<$", ">": "$>$",
    "|": "$|$", "±": r"$\pm$", "[": "{[}", "*": "$^*$",
    "≤": r"$\le$", "≥": r"$\ge$", "≈": r"$\approx$", "∞": r"$\infty$", "\u2212": "$-$",
    **{letter: _greek_source(letter) for letter in "αβγδεζηθικλμνξπρστυφχψωΓΔΘΛΞΠΣΦΨΩ"},
})  # fmt: skip


class LatexTable(NamedTuple):
    """The texts of a table.

    Attributes:
        head: the names of the columns.
        parts: the rows, in groups between rules. A cell with the style `good` is bold.
        notes: the lines below the table.
        comments: lines that only the source shows.
        title: a heading above all columns but the first.
    """

    head: Sequence[str]
    parts: Sequence[Cells]
    notes: Iterable[str] = ()
    comments: Iterable[str] = ()
    title: str = ""

    def source(self) -> str:
        """Return a `tabular`."""
        return "\n".join(self._lines())

    def _lines(self) -> Iterator[str]:
        num_columns = len(self.head)
        rows = [row for part in self.parts for row in part]
        aligned = zip(*map(_column_source, zip(*rows, strict=True)), strict=True)
        yield r"% needs \usepackage{booktabs}"
        yield from (f"% {' '.join(comment.split())}" for comment in self.comments)
        yield from (rf"\begin{{tabular}}{{{'l' * num_columns}}}", r"\toprule")
        if self.title:
            yield _row_source(["", rf"\multicolumn{{{num_columns - 1}}}{{c}}{{{_escape(self.title)}}}"])
            yield rf"\cmidrule(l){{2-{num_columns}}}"
        yield _row_source(map(_escape, self.head))
        for part in self.parts:
            yield from (r"\midrule", *(_row_source(next(aligned)) for _ in part))
        yield r"\bottomrule"
        used = [
            text for text, pattern in _NOTES.items() if any(re.search(pattern, cell) for row in rows for cell in row)
        ]
        for note in filter(None, (*used, *self.notes)):
            yield rf"\multicolumn{{{num_columns}}}{{l}}{{\footnotesize {_escape(note)}}} \\"
        yield r"\end{tabular}"


def _row_source(cells: Iterable[str]) -> str:
    return " & ".join(cells) + r" \\"


def _escape(text: str) -> str:
    return text.translate(_ESCAPES)


def _column_source(cells: Sequence[str]) -> list[str]:
    """Return the cells of a column; in one of numbers, each part of a cell is padded to the widest such part."""
    matches = [_NUMERIC_CELL.fullmatch(cell) for cell in cells]
    if not all(match or _NOT_A_NUMBER.fullmatch(cell) for match, cell in zip(matches, cells, strict=True)):
        return [*map(_escape, cells)]
    parts = [match.groups("") for match in matches if match]
    widest = [max(texts, key=len) for texts in zip(*parts, strict=True)]
    texts = [
        _padded(match.groups(""), widest) if match else _escape(cell)
        for match, cell in zip(matches, cells, strict=True)
    ]
    # Unlike \textbf, this series keeps the width of the digits.
    return [
        rf"{{\fontseries{{b}}\selectfont {text}}}" if style_of(cell) else text
        for text, cell in zip(texts, cells, strict=True)
    ]


def _padded(parts: Sequence[str], widest: Sequence[str]) -> str:
    whole, fraction, between, second_whole, second_fraction, rest = parts
    text = _right_aligned(whole, widest[0]) + fraction
    if between:
        text += _phantom(widest[1][len(fraction) :]) + _escape(between)
        text += _right_aligned(second_whole, widest[3]) + second_fraction
    return text + _escape(rest)


def _right_aligned(digits: str, widest: str) -> str:
    return _phantom(widest[: len(widest) - len(digits)]) + _signed(digits)


def _phantom(text: str) -> str:
    return rf"\phantom{{{_signed(text)}}}" if text else ""


def _signed(digits: str) -> str:
    return _escape(digits).replace("-", "$-$")
