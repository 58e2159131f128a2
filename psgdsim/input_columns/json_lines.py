"""Tables with an object of JSON in each line."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

from psgdsim.errors import shown
from psgdsim.input_columns.cells import Cells, Piece, Wanted, of_values
from psgdsim.input_columns.lines import Lines, in_pieces

SUFFIXES: Final = frozenset({".jsonl", ".ndjson", ".json"})


def pieces(path: Path, is_wanted: Wanted) -> Iterator[Piece]:
    """Yield the rows of a file; each key that some line has is a column."""
    try:
        lines = Lines(path)
        firsts: dict[str, Any] = {}
        for record, _ in _records(lines):
            firsts |= {name: value for name, value in record.items() if firsts.get(name) is None}
        for records in in_pieces(_records(lines)):
            columns: dict[str, Cells] = {}
            for name, first in firsts.items():
                values = [each.get(name) for each in records]
                columns |= of_values(name, values, first) if is_wanted(name) else [(name, ())]
            yield Piece(columns)
    except ValueError as error:
        raise ValueError(f"{path}:{error}") from None


def _records(lines: Lines) -> Iterator[tuple[dict[str, Any], int]]:
    for number, line in enumerate(lines, start=1):
        if line.isspace():
            continue
        try:
            record = json.loads(line)
        except (ValueError, RecursionError):
            record = None
        if type(record) is not dict:
            raise ValueError(f"{number}: expected an object of JSON in each line; got {shown(line.strip())}")
        yield record, len(line)
