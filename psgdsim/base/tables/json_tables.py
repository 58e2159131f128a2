"""Tables in JSON: an object in each line, an array of rows, the layouts of pandas, or LEAF's clients."""

from __future__ import annotations

import itertools
import json
import re
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any, Final

from psgdsim.base.errors import shown
from psgdsim.base.tables import bulk, leaf
from psgdsim.base.tables.cells import Cells, Options, Piece, of_values
from psgdsim.base.tables.lines import MAX_LINE, Lines, in_pieces

LINE_SUFFIXES: Final = frozenset({".jsonl", ".ndjson"})
SUFFIXES: Final = LINE_SUFFIXES | {".json"}

MAX_DOCUMENT: Final = 2**30
"""The longest file that is one JSON value, and so is read at once [character]."""

_BLOCK: Final = 2**22
"""A longer array of objects is read in blocks of this length [character]."""

_ARRAY: Final = re.compile(r"\s*\[\s*\{")
_AFTER_ROW: Final = re.compile(r"\s*(?:(,)\s*(?=\S)|\]\s*\Z)")

_HEAD: Final = 200
"""The rows that decide the keys and their types for pyarrow."""

_Record = dict[str, Any]
_Records = Callable[[], Iterable[tuple[_Record, int]]]
"""Returns the rows anew in each call, each with about its size [byte]."""


def pieces(path: Path, options: Options) -> Iterator[Piece]:
    """Yield the rows of a file; each key that some row has is a column."""
    try:
        lines = Lines(path)
        if _is_long_array(lines):
            yield from _pieces(lambda: _in_array(lines), options)
            return
        document = None if _has_lines(path, lines) else document_in(lines)
        if document is None and bulk.is_possible(lines, options):
            yield from bulk.json_lines(lines, _firsts(itertools.islice(_in_lines(lines), _HEAD)), options)
        elif document is None:
            yield from _pieces(lambda: _in_lines(lines), options)
        elif type(document) is dict and type(document.get("user_data")) is dict:
            yield from _of_leaf(document["user_data"], options)
        else:
            yield from _pieces(_sized(_rows_of(document, options)), options)
    except ValueError as error:
        raise ValueError(f"{path}:{error}") from None


def _firsts(records: Iterable[tuple[_Record, int]]) -> _Record:
    """Return the first value of each key that is not null."""
    firsts: _Record = {}
    for record, _ in records:
        firsts |= {name: value for name, value in record.items() if firsts.get(name) is None}
    return firsts


def _pieces(records: _Records, options: Options) -> Iterator[Piece]:
    firsts = _firsts(records())
    for some in in_pieces(records()):
        columns: dict[str, Cells] = {}
        for name, first in firsts.items():
            values: list[Any] = [each.get(name) for each in some]
            if options.keeps_values:
                columns[name] = values
                continue
            columns |= of_values(name, values, first) if options.is_wanted(name) else [(name, ())]
        yield Piece(columns)


def _has_lines(path: Path, lines: Lines) -> bool:
    begin = lines.begin().lstrip()
    first, _, rest = begin.partition("\n")
    if LINE_SUFFIXES & {*map(str.lower, path.suffixes)}:
        return not begin.startswith("[")
    return bool(rest.strip()) and _object_in(first) is not None


def _object_in(line: str) -> _Record | None:
    try:
        record = json.loads(line)
    except (ValueError, RecursionError):
        return None
    return record if type(record) is dict else None


def _in_lines(lines: Lines) -> Iterator[tuple[_Record, int]]:
    for number, line in enumerate(lines, start=1):
        if line.isspace():
            continue
        if (record := _object_in(line)) is None:
            raise ValueError(f"{number}: expected an object of JSON in each line; got {shown(line.strip())}")
        yield record, len(line)


def _is_long_array(lines: Lines) -> bool:
    """Return whether a file is an array of objects that would take much memory as one document."""
    return bool(_ARRAY.match(lines.begin())) and len(lines.begin(_BLOCK)) == _BLOCK


def _in_array(lines: Lines) -> Iterator[tuple[_Record, int]]:
    """Yield the objects of an array, with little more than one of them in memory."""
    decode = json.JSONDecoder().raw_decode
    with lines.opened() as file:
        text, num_lines = file.read(_BLOCK), 1
        at = text.index("{")
        while True:
            try:
                record, end = decode(text, at)
            except (json.JSONDecodeError, RecursionError):
                record, end = None, at
            after = _AFTER_ROW.match(text, end) if type(record) is dict else None
            if after is not None and after[1]:
                yield record, end - at
                at = after.end()
            elif len(text) - at < MAX_LINE and (more := file.read(max(_BLOCK, len(text) - at))):
                num_lines += text.count("\n", 0, at)
                text, at = text[at:] + more, 0
            elif after is not None:
                yield record, end - at
                return
            else:
                break
    line = num_lines + text.count("\n", 0, at)
    raise ValueError(
        f"{line}: expected an object of JSON, and then a comma or the end; got {shown(text[at : at + 99])}"
    )


def document_in(lines: Lines, convert: Callable[[_Record], Any] | None = None) -> Any:
    """Return the one value in a file, with `convert` applied to each object; None if there are several."""
    text = lines.begin(MAX_DOCUMENT)
    if len(text) == MAX_DOCUMENT:
        raise ValueError(f" expected a JSON document of less than {MAX_DOCUMENT} characters: save it as JSON lines")
    try:
        return json.loads(text, object_hook=convert)
    except json.JSONDecodeError as error:
        if error.msg == "Extra data":
            return None
        raise ValueError(f"{error.lineno}:{error.colno}: expected JSON: {error.msg}") from None
    except RecursionError:
        raise ValueError(" expected a table; the JSON is nested too deeply") from None


def _sized(rows: list[_Record]) -> _Records:
    nbytes = len(str(rows[:1]))
    return lambda: ((row, nbytes) for row in rows)


def _of_leaf(users: _Record, options: Options) -> Iterator[Piece]:
    options.guess("the format is LEAF's, with its users as groups")
    first = next(leaf.records(users, options), {})
    if options.text == "x" and leaf.has_fields(first.get("x")):
        options.guess(f"the text is the whole list x; x.1 to x.{len(first['x'])} are its fields")
    nbytes, literal = len(str([first])), ("y",) if type(first.get("x")) is str and leaf.has_characters(users) else ()
    for piece in _pieces(lambda: ((row, nbytes) for row in leaf.records(users, options)), options):
        yield piece._replace(target="y", group="user", literal=literal)


def _rows_of(document: Any, options: Options) -> list[_Record]:
    if _is_list_of(document, dict):
        return list(document)
    if _is_list_of(document, list):
        return _of_lists(document, options)
    if type(document) is not dict:
        raise ValueError(" expected a JSON array of objects or of arrays; it holds other values")
    if type(document.get("columns")) is list and _is_list_of(document.get("data"), list):
        return _named(document["columns"], document["data"])
    tables = [key for key, value in document.items() if value and _is_list_of(value, dict)]
    if len(tables) == 1:
        options.guess(f"the rows are those under the key {shown(tables[0])}")
        return list(document[tables[0]])
    values = list(document.values())
    if not tables and _is_list_of(values, list) and len({*map(len, values)}) == 1:
        return _named(list(document), list(zip(*values, strict=True)))
    if _is_list_of(values, dict) and len({frozenset(each) for each in values}) == 1:
        is_by_row = all(map(str.isdigit, document)) and not all(map(str.isdigit, values[0]))
        options.guess(f"each key of the JSON object is a {'row' if is_by_row else 'column'}")
        return values if is_by_row else [{name: each[row] for name, each in document.items()} for row in values[0]]
    keys = shown(", ".join(document))
    raise ValueError(f" expected one table: a JSON array of rows, or an object of columns; got the keys {keys}")


def _is_list_of(value: Any, kind: type) -> bool:
    return type(value) is list and all(type(each) is kind for each in value)


def _of_lists(rows: list[list[Any]], options: Options) -> list[_Record]:
    has_header = options.header
    if has_header is None:
        has_header = _is_list_of(rows[0], str) and not all(_is_list_of(row, str) for row in rows[1:])
        options.guess(
            "the first row is a header (header: true)" if has_header else "there is no header (header: false)"
        )
    return _named(rows[0], rows[1:]) if has_header else _named(list(range(1, len(rows[0]) + 1)), rows)


def _named(titles: list[Any], rows: list[Any]) -> list[_Record]:
    if odd := next((i for i, row in enumerate(rows, start=1) if len(row) != len(titles)), None):
        raise ValueError(f" row {odd}: expected {len(titles)} values, as other rows have; got {len(rows[odd - 1])}")
    return [dict(zip(map(str, titles), row, strict=True)) for row in rows]
