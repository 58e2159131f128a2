"""Results for people to read: lines and tables, as text for a terminal or as HTML for a notebook."""

from __future__ import annotations

import html
import sys
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from psgdsim.base.diagnostics import Diagnostic
from psgdsim.base.terminal import FILE, Page, Style, page_of
from psgdsim.base.text_tables import Styled, Table, Verbatim, style_of
from psgdsim.base.wrapping import COMMAND, wrap

__all__ = ["Block", "Displayed", "Table", "as_code", "as_html", "as_lines", "as_text", "page_of_str"]

_HANGING: Final = "  "
"""The indent of a paragraph's further lines, which shows where the next message begins."""

_NO_FORMULAS: Final = "tex2jax_ignore mathjax_ignore"
"""The classes that keep MathJax 2 and 3 from typesetting a label such as `$1 to $2`."""

_CELL: Final = "text-align: left; white-space: pre-wrap"
_LINE: Final = "margin: 0.3em 0; white-space: pre-wrap"
_NEW_PART: Final = "border-top: 1px solid gray"


Block = str | Table
"""A line of text, or a table."""


def as_lines(blocks: Iterable[Block], page: Page = FILE) -> list[str]:
    """Return blocks as lines of text.

    Example:
        >>> as_lines(["two runs", Table(["name", "time"], [["ring", "1 s"], ["a", "2 s"]])])
        ['two runs', 'name  time', 'ring  1 s', 'a     2 s']
    """
    lines: list[str] = []
    for block in _visible(blocks):
        lines += block.lines(page) if isinstance(block, Table) else _prose(block, page)
    return lines


def _visible(blocks: Iterable[Block]) -> Iterator[Block]:
    """Drop the silenced diagnostics, and show each warning with its code."""
    for block in blocks:
        if not isinstance(block, Diagnostic):
            yield block
        elif not block.is_silenced:
            yield Styled(f"{block} [{block.label}]", "warning") if block.is_warning else block


def as_text(blocks: Iterable[Block], page: Page = FILE) -> str:
    """Return blocks as one text, without a final line break."""
    return "\n".join(as_lines(blocks, page))


def page_of_str() -> Page:
    """Return the layout of `str(result)`. It is usually printed, but may go anywhere, so it has no colour."""
    return page_of(sys.stdout)._replace(has_colour=False)


def _prose(text: str, page: Page) -> list[str]:
    if not page.is_terminal or isinstance(text, Verbatim):
        return [page.painted(text, style_of(text))]
    lines: list[str] = []
    for line in text.split("\n"):
        # An indented line is quoted: from a scenario with a caret below it, from a traceback, or to be copied.
        is_quoted = line.startswith(" ") or not line
        lines += [line] if is_quoted else _painted(wrap(line, page.width, _HANGING), style_of(text), page)
    return lines


def _painted(lines: Sequence[str], style: Style | None, page: Page) -> list[str]:
    """Colour the commands in a paragraph, and the place of an error."""
    if style not in (None, "error"):
        return [page.painted(line, style) for line in lines]
    label, colon, rest = lines[0].partition(": ")
    paragraph = "\n".join([page.painted(label, style) + colon + rest, *lines[1:]])
    return COMMAND.sub(lambda command: page.painted(command[0], "command"), paragraph).split("\n")


def as_html(blocks: Iterable[Block]) -> str:
    """Return blocks as HTML in which all text is literal. It has no colours, so it suits any theme."""
    visible = filter(None, _visible(blocks))
    parts = [_table(block) if isinstance(block, Table) else _element("p", block, _LINE) for block in visible]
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

    def text(self, page: Page) -> str:
        """Return the result as text for a terminal or a file."""
        return as_text(self._blocks(), page)

    def __str__(self) -> str:
        return self.text(page_of_str())

    def __repr__(self) -> str:
        return str(self)

    def _repr_html_(self) -> str:
        return as_html(self._blocks())
