"""Results for people to read: lines and tables, as text for a terminal or as HTML for a notebook."""

from __future__ import annotations

import html
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

_NO_FORMULAS: Final = "tex2jax_ignore mathjax_ignore"
"""The classes that keep MathJax 2 and 3 from typesetting a label such as `$1 to $2`."""

_CELL: Final = "text-align: left; white-space: pre-wrap"
_LINE: Final = "margin: 0.3em 0; white-space: pre-wrap"
_NEW_PART: Final = "border-top: 1px solid gray"


class Table(NamedTuple):
    """Cells of text.

    Attributes:
        head: the names of the columns; empty if the first cell of each row names that row.
        rows: the cells of each row.
        breaks: the indices of the rows that begin a new part.
    """

    head: Sequence[str]
    rows: Sequence[Sequence[str]]
    breaks: Sequence[int] = ()

    def lines(self) -> list[str]:
        """Return the table as aligned lines, without its empty columns."""
        rows = [self.head, *self.rows] if self.head else self.rows
        columns = [column for column in zip(*rows, strict=True) if any(column)]
        padded = [_padded(column) for column in columns]
        return ["  ".join(row).rstrip() for row in zip(*padded, strict=True)]


def _padded(column: Sequence[str]) -> list[str]:
    width = max(map(len, column))
    return [cell.ljust(width) for cell in column]


Block = str | Table
"""A line of text, or a table."""


def as_lines(blocks: Iterable[Block]) -> list[str]:
    """Return blocks as lines of text.

    Example:
        >>> as_lines(["two runs", Table(["name", "time"], [["ring", "1 s"], ["a", "2 s"]])])
        ['two runs', 'name  time', 'ring  1 s', 'a     2 s']
    """
    lines: list[str] = []
    for block in blocks:
        lines += block.lines() if isinstance(block, Table) else [block]
    return lines


def as_html(blocks: Iterable[Block]) -> str:
    """Return blocks as HTML in which all text is literal. It has no colours, so it suits any theme."""
    parts = [_table(block) if isinstance(block, Table) else _element("p", block, _LINE) for block in blocks if block]
    return f'<div class="{_NO_FORMULAS}">{"".join(parts)}</div>'


def as_code(text: str) -> str:
    """Return HTML that shows a text as it is, in a font of fixed width."""
    return f'<pre class="{_NO_FORMULAS}">{html.escape(text)}</pre>'


def _element(tag: str, text: str, style: str) -> str:
    return f'<{tag} style="{style}">{html.escape(text.strip())}</{tag}>'


def _table(table: Table) -> str:
    names = "".join(_element("th", name, _CELL) for name in table.head)
    head = f"<thead><tr>{names}</tr></thead>" if names else ""
    return f'<table style="margin-left: 0">{head}<tbody>{"".join(_rows(table))}</tbody></table>'


def _rows(table: Table) -> Iterator[str]:
    for index, (first, *others) in enumerate(table.rows):
        cells = [_element("td" if table.head else "th", first, _CELL)]
        cells += [_element("td", cell, _CELL) for cell in others]
        start = f'<tr style="{_NEW_PART}">' if index in table.breaks else "<tr>"
        yield f"{start}{''.join(cells)}</tr>"


class Displayed:
    """A result that prints as text, and that a notebook shows as HTML."""

    def _blocks(self) -> Iterable[Block]:
        raise NotImplementedError

    def __str__(self) -> str:
        return "\n".join(as_lines(self._blocks()))

    def __repr__(self) -> str:
        return str(self)

    def _repr_html_(self) -> str:
        return as_html(self._blocks())
