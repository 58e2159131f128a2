"""Text tables that fit a width: headers wrap first, then long cells, and then the table is split.

This module chooses the widths and the line breaks, because rich would break a quantity, crop a path and never split a
table. rich draws the result and is imported on first use, so that `--help` stays quick.
"""

from __future__ import annotations

import io
import itertools
from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING, Final, Literal, NamedTuple, Self

from psgdsim.base.output.terminal import FILE_LAYOUT, TextLayout, TextStyle
from psgdsim.base.output.wrapping import min_width, wrap

if TYPE_CHECKING:
    from rich.text import Text

COLUMN_GAP: Final = 2
"""The spaces between two columns."""

MIN_WRAP_WIDTH: Final = 18
"""Cells are not wrapped to fewer characters than this."""


class StyledText(str):
    """A cell or a line that has a style where there is colour."""

    style: TextStyle | None

    def __new__(cls, text: str, style: TextStyle | None = None) -> Self:
        """Give a text a style."""
        styled = super().__new__(cls, text)
        styled.style = style
        return styled


class VerbatimText(StyledText):
    """A cell or a line that is never wrapped, such as a path."""


def style_of(text: str) -> TextStyle | None:
    """Return the style of a cell or a line, if any."""
    return text.style if isinstance(text, StyledText) else None


class TextTable(NamedTuple):
    """Cells of text.

    Attributes:
        head: the names of the columns; empty if the first cell of each row names that row.
        rows: the cells of each row.
        breaks: the indices of the rows that begin a new part.
        right: the indices of the columns that are aligned to the right.
        num_keys: how many of the first columns name a row. If the table is split, each piece repeats the key columns.
        widths: fixed widths of the columns, for a table that is printed row by row.
    """

    head: Sequence[str]
    rows: Sequence[Sequence[str]]
    breaks: Sequence[int] = ()
    right: Sequence[int] = ()
    num_keys: int = 1
    widths: Sequence[int] = ()

    def lines(self, page: TextLayout = FILE_LAYOUT) -> list[str]:
        """Return the table as aligned lines, omitting empty columns.

        Example:
            >>> table = TextTable(["name", "time", "sent in all"], [["ring", "1.5 s", "20 MB"]])
            >>> print(*table.lines(TextLayout(width=12)), sep=" | ")
            name  time | ring  1.5 s |  |       sent | name  in all | ring  20 MB
        """
        pieces = [list(_render_lines(self, columns, page)) for columns in _subtable_columns(self, page.width)]
        return [line for piece in pieces for line in ("", *piece)][1:]


class _ColumnWidths(NamedTuple):
    """A column's position in the table, and the width at each stage of narrowing."""

    position: int
    full_width: int
    cell_width: int
    min_width: int


_FitCheck = Callable[[Sequence[_ColumnWidths]], bool]


def _measure_columns(table: TextTable) -> list[_ColumnWidths]:
    columns = zip(table.head or itertools.repeat(""), zip(*table.rows, strict=True), strict=False)
    measured = [_measure_column(place, head, cells) for place, (head, cells) in enumerate(columns)]
    measured = measured or [_measure_column(place, head, [""]) for place, head in enumerate(table.head)]
    return [column for column in measured if column.full_width]


def _measure_column(place: int, head: str, cells: Sequence[str]) -> _ColumnWidths:
    from rich.cells import cell_len

    longest = max(map(cell_len, cells))
    head_width = min(min_width(head), MIN_WRAP_WIDTH) if len(head) > 2 * MIN_WRAP_WIDTH else _two_line_width(head)
    cell_width = max(longest, head_width)
    # One long word, such as a path, must not force all rows apart: it sticks out of its column instead.
    words = [length for cell in cells if (length := min_width(cell)) <= 2 * MIN_WRAP_WIDTH]
    return _ColumnWidths(
        place, max(longest, cell_len(head)), cell_width, min(cell_width, max(MIN_WRAP_WIDTH, head_width, *words))
    )


def _two_line_width(head: str) -> int:
    """Return the smallest width at which a header takes at most two lines."""
    return next(width for width in itertools.count(min_width(head)) if len(wrap(head, width)) <= 2)


def _total_width(widths: Sequence[int]) -> int:
    return sum(widths) + COLUMN_GAP * (len(widths) - 1)


def _subtable_columns(table: TextTable, width: int) -> list[list[_ColumnWidths]]:
    """Return the columns of each subtable; wrap cells only if that saves a subtable."""
    if table.widths:
        return [[_ColumnWidths(place, fixed, fixed, fixed) for place, fixed in enumerate(table.widths)]]
    columns = _measure_columns(table)
    keys = _key_columns(table, columns, width)
    unwrapped = _split_columns(
        columns, keys, lambda subset: _total_width([column.cell_width for column in subset]) <= width
    )
    wrapped = _split_columns(
        columns, keys, lambda subset: _total_width([column.min_width for column in subset]) <= width
    )
    return unwrapped if len(unwrapped) <= len(wrapped) else wrapped


def _key_columns(table: TextTable, columns: Sequence[_ColumnWidths], width: int) -> list[_ColumnWidths]:
    """Return the columns that stacked tables repeat: the first, and further keys that tell more rows apart."""

    def num_names(subset: Sequence[_ColumnWidths]) -> int:
        return len({tuple(row[key.position] for key in subset) for row in table.rows})

    keys = list(columns[:1])
    for column in columns[1:]:
        extended = [*keys, column]
        leaves_room = _total_width([key.min_width for key in extended]) <= width - MIN_WRAP_WIDTH - COLUMN_GAP
        if column.position < table.num_keys and leaves_room and num_names(extended) > num_names(keys):
            keys = extended
    return keys


def _split_columns(
    columns: Sequence[_ColumnWidths], keys: Sequence[_ColumnWidths], fit: _FitCheck
) -> list[list[_ColumnWidths]]:
    """Divide columns among tables that fit; each has at least one column beside the keys."""
    pieces = [list(columns[:2])]
    for column in columns[2:]:
        if fit([*pieces[-1], column]):
            pieces[-1].append(column)
        else:
            pieces.append([*(key for key in keys if key.position < column.position), column])
    return pieces if columns else []


def _fit_widths(columns: Sequence[_ColumnWidths], width: int) -> list[int]:
    """Wrap the heads that gain the most, then narrow the widest cells, until the columns fit."""
    widths = [column.full_width for column in columns]
    for i in sorted(range(len(columns)), key=lambda i: columns[i].cell_width - columns[i].full_width):
        if _total_width(widths) > width:
            widths[i] = columns[i].cell_width
    while _total_width(widths) > width and (
        wide := [i for i, column in enumerate(columns) if widths[i] > column.min_width]
    ):
        widths[max(wide, key=widths.__getitem__)] -= 1
    return widths


def _render_lines(table: TextTable, columns: Sequence[_ColumnWidths], page: TextLayout) -> Iterator[str]:
    from rich.console import Console
    from rich.table import Table as RichTable

    console = Console(file=io.StringIO(), force_jupyter=False)
    widths = _fit_widths(columns, page.width)

    def draw_row(row: Sequence[str], vertical: Literal["top", "bottom"]) -> Iterator[str]:
        cells = [_wrap_cell(row[column.position], width, page) for column, width in zip(columns, widths, strict=True)]
        for part, part_widths in _split_at_overflow(cells, widths):
            grid = RichTable.grid(padding=(0, COLUMN_GAP, 0, 0), pad_edge=True)  # else rich 13 widens the last column
            for column, width in zip(columns, part_widths, strict=False):
                grid.add_column(
                    width=width, justify="right" if column.position in table.right else "left", vertical=vertical
                )
            grid.add_row(*part)
            options = console.options.update_width(_total_width(part_widths) + COLUMN_GAP)
            for line in console.render_lines(grid, options, pad=False):
                yield "".join(style.render(text) if style else text for text, style, _ in line).rstrip()

    if table.head:
        yield from draw_row([StyledText(name, "head") for name in table.head], "bottom")
    for index, row in enumerate(table.rows):
        if index in table.breaks:
            yield ""
        yield from draw_row(row, "top")


def _wrap_cell(cell: str, width: int, page: TextLayout) -> Text:
    """Return a wrapped and coloured cell; brackets are not treated as markup."""
    from rich.text import Text

    lines = cell.expandtabs().splitlines()
    if not isinstance(cell, VerbatimText):
        lines = [piece for line in lines for piece in wrap(line, width)]
    return Text.from_ansi(page.apply_style("\n".join(lines), style_of(cell)), no_wrap=True)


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
