"""Parse the body of a large, regular text table with pyarrow, once psgdsim has detected the layout.

The result is the same as with the Python readers. Any input that the Python readers treat specially raises
`IrregularTable`, and the caller then reads the whole table in Python.
"""

from __future__ import annotations

import functools
import importlib.util
import re
import unicodedata
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any, Final

from psgdsim.base.lazy import np
from psgdsim.base.tables import cells
from psgdsim.base.tables.cells import (
    MISSING_NUMBER,
    MISSING_TEXT,
    Cells,
    TableChunk,
    TableReadOptions,
    columns_from_array,
    has_long_ids,
    is_number,
)
from psgdsim.base.tables.dialect import TableDialect
from psgdsim.base.tables.lines import MAX_LINE, TextFileLines

MIN_NBYTES: Final = 2**20
"""Smaller files are read in the time that it takes to import pyarrow."""

_NUM_BLOCKS: Final = 4
"""The number of blocks in one chunk, which are parsed in parallel."""

_NULLS: Final = sorted(
    {form for marker in MISSING_NUMBER for form in (marker, marker.upper(), marker.title())} | {"NaN"}
)
_QUOTING: Final = re.compile(r'^"|[\r\n]')
_PLAIN_NUMBER: Final = re.compile(r"[+-]?(\d+[.,]?\d*|[.,]\d+)([eE][+-]?\d+)?", re.ASCII)


class IrregularTable(Exception):
    """A table needs the readers in Python."""


def can_parse(lines: TextFileLines, options: TableReadOptions) -> bool:
    """Whether pyarrow is allowed by the caller and worth trying."""
    is_large = lines.encoding.startswith("utf-8") and lines.nbytes >= MIN_NBYTES
    return options.is_numeric is not None and is_large and importlib.util.find_spec("pyarrow") is not None


def parse_delimited(
    lines: TextFileLines,
    dialect: TableDialect,
    titles: list[str],
    mark: str,
    totals: Collection[str],
    options: TableReadOptions,
) -> Iterator[TableChunk]:
    """Yield the rows below the header; a first cell in `totals` may mark a row that is no data."""
    from pyarrow import csv

    def is_numeric(i: int) -> bool:
        head = (row.cells[i] for row in dialect.head[dialect.start :] if i < len(row.cells))
        is_plain = all(_PLAIN_NUMBER.fullmatch(cell) or cell.lower() in MISSING_NUMBER for cell in head)
        return is_plain and options.is_numeric is not None and options.is_numeric(titles[i])

    types = {str(i): "float64" if is_numeric(i) else "string" for i in range(len(titles))}
    parse = functools.partial(
        csv.read_csv,
        read_options=csv.ReadOptions(column_names=list(types), block_size=cells.CHUNK_NBYTES),
        parse_options=csv.ParseOptions(delimiter=dialect.separator),
        convert_options=csv.ConvertOptions(column_types=types, null_values=_NULLS, decimal_point=mark),
    )
    for table in _parse_blocks(lines, dialect.head[dialect.start - 1].line if dialect.start else 0, parse):
        columns = [_column_to_cells(column, mark) for column in table.columns]
        _check_rows(columns, titles[0], totals)
        yield TableChunk(
            {title: column for title, column in zip(titles, columns, strict=True) if title}, mark, MISSING_TEXT
        )


def _parse_blocks(lines: TextFileLines, num_skipped: int, parse: Any) -> Iterator[Any]:
    """Yield the pyarrow table that `parse` returns for each block of whole lines."""
    import pyarrow

    is_empty = True
    with lines.open_binary() as file:
        if any(b"\r" in file.readline(MAX_LINE).rstrip() for _ in range(num_skipped)):
            raise IrregularTable
        while block := file.read(_NUM_BLOCKS * cells.CHUNK_NBYTES) + file.readline(MAX_LINE):
            is_empty = False
            yield parse(pyarrow.BufferReader(block))
    if is_empty:
        raise IrregularTable


def _column_to_cells(column: Any, mark: str) -> Cells:
    if column.type == "float64":
        return _column_to_floats(column)
    coded = column.combine_chunks().dictionary_encode()
    texts = [unicodedata.normalize("NFC", text).strip() for text in coded.dictionary.to_pylist()]
    other_mark = "," if mark == "." else "."
    if any(_QUOTING.search(text) or (other_mark in text and is_number(text)) for text in texts):
        raise IrregularTable
    return list(map(texts.__getitem__, _to_numpy(coded.indices, "int32").tolist()))


def _column_to_floats(column: Any) -> np.ndarray:
    column = column if column.type == "float64" else column.cast("float64")  # a cast imports pyarrow.compute
    return np.concatenate([_to_numpy(chunk, "float64") for chunk in column.chunks] or [np.zeros(0)])


def _to_numpy(array: Any, dtype: str) -> np.ndarray:
    """Return an array of numbers with NaN for null; pyarrow's own `to_numpy` imports pandas, which takes a while."""
    if not len(array):
        return np.zeros(0, dtype)
    validity, data = array.buffers()
    span = slice(array.offset, array.offset + len(array))
    values = np.frombuffer(data, dtype, span.stop)[span]
    if not array.null_count:
        return values
    return np.where(np.unpackbits(np.frombuffer(validity, np.uint8), bitorder="little")[span], values, np.nan)


def _check_rows(columns: Sequence[Cells], first_title: str, totals: Collection[str]) -> None:
    """Raise `IrregularTable` if a row may be blank, a comment, a repeated header or a total."""
    if isinstance(columns[0], list):
        for text in set(columns[0]):
            if text.startswith(("#", "```")) or text.lower() in totals or (text and text == first_title):
                raise IrregularTable
    is_blank: Any = np.True_
    for column in columns:
        is_blank = is_blank & (np.equal(np.array(column, object), "") if isinstance(column, list) else np.isnan(column))
        if not is_blank.any():
            return
    raise IrregularTable


def parse_json_lines(
    lines: TextFileLines, firsts: Mapping[str, Any], options: TableReadOptions
) -> Iterator[TableChunk]:
    """Yield the rows of a file whose keys are all in `firsts`, with values of the same types as there."""
    import pyarrow.json

    schema = pyarrow.schema({name: _arrow_type(value) for name, value in firsts.items()})
    parse = functools.partial(
        pyarrow.json.read_json,
        read_options=pyarrow.json.ReadOptions(block_size=cells.CHUNK_NBYTES),
        parse_options=pyarrow.json.ParseOptions(schema, unexpected_field_behavior="error"),
    )
    for table in _parse_blocks(lines, 0, parse):
        columns: dict[str, Cells] = {}
        for name, first in firsts.items():
            columns |= _convert_json_column(name, table[name], first) if options.is_wanted(name) else [(name, ())]
        yield TableChunk(columns)


def _arrow_type(value: Any) -> Any:
    import pyarrow

    if type(value) is list and value and all(type(item) in (int, float) for item in value):
        return pyarrow.list_(pyarrow.float64())
    if (name := {bool: "bool", int: "float64", float: "float64", str: "string"}.get(type(value))) is None:
        raise IrregularTable
    return pyarrow.type_for_alias(name)


def _convert_json_column(name: str, column: Any, first: Any) -> Iterator[tuple[str, Cells]]:
    if type(first) is str and column.null_count < len(column):
        return iter([(name, [text or "" for text in column.to_pylist()])])
    if type(first) is list:
        lists = column.combine_chunks()
        if lists.value_lengths().unique().to_pylist() != [len(first)]:
            raise IrregularTable
        return columns_from_array(name, _to_numpy(lists.flatten(), "float64").reshape(-1, len(first)))
    if has_long_ids(numbers := _column_to_floats(column)):
        raise IrregularTable
    return iter([(name, numbers)])
