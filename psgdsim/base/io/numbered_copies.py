"""Numbered copies of a file, for the time in which Windows cannot replace it because a program has it open."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from pathlib import Path


def write_or_copy(path: Path, write: Callable[[Path], None]) -> Path:
    """Write a file, or else a copy with the next number; return the path that readers will use."""
    older = _copies_of(path)
    try:
        write(path)
        for number in sorted(older):  # readers prefer these, so none may stay
            older[number].unlink()
    except PermissionError:
        copy = path.with_stem(f"{path.stem}.new{max(older, default=0) + 1}")
        write(copy)
        for each in older.values():
            with suppress(OSError):  # it is open too
                each.unlink()
        return copy
    return path


def newest_version(path: Path) -> Path:
    """Return a file's copy with the highest number, or the file itself if it has none."""
    versions = {0: path} | _copies_of(path)
    return versions[max(versions)]


def _copies_of(path: Path) -> dict[int, Path]:
    found = {each.stem.rpartition(".new")[2]: each for each in path.parent.glob(f"{path.stem}.new*{path.suffix}")}
    return {int(number): each for number, each in found.items() if number.isdecimal()}
