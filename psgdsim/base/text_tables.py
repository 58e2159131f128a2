"""Text tables that fit a width: headers wrap first, then long cells, and then the table is split.

This module chooses the widths and the line breaks, because rich would break a quantity, crop a path and never split a
table. rich draws the result; it is imported on first use, so that `--help` stays quick.
"""

from __future__ import annotations

import io
import itertools
from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING, Final, Literal, NamedTuple, Self

from psgdsim.base.terminal import FILE, Page, Style
from psgdsim.base.wrapping import narrowest, wrap

if TYPE_CHECKING:
    from rich.text import Text

GAP: Final = 2
"""The spaces between two columns."""

READABLE: Final = 18
"""Cells are not wrapped to fewer characters than this."""


class Styled(str):
    """A cell or a line that has a style where there is colour."""

    style: Style | None

    def __new__(cls, text: str, style: Style | None = None) -> Self:
        """Give a text a style."""
        styled = super().__new__(cls, text)
        styled.style = style
        return styled


class Verbatim(Styled):
    """A cell or a line that is never wrapped, such as a path."""


def style_of(text: str) -> Style | None:
    """Return the style of a cell or a line, if it has one."""
    return text.style if isinstance(text, Styled) else None


class Table(NamedTuple):
    """Cells of text.

    Attributes:
        head: the names of the columns; empty if the first cell of each row names that row.
        rows: the cells of each row.
        breaks: the indices of the rows that begin a new part.
        right: the indices of the columns that are aligned to the right.
        num_keys: how many of the first columns name a row. If the table is split, each piece repeats them.
        widths: fixed widths of the columns, for a table that is printed row by row.
    """

    head: Sequence[str]
    rows: Sequence[Sequence[str]]
    breaks: Sequence[int] = ()
    right: Sequence[int] = ()
    num_keys: int = 1
    widths: Sequence[int] = ()

    def lines(self, page: Page = FILE) -> list[str]:
        """Return the table as aligned lines, without its empty columns.

        Example:
            >>> table = Table(["name", "time", "sent in all"], [["ring", "1.5 s", "20 MB"]])
            >>> print(*table.lines(Page(width=12)), sep=" | ")
            name  time | ring  1.5 s |  |       sent | name  in all | ring  20 MB
        """
        pieces = [list(_lines(self, columns, page)) for columns in _stacked(self, page.width)]
        return [line for piece in pieces for line in ("", *piece)][1:]


class _Column(NamedTuple):
    """A column's place in its table, and its width at each stage of narrowing."""

    place: int
    whole: int
    of_cells: int
    least: int


_Fit = Callable[[Sequence[_Column]], bool]


def _columns(table: Table) -> list[_Column]:
    columns = zip(table.head or itertools.repeat(""), zip(*table.rows, strict=True), strict=False)
    found = [_column(place, head, cells) for place, (head, cells) in enumerate(columns)]
    found = found or [_column(place, head, [""]) for place, head in enumerate(table.head)]
    return [column for column in found if column.whole]


def _column(place: int, head: str, cells: Sequence[str]) -> _Column:
    from rich.cells import cell_len

    longest = max(map(cell_len, cells))
    of_head = min(narrowest(head), READABLE) if len(head) > 2 * READABLE else _in_two_lines(head)
    of_cells = max(longest, of_head)
    # One long word, such as a path, must not force all rows apart: it sticks out of its column instead.
    words = [length for cell in cells if (length := narrowest(cell)) <= 2 * READABLE]
    return _Column(place, max(longest, cell_len(head)), of_cells, min(of_cells, max(READABLE, of_head, *words)))


def _in_two_lines(head: str) -> int:
    """Return the smallest width at which a header takes at most two lines."""
    return next(width for width in itertools.count(narrowest(head)) if len(wrap(head, width)) <= 2)


def _length(widths: Sequence[int]) -> int:
    return sum(widths) + GAP * (len(widths) - 1)


def _stacked(table: Table, width: int) -> list[list[_Column]]:
    """Return the columns of each subtable; wrap cells only if that saves a subtable."""
    if table.widths:
        return [[_Column(place, each, each, each) for place, each in enumerate(table.widths)]]
    columns = _columns(table)
    keys = _keys(table, columns, width)
    whole = _split(columns, keys, lambda some: _length([each.of_cells for each in some]) <= width)
    wrapped = _split(columns, keys, lambda some: _length([each.least for each in some]) <= width)
    return whole if len(whole) <= len(wrapped) else wrapped


def _keys(table: Table, columns: Sequence[_Column], width: int) -> list[_Column]:
    """Return the columns that stacked tables repeat: the first, and further keys that tell more rows apart."""

    def num_names(some: Sequence[_Column]) -> int:
        return len({tuple(row[each.place] for each in some) for row in table.rows})

    keys = list(columns[:1])
    for column in columns[1:]:
        more = [*keys, column]
        leaves_room = _length([each.least for each in more]) <= width - READABLE - GAP
        if column.place < table.num_keys and leaves_room and num_names(more) > num_names(keys):
            keys = more
    return keys


def _split(columns: Sequence[_Column], keys: Sequence[_Column], fit: _Fit) -> list[list[_Column]]:
    """Divide columns among tables that fit; each has at least one column beside the keys."""
    pieces = [list(columns[:2])]
    for column in columns[2:]:
        if fit([*pieces[-1], column]):
            pieces[-1].append(column)
        else:
            pieces.append([*(key for key in keys if key.place < column.place), column])
    return pieces if columns else []


def _widths(columns: Sequence[_Column], width: int) -> list[int]:
    """Wrap the heads that gain the most, then narrow the widest cells, until the columns fit."""
    widths = [column.whole for column in columns]
    for i in sorted(range(len(columns)), key=lambda i: columns[i].of_cells - columns[i].whole):
        if _length(widths) > width:
            widths[i] = columns[i].of_cells
    while _length(widths) > width and (wide := [i for i, each in enumerate(columns) if widths[i] > each.least]):
        widths[max(wide, key=widths.__getitem__)] -= 1
    return widths


def _lines(table: Table, columns: Sequence[_Column], page: Page) -> Iterator[str]:
    from rich.console import Console
    from rich.table import Table as RichTable

    console = Console(file=io.StringIO(), force_jupyter=False)
    widths = _widths(columns, page.width)

    def draw_row(row: Sequence[str], vertical: Literal["top", "bottom"]) -> Iterator[str]:
        cells = [_wrapped(row[column.place], width, page) for column, width in zip(columns, widths, strict=True)]
        for part, part_widths in _split_at_overflow(cells, widths):
            grid = RichTable.grid(padding=(0, GAP, 0, 0), pad_edge=True)  # else rich 13 widens the last column
            for column, width in zip(columns, part_widths, strict=False):
                grid.add_column(
                    width=width, justify="right" if column.place in table.right else "left", vertical=vertical
                )
            grid.add_row(*part)
            options = console.options.update_width(_length(part_widths) + GAP)
            for line in console.render_lines(grid, options, pad=False):
                yield "".join(style.render(text) if style else text for text, style, _ in line).rstrip()

    if table.head:
        yield from draw_row([Styled(name, "head") for name in table.head], "bottom")
    for index, row in enumerate(table.rows):
        if index in table.breaks:
            yield ""
        yield from draw_row(row, "top")


def _wrapped(cell: str, width: int, page: Page) -> Text:
    """Return a cell with its line breaks and its colour; brackets in it are not markup."""
    from rich.text import Text

    lines = cell.expandtabs().splitlines()
    if not isinstance(cell, Verbatim):
        lines = [piece for line in lines for piece in wrap(line, width)]
    return Text.from_ansi(page.painted("\n".join(lines), style_of(cell)), no_wrap=True)


def _split_at_overflow(cells: Sequence[Text], widths: Sequence[int]) -> Iterator[tuple[list[Text | None], list[int]]]:
    """Yield the parts of a row with their widths; after a cell that sticks out, the other cells start a new line."""
    part: list[Text | None] = []
    for index, cell in enumerate(cells):
        part.append(cell)
        needed = max(line.cell_len for line in cell.split())
        is_last = not any(cells[index + 1 :])
        if is_last or needed > widths[index]:
            yield part, [*widths[:index], max(needed, widths[index])]
            part = [None] * len(part)
        if is_last:
            return
