"""Numbered copies, written while Windows cannot replace a file that a program has open."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from pathlib import Path


def write_or_copy(path: Path, write: Callable[[Path], None]) -> Path:
    """Write a file, or else a copy with the next number; return the path that readers will use."""
    older = _find_copies(path)
    try:
        write(path)
        for number in sorted(older):  # readers prefer these, so none may stay
            older[number].unlink()
    except PermissionError:
        copy = path.with_stem(f"{path.stem}.new{max(older, default=0) + 1}")
        write(copy)
        for file in older.values():
            with suppress(OSError):  # it is open too
                file.unlink()
        return copy
    return path


def newest_version(path: Path) -> Path:
    """Return a file's copy with the highest number, or the original if there are no copies."""
    versions = {0: path} | _find_copies(path)
    return versions[max(versions)]


def _find_copies(path: Path) -> dict[int, Path]:
    by_suffix = {file.stem.rpartition(".new")[2]: file for file in path.parent.glob(f"{path.stem}.new*{path.suffix}")}
    return {int(number): file for number, file in by_suffix.items() if number.isdecimal()}
