"""Results for people to read: lines and tables, as text for a terminal or as HTML for a notebook."""

from __future__ import annotations

import html
import sys
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from psgdsim.base.output.diagnostics import Diagnostic
from psgdsim.base.output.terminal import FILE_LAYOUT, TextLayout, TextStyle, stream_layout
from psgdsim.base.output.text_tables import StyledText, TextTable, VerbatimText, style_of
from psgdsim.base.output.wrapping import COMMAND_PATTERN, wrap

__all__ = [
    "DisplayBlock",
    "DisplayableResult",
    "TextTable",
    "as_html",
    "as_html_pre",
    "as_lines",
    "as_text",
    "layout_for_str",
]

_HANGING_INDENT: Final = "  "
"""The indent of a paragraph's further lines, which shows where the next message begins."""

_NO_MATHJAX: Final = "tex2jax_ignore mathjax_ignore"
"""The classes that keep MathJax 2 and 3 from typesetting a label such as `$1 to $2`."""

_CELL_CSS: Final = "text-align: left; white-space: pre-wrap"
_LINE_CSS: Final = "margin: 0.3em 0; white-space: pre-wrap"
_SECTION_CSS: Final = "border-top: 1px solid gray"


DisplayBlock = str | TextTable
"""A line of text, or a table."""


def as_lines(blocks: Iterable[DisplayBlock], page: TextLayout = FILE_LAYOUT) -> list[str]:
    """Return blocks as lines of text.

    Example:
        >>> as_lines(["two runs", TextTable(["name", "time"], [["ring", "1 s"], ["a", "2 s"]])])
        ['two runs', 'name  time', 'ring  1 s', 'a     2 s']
    """
    lines: list[str] = []
    for block in _visible_blocks(blocks):
        lines += block.lines(page) if isinstance(block, TextTable) else _prose_lines(block, page)
    return lines


def _visible_blocks(blocks: Iterable[DisplayBlock]) -> Iterator[DisplayBlock]:
    """Drop the silenced diagnostics, and show each warning with its code."""
    for block in blocks:
        if not isinstance(block, Diagnostic):
            yield block
        elif not block.is_silenced:
            yield StyledText(f"{block} [{block.label}]", "warning") if block.is_warning else block


def as_text(blocks: Iterable[DisplayBlock], page: TextLayout = FILE_LAYOUT) -> str:
    """Return blocks as one text, without a final line break."""
    return "\n".join(as_lines(blocks, page))


def layout_for_str() -> TextLayout:
    """Return the layout of `str(result)`: no colour, as the text is usually printed but may go anywhere."""
    return stream_layout(sys.stdout)._replace(has_colour=False)


def _prose_lines(text: str, page: TextLayout) -> list[str]:
    if not page.is_terminal or isinstance(text, VerbatimText):
        return [page.apply_style(text, style_of(text))]
    lines: list[str] = []
    for line in text.split("\n"):
        # An indented line is quoted: from a scenario with a caret below it, from a traceback, or to be copied.
        is_quoted = line.startswith(" ") or not line
        lines += (
            [line] if is_quoted else _colour_paragraph(wrap(line, page.width, _HANGING_INDENT), style_of(text), page)
        )
    return lines


def _colour_paragraph(lines: Sequence[str], style: TextStyle | None, page: TextLayout) -> list[str]:
    """Colour the commands in a paragraph, and the place of an error."""
    if style not in (None, "error"):
        return [page.apply_style(line, style) for line in lines]
    label, colon, rest = lines[0].partition(": ")
    paragraph = "\n".join([page.apply_style(label, style) + colon + rest, *lines[1:]])
    return COMMAND_PATTERN.sub(lambda command: page.apply_style(command[0], "command"), paragraph).split("\n")


def as_html(blocks: Iterable[DisplayBlock]) -> str:
    """Return blocks as HTML with all text literal, and without colours so as to suit any theme."""
    visible = filter(None, _visible_blocks(blocks))
    parts = [
        _html_table(block) if isinstance(block, TextTable) else _html_element("p", block, _LINE_CSS)
        for block in visible
    ]
    return f'<div class="{_NO_MATHJAX}">{"".join(parts)}</div>'


def as_html_pre(text: str) -> str:
    """Return HTML that shows a text verbatim, in a fixed-width font."""
    return f'<pre class="{_NO_MATHJAX}">{html.escape(text)}</pre>'


def _html_element(tag: str, text: str, style: str) -> str:
    return f'<{tag} style="{style}">{html.escape(text.strip())}</{tag}>'


def _html_table(table: TextTable) -> str:
    names = "".join(_html_element("th", name, _CELL_CSS) for name in table.head)
    head = f"<thead><tr>{names}</tr></thead>" if names else ""
    return f'<table style="margin-left: 0">{head}<tbody>{"".join(_html_rows(table))}</tbody></table>'


def _html_rows(table: TextTable) -> Iterator[str]:
    for index, (first, *others) in enumerate(table.rows):
        cells = [_html_element("td" if table.head else "th", first, _CELL_CSS)]
        cells += [_html_element("td", cell, _CELL_CSS) for cell in others]
        start = f'<tr style="{_SECTION_CSS}">' if index in table.breaks else "<tr>"
        yield f"{start}{''.join(cells)}</tr>"


class DisplayableResult:
    """A result that prints as text, and that a notebook shows as HTML."""

    def _display_blocks(self) -> Iterable[DisplayBlock]:
        raise NotImplementedError

    def text(self, page: TextLayout) -> str:
        """Return the result as text for a terminal or a file."""
        return as_text(self._display_blocks(), page)

    def __str__(self) -> str:
        return self.text(layout_for_str())

    def __repr__(self) -> str:
        return str(self)

    def _repr_html_(self) -> str:
        return as_html(self._display_blocks())
