"""Tables in JSON: an object in each line, an array of rows, the layouts of pandas, or LEAF's clients."""

from __future__ import annotations

import itertools
import json
import re
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any, Final

import pydantic_core

from psgdsim.base.errors import format_value
from psgdsim.base.tables import cells, leaf
from psgdsim.base.tables.cells import (
    HEADER_GUESS,
    NO_HEADER_GUESS,
    Cells,
    TableChunk,
    TableReadOptions,
    columns_from_values,
)
from psgdsim.base.tables.lines import MAX_LINE, TextFileLines, chunk_rows

LINE_SUFFIXES: Final = frozenset({".jsonl", ".ndjson"})
SUFFIXES: Final = LINE_SUFFIXES | {".json"}

MAX_DOCUMENT: Final = 2**30
"""The longest file that is one JSON value, and so is read at once [character]."""

_BLOCK_LENGTH: Final = 2**22
"""A longer array of objects is read in blocks of this length [character]."""

_LINES_LENGTH: Final = 2**16
"""JSON lines are parsed in blocks of this length, whose objects fit the CPU's cache [character]."""

_ARRAY_START: Final = re.compile(r"\s*\[\s*\{")
_AFTER_ROW: Final = re.compile(r"\s*(?:(,)\s*(?=\S)|\]\s*\Z)")

_Record = dict[str, Any]
_RecordSource = Callable[[], Iterable[tuple[_Record, int]]]
"""Returns the rows anew in each call, each with an approximate size [byte]."""


def read_chunks(path: Path, options: TableReadOptions) -> Iterator[TableChunk]:
    """Yield the rows of a file; each key that occurs in any row is a column."""
    try:
        lines = TextFileLines(path)
        if _is_long_array(lines):
            yield from _records_to_chunks(lambda: _iter_json_array(lines), options)
            return
        document = None if _is_json_lines(path, lines) else parse_document(lines)
        if document is None:
            yield from _records_to_chunks(lambda: _iter_json_lines(lines), options)
        elif type(document) is dict and type(document.get("user_data")) is dict:
            yield from _leaf_chunks(document["user_data"], options)
        else:
            yield from _records_to_chunks(_record_source(_document_records(document, options)), options)
    except ValueError as error:
        raise ValueError(f"{path}:{error}") from None


def _first_values(records: Iterable[tuple[_Record, int]]) -> _Record:
    """Return the first value of each key that is not null."""
    firsts: _Record = {}
    settled: set[str] = set()
    for record, _ in records:
        if not settled.issuperset(record):
            firsts |= {name: value for name, value in record.items() if name not in settled}
            settled.update(name for name, value in record.items() if value is not None)
    return firsts


def _records_to_chunks(records: _RecordSource, options: TableReadOptions) -> Iterator[TableChunk]:
    firsts = _first_values(records())
    for chunk in chunk_rows(records()):
        columns: dict[str, Cells] = {}
        for name, first in firsts.items():
            values: list[Any] = list(map(dict.get, chunk, itertools.repeat(name)))
            if options.keeps_values:
                columns[name] = values
                continue
            columns |= columns_from_values(name, values, first) if options.is_wanted(name) else [(name, ())]
        yield TableChunk(columns)


def _is_json_lines(path: Path, lines: TextFileLines) -> bool:
    begin = lines.read_head().lstrip()
    first, _, rest = begin.partition("\n")
    if LINE_SUFFIXES & {*map(str.lower, path.suffixes)}:
        return not begin.startswith("[")
    return bool(rest.strip()) and type(_parse_json(first)) is dict


def _parse_json(text: str) -> Any:
    """Return the value in a text; None if there is none."""
    try:
        return json.loads(text)
    except (ValueError, RecursionError):
        return None


def _iter_json_lines(lines: TextFileLines) -> Iterator[tuple[_Record, int]]:
    first_number = 1
    for block in lines.read_in_blocks(min(cells.CHUNK_NBYTES, _LINES_LENGTH)):
        texts = block.removesuffix("\n").split("\n")
        filled = list(filter(str.strip, texts))
        records = _parse_lines_at_once(filled)
        if not _is_list_of(records, dict) or len(records) != len(filled):
            records = [_parse_line(number, text) for number, text in enumerate(texts, first_number) if text.strip()]
        yield from zip(records, map(len, filled), strict=True)
        first_number += len(texts)


def _parse_lines_at_once(texts: list[str]) -> Any:
    """Return the values in lines, several times as fast as `json` does; None after an error, whose line is unknown."""
    try:
        return pydantic_core.from_json(f"[{','.join(texts)}]", cache_strings="keys")
    except ValueError:
        return None


def _parse_line(number: int, text: str) -> _Record:
    record: _Record = _parse_json(text)
    if type(record) is not dict:
        raise ValueError(f"{number}: expected an object of JSON in each line; got {format_value(text.strip())}")
    return record


def _is_long_array(lines: TextFileLines) -> bool:
    """Return whether a file is an array of objects that would take much memory as one document."""
    return bool(_ARRAY_START.match(lines.read_head())) and len(lines.read_head(_BLOCK_LENGTH)) == _BLOCK_LENGTH


def _iter_json_array(lines: TextFileLines) -> Iterator[tuple[_Record, int]]:
    """Yield the objects of an array, with little more than one object in memory."""
    decode = json.JSONDecoder().raw_decode
    with lines.open_text() as file:
        text, num_lines = file.read(_BLOCK_LENGTH), 1
        offset = text.index("{")
        while True:
            try:
                record, end = decode(text, offset)
            except (json.JSONDecodeError, RecursionError):
                record, end = None, offset
            after = _AFTER_ROW.match(text, end) if type(record) is dict else None
            if after is not None and after[1]:
                yield record, end - offset
                offset = after.end()
            elif len(text) - offset < MAX_LINE and (more := file.read(max(_BLOCK_LENGTH, len(text) - offset))):
                num_lines += text.count("\n", 0, offset)
                text, offset = text[offset:] + more, 0
            elif after is not None:
                yield record, end - offset
                return
            else:
                break
    line = num_lines + text.count("\n", 0, offset)
    raise ValueError(
        f"{line}: expected an object of JSON, and then a comma or the end; got "
        f"{format_value(text[offset : offset + 99])}"
    )


def parse_document(lines: TextFileLines, convert: Callable[[_Record], Any] | None = None) -> Any:
    """Return the one value in a file, with `convert` applied to each object; None if there are several."""
    if lines.is_longer_than(MAX_DOCUMENT):
        raise ValueError(f" expected a JSON document of at most {MAX_DOCUMENT} characters: save it as JSON lines")
    try:
        return json.loads(lines.read_head(MAX_DOCUMENT), object_hook=convert)
    except json.JSONDecodeError as error:
        if error.msg == "Extra data":
            return None
        raise ValueError(f"{error.lineno}:{error.colno}: expected JSON: {error.msg}") from None
    except RecursionError:
        raise ValueError(" expected a table; the JSON is nested too deeply") from None


def _record_source(rows: list[_Record]) -> _RecordSource:
    nbytes = len(str(rows[:1]))
    return lambda: ((row, nbytes) for row in rows)


def _leaf_chunks(users: _Record, options: TableReadOptions) -> Iterator[TableChunk]:
    options.on_guess("the format is LEAF's, with its users as groups")
    first = next(leaf.records(users, options), {})
    if options.text == "x" and leaf.is_text_list(first.get("x")):
        options.on_guess(f"the text is the whole list x; x.1 to x.{len(first['x'])} are its fields")
    nbytes = len(str([first]))
    literal = ("y",) if type(first.get("x")) is str and leaf.has_character_targets(users) else ()
    for chunk in _records_to_chunks(lambda: ((row, nbytes) for row in leaf.records(users, options)), options):
        yield chunk._replace(target="y", group="user", literal=literal)


def _document_records(document: Any, options: TableReadOptions) -> list[_Record]:
    if _is_list_of(document, dict):
        return list(document)
    if _is_list_of(document, list):
        return _records_from_lists(document, options)
    if type(document) is not dict:
        raise ValueError(" expected a JSON array of objects or of arrays; it holds other values")
    if type(document.get("columns")) is list and _is_list_of(document.get("data"), list):
        return _zip_with_titles(document["columns"], document["data"])
    tables = [key for key, value in document.items() if value and _is_list_of(value, dict)]
    if len(tables) == 1:
        options.on_guess(f"the rows are those under the key {format_value(tables[0])}")
        return list(document[tables[0]])
    values = list(document.values())
    if not tables and _is_list_of(values, list) and len({*map(len, values)}) == 1:
        return _zip_with_titles(list(document), list(zip(*values, strict=True)))
    if _is_list_of(values, dict) and len({frozenset(item) for item in values}) == 1:
        is_by_row = all(map(str.isdigit, document)) and not all(map(str.isdigit, values[0]))
        options.on_guess(f"each key of the JSON object is a {'row' if is_by_row else 'column'}")
        return values if is_by_row else [{name: item[row] for name, item in document.items()} for row in values[0]]
    keys = format_value(", ".join(document))
    raise ValueError(f" expected one table: a JSON array of rows, or an object of columns; got the keys {keys}")


def _is_list_of(value: Any, kind: type) -> bool:
    return type(value) is list and all(type(item) is kind for item in value)


def _records_from_lists(rows: list[list[Any]], options: TableReadOptions) -> list[_Record]:
    has_header = options.header
    if has_header is None:
        has_header = _is_list_of(rows[0], str) and not all(_is_list_of(row, str) for row in rows[1:])
        options.on_guess(HEADER_GUESS if has_header else NO_HEADER_GUESS)
    return (
        _zip_with_titles(rows[0], rows[1:]) if has_header else _zip_with_titles(list(range(1, len(rows[0]) + 1)), rows)
    )


def _zip_with_titles(titles: list[Any], rows: list[Any]) -> list[_Record]:
    if bad_row := next((i for i, row in enumerate(rows, start=1) if len(row) != len(titles)), None):
        raise ValueError(
            f" row {bad_row}: expected {len(titles)} values, as other rows have; got {len(rows[bad_row - 1])}"
        )
    return [dict(zip(map(str, titles), row, strict=True)) for row in rows]
