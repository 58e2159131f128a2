"""A scenario's plain data, with the line and column of every key and value."""

from __future__ import annotations

import re
from dataclasses import dataclass, field, replace
from typing import Any, Final

_SHOWN_WIDTH: Final = 100

Path = tuple[str | int, ...]
"""Keys and list indices from the top of a document."""


@dataclass(frozen=True)
class Mark:
    """A place in a text; both numbers count from 1. It has the text only if that is an included one."""

    line: int
    column: int
    text: str = field(default="", repr=False)


@dataclass
class Document:
    """A document's plain data and where each part of it stands.

    Args:
        source: what messages call the text: a file's path, `<string>`, ...
        text: the text itself, quoted in messages.
        data: dicts, lists, strings, numbers, booleans and None.
        values: where each value begins.
        keys: where each mapping's key begins.
        overrides: what the command line changed: the path and the name that messages give to the change.
        included: for top-level keys that come from another file, its document.
    """

    source: str = ""
    text: str = ""
    data: Any = None
    values: dict[Path, Mark] = field(default_factory=dict)
    keys: dict[Path, Mark] = field(default_factory=dict)
    overrides: dict[Path, str] = field(default_factory=dict)
    included: dict[str | int, Document] = field(default_factory=dict)

    def place(self, path: Path, *, is_key: bool) -> tuple[str, Mark | None]:
        """Return the source of a value (or of its key), and its mark there if that is known."""
        for length in range(len(path), 0, -1):
            if path[:length] in self.overrides:
                return self.overrides[path[:length]], None
        if path and path[0] in self.included:
            other = self.included[path[0]]
            source, found = other.place(path, is_key=is_key)
            return source, None if found is None else replace(found, text=found.text or other.text)
        for length in range(len(path), -1, -1):
            # An error about a missing value points at the key of its parent.
            marks = self.values if length == len(path) and not is_key else self.keys
            mark = marks.get(path[:length]) or self.values.get(path[:length])
            if mark is not None:
                return self.source, mark
        return self.source, None

    def word_at(self, path: Path, word: re.Pattern[str]) -> str | None:
        """Return the beginning of a value as it is written; None if that is unknown, or does not match."""
        mark = self.place(path, is_key=False)[1]
        line = "" if mark is None else (mark.text or self.text).splitlines()[mark.line - 1]
        found = mark and word.match(line, mark.column - 1)
        return found[0] if found else None


def quote(text: str, mark: Mark) -> str:
    """Return a newline, one line of a text (cut to a readable width), and a caret under a column; '' if it is empty."""
    lines = text.splitlines()
    line = lines[mark.line - 1] if mark.line <= len(lines) else ""
    line = "".join(letter if letter.isprintable() else " " for letter in line)
    start = max(0, mark.column - 1 - _SHOWN_WIDTH // 2) if len(line) > _SHOWN_WIDTH else 0
    shown = line[start : start + _SHOWN_WIDTH].rstrip()
    return f"\n    {shown}\n    {' ' * (mark.column - 1 - start)}^" if shown else ""
