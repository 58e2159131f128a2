"""Files whose rows are bare lists of messages, read as tables with the one column `messages`."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

from psgdsim.base.errors import format_value
from psgdsim.base.tables.cells import TableChunk
from psgdsim.base.tables.formats import detect_format
from psgdsim.base.tables.json_tables import parse_document
from psgdsim.base.tables.lines import TextFileLines, chunk_rows
from psgdsim.data.language.messages import are_messages

_LIST_START: Final = re.compile(r"\s*\[\s*(?P<inner>\[\s*)?(?=\{)")

_HEAD_LENGTH: Final = 2**22
"""The first message must end within this length [character]."""


def read_message_lists(path: Path) -> Iterator[TableChunk] | None:
    """Return the conversations of a file with a list of messages in each line, or with an array of such lists.

    Returns:
        None for any other file.

    Raises:
        ValueError: the file cannot be read; the message begins with the path.
    """
    if detect_format(path) != "json":
        return None
    try:
        lines = TextFileLines(path)
        head = lines.read_head(_HEAD_LENGTH)
    except ValueError as error:
        raise ValueError(f"{path}:{error}") from None
    start = _LIST_START.match(head)
    if start is None or not _begins_with_message(head[start.end() :]):
        return None
    return _as_chunks(path, _lists_in_array(lines) if start["inner"] else _lists_in_lines(lines))


def _begins_with_message(text: str) -> bool:
    try:
        return are_messages(json.JSONDecoder().raw_decode(text)[0])
    except (ValueError, RecursionError):  # the reader of tables says what is wrong
        return False


def _as_chunks(path: Path, conversations: Iterator[tuple[Any, int]]) -> Iterator[TableChunk]:
    try:
        yield from (TableChunk({"messages": cells}) for cells in chunk_rows(conversations))
    except ValueError as error:
        raise ValueError(f"{path}:{error}") from None


def _lists_in_array(lines: TextFileLines) -> Iterator[tuple[Any, int]]:
    if (document := parse_document(lines)) is None:
        raise ValueError(" expected one JSON array of conversations; got several")
    yield from ((messages, len(str(messages))) for messages in document)


def _lists_in_lines(lines: TextFileLines) -> Iterator[tuple[Any, int]]:
    for number, line in enumerate(lines, start=1):
        if line.isspace():
            continue
        try:
            messages = json.loads(line)
        except (ValueError, RecursionError):
            messages = None
        if not isinstance(messages, list):
            raise ValueError(
                f"{number}: expected a JSON list of messages in each line; got {format_value(line.strip())}"
            )
        yield messages, len(line)
