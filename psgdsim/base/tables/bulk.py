"""Parse the body of a large, regular text table with pyarrow, once psgdsim has detected its layout.

The result equals that of the readers in Python. Anything that those treat specially raises `Irregular`, and the caller
then reads the whole table with them.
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
from psgdsim.base.tables.cells import MISSING, NO_TEXT, Cells, Options, Piece, has_long_ids, is_number, of_array
from psgdsim.base.tables.dialect import Dialect
from psgdsim.base.tables.lines import MAX_LINE, Lines

MIN_NBYTES: Final = 2**20
"""Smaller files are read in the time that it takes to import pyarrow."""

_NUM_BLOCKS: Final = 4
"""The number of blocks in one chunk; they are parsed in parallel."""

_NULLS: Final = sorted({form for each in MISSING for form in (each, each.upper(), each.title())} | {"NaN"})
_QUOTING: Final = re.compile(r'^"|[\r\n]')
_PLAIN: Final = re.compile(r"[+-]?(\d+[.,]?\d*|[.,]\d+)([eE][+-]?\d+)?", re.ASCII)


class Irregular(Exception):
    """A table needs the readers in Python."""


def is_possible(lines: Lines, options: Options) -> bool:
    """Whether the caller allows pyarrow, and it is worth trying."""
    is_large = lines.encoding.startswith("utf-8") and lines.nbytes >= MIN_NBYTES
    return options.is_numeric is not None and is_large and importlib.util.find_spec("pyarrow") is not None


def delimited(
    lines: Lines, found: Dialect, titles: list[str], mark: str, totals: Collection[str], options: Options
) -> Iterator[Piece]:
    """Yield the rows below the header; a first cell in `totals` may mark a row that is no data."""
    from pyarrow import csv

    def is_numeric(i: int) -> bool:
        head = (row.cells[i] for row in found.head[found.start :] if i < len(row.cells))
        is_plain = all(_PLAIN.fullmatch(cell) or cell.lower() in MISSING for cell in head)
        return is_plain and options.is_numeric is not None and options.is_numeric(titles[i])

    types = {str(i): "float64" if is_numeric(i) else "string" for i in range(len(titles))}
    parse = functools.partial(
        csv.read_csv,
        read_options=csv.ReadOptions(column_names=list(types), block_size=cells.PIECE_NBYTES),
        parse_options=csv.ParseOptions(delimiter=found.separator),
        convert_options=csv.ConvertOptions(column_types=types, null_values=_NULLS, decimal_point=mark),
    )
    for table in _tables(lines, found.head[found.start - 1].line if found.start else 0, parse):
        columns = [_cells(column, mark) for column in table.columns]
        _check_rows(columns, titles[0], totals)
        yield Piece({title: each for title, each in zip(titles, columns, strict=True) if title}, mark, NO_TEXT)


def _tables(lines: Lines, num_skipped: int, parse: Any) -> Iterator[Any]:
    """Yield the pyarrow table that `parse` returns for each block of whole lines."""
    import pyarrow

    is_empty = True
    with lines.binary() as file:
        if any(b"\r" in file.readline(MAX_LINE).rstrip() for _ in range(num_skipped)):
            raise Irregular
        while block := file.read(_NUM_BLOCKS * cells.PIECE_NBYTES) + file.readline(MAX_LINE):
            is_empty = False
            yield parse(pyarrow.BufferReader(block))
    if is_empty:
        raise Irregular


def _cells(column: Any, mark: str) -> Cells:
    if column.type == "float64":
        return _numbers(column)
    coded = column.combine_chunks().dictionary_encode()
    texts = [unicodedata.normalize("NFC", text).strip() for text in coded.dictionary.to_pylist()]
    other_mark = "," if mark == "." else "."
    if any(_QUOTING.search(text) or (other_mark in text and is_number(text)) for text in texts):
        raise Irregular
    return list(map(texts.__getitem__, _values(coded.indices, "int32").tolist()))


def _numbers(column: Any) -> np.ndarray:
    column = column if column.type == "float64" else column.cast("float64")  # a cast imports pyarrow.compute
    return np.concatenate([_values(chunk, "float64") for chunk in column.chunks] or [np.zeros(0)])


def _values(array: Any, dtype: str) -> np.ndarray:
    """Return an array of numbers with NaN for null; pyarrow's own `to_numpy` imports pandas, which takes a while."""
    if not len(array):
        return np.zeros(0, dtype)
    validity, data = array.buffers()
    places = slice(array.offset, array.offset + len(array))
    values = np.frombuffer(data, dtype, places.stop)[places]
    if not array.null_count:
        return values
    return np.where(np.unpackbits(np.frombuffer(validity, np.uint8), bitorder="little")[places], values, np.nan)


def _check_rows(columns: Sequence[Cells], first_title: str, totals: Collection[str]) -> None:
    """Raise `Irregular` if a row may be blank, a comment, a repeated header or a total."""
    if isinstance(columns[0], list):
        for text in set(columns[0]):
            if text.startswith(("#", "```")) or text.lower() in totals or (text and text == first_title):
                raise Irregular
    is_blank: Any = np.True_
    for each in columns:
        is_blank = is_blank & (np.equal(np.array(each, object), "") if isinstance(each, list) else np.isnan(each))
        if not is_blank.any():
            return
    raise Irregular


def json_lines(lines: Lines, firsts: Mapping[str, Any], options: Options) -> Iterator[Piece]:
    """Yield the rows of a file whose keys are all in `firsts`, with values of the same types as there."""
    import pyarrow.json

    schema = pyarrow.schema({name: _type_of(value) for name, value in firsts.items()})
    parse = functools.partial(
        pyarrow.json.read_json,
        read_options=pyarrow.json.ReadOptions(block_size=cells.PIECE_NBYTES),
        parse_options=pyarrow.json.ParseOptions(schema, unexpected_field_behavior="error"),
    )
    for table in _tables(lines, 0, parse):
        columns: dict[str, Cells] = {}
        for name, first in firsts.items():
            columns |= _of_json(name, table[name], first) if options.is_wanted(name) else [(name, ())]
        yield Piece(columns)


def _type_of(value: Any) -> Any:
    import pyarrow

    if type(value) is list and value and all(type(each) in (int, float) for each in value):
        return pyarrow.list_(pyarrow.float64())
    if (name := {bool: "bool", int: "float64", float: "float64", str: "string"}.get(type(value))) is None:
        raise Irregular
    return pyarrow.type_for_alias(name)


def _of_json(name: str, column: Any, first: Any) -> Iterator[tuple[str, Cells]]:
    if type(first) is str and column.null_count < len(column):
        return iter([(name, [text or "" for text in column.to_pylist()])])
    if type(first) is list:
        lists = column.combine_chunks()
        if lists.value_lengths().unique().to_pylist() != [len(first)]:
            raise Irregular
        return of_array(name, _values(lists.flatten(), "float64").reshape(-1, len(first)))
    if has_long_ids(numbers := _numbers(column)):
        raise Irregular
    return iter([(name, numbers)])
