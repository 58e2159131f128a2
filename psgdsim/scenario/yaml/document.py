"""A scenario's plain data, with the line and column of every key and value."""

from __future__ import annotations

import re
from dataclasses import dataclass, field, replace
from typing import Any, Final

_SHOWN_WIDTH: Final = 100

KeyPath = tuple[str | int, ...]
"""Keys and list indices from the top of a document."""


@dataclass(frozen=True)
class SourceMark:
    """A position in a text, counted from 1. `text` and `source` are set only for an included file."""

    line: int
    column: int
    text: str = field(default="", repr=False)
    source: str = field(default="", repr=False)


@dataclass
class YamlDocument:
    """A document's plain data, with the position of each key and value.

    Args:
        source: the text's name in messages: a file's path, `<string>`, ...
        text: the text itself, quoted in messages.
        data: dicts, lists, strings, numbers, booleans and None.
        values: where each value begins.
        keys: where each mapping's key begins.
        overrides: the paths that overrides have set, in order, with each override's label in messages.
        kept: the paths of the keys that a part has kept when an override changed its kind.
        notes: by path, a note that tells the user how the value was interpreted.
        is_respelled: whether `data` has other spellings than `text`.
    """

    source: str = ""
    text: str = ""
    data: Any = None
    values: dict[KeyPath, SourceMark] = field(default_factory=dict)
    keys: dict[KeyPath, SourceMark] = field(default_factory=dict)
    overrides: dict[KeyPath, str] = field(default_factory=dict)
    kept: list[KeyPath] = field(default_factory=list)
    notes: dict[KeyPath, str] = field(default_factory=dict)
    is_respelled: bool = False

    def locate(self, path: KeyPath, *, is_key: bool) -> tuple[str, SourceMark | None]:
        """Return the source of a value or key, and the position in that source, if known."""
        for length in range(len(path), 0, -1):
            if path[:length] in self.overrides:
                return self.overrides[path[:length]], None
        for length in range(len(path), -1, -1):
            # An error about a missing value points at the key of its parent.
            marks = self.values if length == len(path) and not is_key else self.keys
            mark = marks.get(path[:length]) or self.values.get(path[:length])
            if mark is not None:
                return mark.source or self.source, mark
        return self.source, None

    def precedence(self, path: KeyPath) -> int:
        """Return the number of the last override that has set a path, counted from 1; 0 if not overridden."""
        return max((i for i, known in enumerate(self.overrides, 1) if _is_within(path, known)), default=0)

    def include(self, key: str, other: YamlDocument, *, merges: bool = False) -> None:
        """Take a top-level key from another document, with the source marks; `merges` keeps the keys it lacks."""
        own, new = self.data.get(key), other.data[key]
        is_merged = merges and isinstance(own, dict) and isinstance(new, dict)
        self.data[key] = own | new if is_merged else new
        for marks, other_marks in ((self.keys, other.keys), (self.values, other.values)):
            for path in [path for path in marks if _is_within(path, (key,)) and not is_merged]:
                del marks[path]
            for path, mark in other_marks.items():
                if _is_within(path, (key,)):
                    marks[path] = mark if mark.text else replace(mark, text=other.text, source=other.source)

    def move(self, src: KeyPath, dst: KeyPath) -> None:
        """Record that a value has moved, so that messages point to the original location."""
        self.copy_marks(src, dst)
        if any(_is_within(path, src) for path in self.overrides):
            self.overrides = {_rebase_path(path, src, dst): label for path, label in self.overrides.items()}

    def copy_marks(self, src: KeyPath, dst: KeyPath) -> None:
        """Copy the marks of `src`, and of all nested paths, to `dst`."""
        for marks in (self.keys, self.values):
            marks.update({_rebase_path(path, src, dst): mark for path, mark in marks.items() if _is_within(path, src)})
        self.is_respelled = True

    def word_at(self, path: KeyPath, word: re.Pattern[str]) -> str | None:
        """Return the beginning of a value as written; None if that is unknown, or does not match."""
        mark = self.locate(path, is_key=False)[1]
        line = "" if mark is None else (mark.text or self.text).splitlines()[mark.line - 1]
        match = mark and word.match(line, mark.column - 1)
        return match[0] if match else None


def _is_within(path: KeyPath, outer: KeyPath) -> bool:
    return path[: len(outer)] == outer


def _rebase_path(path: KeyPath, src: KeyPath, dst: KeyPath) -> KeyPath:
    return (*dst, *path[len(src) :]) if _is_within(path, src) else path


def parse_key_path(key: str) -> KeyPath:
    """Return the path of a key as on the command line: `codec.codecs.0.ratio`."""
    return tuple(int(part) if part.isdecimal() else part for part in key.split("."))


def path_text(path: KeyPath) -> str:
    """Format a path as on the command line."""
    return ".".join(str(part) if str(part).isprintable() else ascii(part)[1:-1] for part in path)


def quote_line(text: str, mark: SourceMark) -> str:
    """Return a newline, a text's line cut to a readable width, and a caret under a column; '' for an empty line."""
    lines = text.splitlines()
    line = lines[mark.line - 1] if mark.line <= len(lines) else ""
    line = "".join(letter if letter.isprintable() else " " for letter in line)
    start = max(0, mark.column - 1 - _SHOWN_WIDTH // 2) if len(line) > _SHOWN_WIDTH else 0
    shown = line[start : start + _SHOWN_WIDTH].rstrip()
    return f"\n    {shown}\n    {' ' * (mark.column - 1 - start)}^" if shown else ""
