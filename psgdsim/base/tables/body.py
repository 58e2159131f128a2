"""The rows below the header of a spreadsheet's table: leave out those that are no data, and parse the numbers."""

from __future__ import annotations

import collections
import contextlib
import itertools
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final, TypeVar

from psgdsim.base.lazy import np
from psgdsim.base.system.limits import address_limit, num_cores
from psgdsim.base.tables.buffers import (
    characters,
    from_mask,
    from_texts,
    import_pyarrow,
    to_mask,
    to_numpy,
    with_characters,
)
from psgdsim.base.tables.cells import (
    MISSING_TEXT,
    TOTAL_LABELS,
    Cells,
    ParsedTexts,
    TableChunk,
    TableReadOptions,
    as_numbers,
)

TextColumns = list[Any]
"""Consecutive rows, as an array of pyarrow's strings for each column."""

_MAX_THREADS: Final = 4
"""More would wait for the one that stores the rows, each with a block in memory."""

_NUM_TRIAL_CELLS: Final = 8
"""The first cells of a chunk, which show whether a column has words."""

_PLAIN_NUMBERS: Final = {
    ".": r"^[+-]?(\d+|\d{1,3}(,\d{3})+)(\.\d+)?([eE][+-]?\d+)?$",
    ",": r"^[+-]?(\d+|\d{1,3}(\.\d{3})+)(,\d+)?([eE][+-]?\d+)?$",
    "": r"^[+-]?\d+$",
}
"""By decimal mark, the numbers that pyarrow reads once the marks of thousands are gone."""

_T = TypeVar("_T")
_U = TypeVar("_U")


def map_ahead(function: Callable[[_T], _U], items: Iterable[_T]) -> Iterator[_U]:
    """Like `map`, but computes a few results ahead on other cores; a small table, of one item, starts no thread."""
    items = iter(items)
    yield from map(function, itertools.islice(items, 1))
    num_threads = min(num_cores(), _MAX_THREADS)
    if num_threads == 1 or address_limit() is not None:  # each thread reserves addresses for a stack and a heap
        yield from map(function, items)
        return
    with ThreadPoolExecutor(num_threads) as pool:
        futures = (pool.submit(function, item) for item in items)
        pending = collections.deque(itertools.islice(futures, num_threads))
        while pending:
            result = pending.popleft().result()
            pending.extend(itertools.islice(futures, 1))
            yield result


def to_chunks(
    tables: Iterable[TextColumns], titles: Sequence[str], mark: str, options: TableReadOptions
) -> Iterator[TableChunk]:
    """Yield the rows that are data, without the columns that have no title."""

    def to_cells(title: str, column: Any) -> Cells:
        is_numeric = options.is_numeric is not None and options.is_numeric(title) and options.is_wanted(title)
        numbers = _parse_numbers(column, mark) if is_numeric else None
        return ParsedTexts(column, numbers, keeps_blanks=options.keeps_blanks)

    def to_chunk(table: TextColumns) -> TableChunk:
        columns = {title: to_cells(title, column) for title, column in zip(titles, table, strict=True) if title}
        return TableChunk(columns, mark, MISSING_TEXT, has_serial_dates=True)

    return map_ahead(to_chunk, _data_rows(tables, titles, options))


def marked_digits(column: Any) -> list[str]:
    """Return the distinct cells that have a point or a comma beside a digit, and are neither words nor times."""
    compute = import_pyarrow().compute
    no_word = "[^A-DF-Za-df-z:]*"
    is_marked = compute.match_substring_regex(column, rf"^{no_word}(\d[.,]|[.,]\d){no_word}$")
    return list(column.filter(is_marked).unique().to_pylist())


def is_one_of(column: Any, texts: Collection[str], *, ignores_case: bool = False) -> np.ndarray:
    """Return whether each cell is one of some texts, but for surrounding blanks."""
    compute = import_pyarrow().compute
    cells = compute.utf8_trim_whitespace(column)
    wanted = from_texts(list(texts))
    if ignores_case:
        cells = compute.utf8_lower(cells)
        wanted = compute.utf8_lower(wanted)
    return to_mask(compute.is_in(cells, wanted))


def _data_rows(
    tables: Iterable[TextColumns], titles: Sequence[str], options: TableReadOptions
) -> Iterator[TextColumns]:
    """Drop empty rows, repeated headers, and a last row that is the only row labelled as a total."""
    has_words = len(titles) > 1 and not all(title.isdigit() for title in titles if title)
    num_totals = 0
    last: TextColumns = []
    for table in tables:
        rows = table
        if is_one_of(rows[0], ["", titles[0], *TOTAL_LABELS], ignores_case=True).any():  # spares most chunks the rest
            rows = _without(rows, _is_row(rows, [""] * len(titles)))
            if has_words and (is_header := _is_row(rows, titles)).any():
                options.on_drop("repeated header", int(is_header.sum()))
                rows = _without(rows, is_header)
            num_totals += is_one_of(rows[0], TOTAL_LABELS, ignores_case=True).sum()
        if len(rows[0]):
            yield from filter(None, [last])
            last = rows
    if num_totals == 1 and is_one_of(last[0], TOTAL_LABELS, ignores_case=True)[-1]:
        options.on_drop("row of totals", 1)
        last = _without(last, np.arange(len(last[0])) == len(last[0]) - 1)
    if last and len(last[0]):
        yield last


def _is_row(table: TextColumns, cells: Sequence[str]) -> np.ndarray:
    """Return whether each row has just these cells."""
    is_equal = np.ones(len(table[0]), bool)
    for column, cell in zip(table, cells, strict=True):
        if not is_equal.any():
            break
        is_equal &= is_one_of(column, [cell])
    return is_equal


def _without(table: TextColumns, is_dropped: np.ndarray) -> TextColumns:
    if not is_dropped.any():
        return table
    is_kept = from_mask(~is_dropped)
    return [column.filter(is_kept) for column in table]


def _parse_numbers(column: Any, mark: str) -> np.ndarray | None:
    """Return the cells as `as_numbers` does, but many times as fast; None if one is no number."""
    has_only_digits = not characters(column).translate(None, f"0123456789+-eE{mark}".encode())
    with contextlib.suppress(ValueError):  # an empty cell, or a dash
        if has_only_digits:
            return _cast(column, mark)
    try:
        as_numbers(list(map(str.strip, column[:_NUM_TRIAL_CELLS].to_pylist())), mark)
    except ValueError:
        return None
    compute = import_pyarrow().compute
    column = compute.utf8_trim_whitespace(column)
    is_plain = to_mask(compute.match_substring_regex(column, _PLAIN_NUMBERS[mark]))
    plain = column.filter(from_mask(is_plain))
    thousands = "." if mark == "," else ","
    if thousands.encode() in characters(plain):
        plain = compute.replace_substring(plain, thousands, "")
    numbers = np.empty(len(column))
    try:
        numbers[is_plain] = _cast(plain, mark)
        numbers[~is_plain] = as_numbers(ParsedTexts(column).where(~is_plain), mark)
    except ValueError:
        return None
    return numbers


def _cast(column: Any, mark: str) -> np.ndarray:
    if mark == ",":
        column = with_characters(column, characters(column).replace(b",", b"."))
    return to_numpy(column.cast("float64"), "float64")
