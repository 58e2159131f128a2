"""Atomic file writes that are safe against crashes."""

from __future__ import annotations

import io
import os
import re
import secrets
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import partial
from pathlib import Path
from typing import Final

from psgdsim.base.system import files

_TEMP_NAME: Final = re.compile(r"\.(.+)\.[0-9a-f]{12}")

_written: ContextVar[set[Path]] = ContextVar("written")
_synced_later: ContextVar[Path] = ContextVar("synced_later")


def write_atomically(
    path: Path, write: Callable[[io.BufferedIOBase], object], *, is_durable: bool = True, is_private: bool = False
) -> None:
    """Write a file atomically: it appears complete or not at all, even after a crash.

    The content goes to a temporary file in the same folder, which is synced and then replaces the old file.

    Args:
        path: the file, replaced if it exists.
        write: writes the content to a binary file.
        is_durable: whether to sync to disk; otherwise the file survives a crash of this process, but not a power loss.
        is_private: whether only this user may read the file; otherwise the umask decides.
    """
    temp_path = temp_path_for(path)
    try:
        with open(temp_path, "xb", opener=partial(os.open, mode=0o600 if is_private else 0o666)) as file:
            write(file)
            file.flush()
            if is_durable:
                os.fsync(file.fileno())
        files.replace(temp_path, path)
    except BaseException:
        temp_path.unlink(missing_ok=True)
        raise
    _written.get(set()).add(path)
    if is_durable and path.parent != _synced_later.get(None):
        files.sync_folder(path.parent)


@contextmanager
def syncing_once(folder: Path) -> Iterator[None]:
    """Let the files that a block writes into a folder be durable only at its end, in any order; a disk takes long."""
    token = _synced_later.set(folder)
    try:
        yield
    finally:
        _synced_later.reset(token)
    files.sync_folder(folder)


@contextmanager
def recording_writes() -> Iterator[set[Path]]:
    """Yield a set that collects the files that `write_atomically` writes within a block."""
    token = _written.set(set())
    try:
        yield _written.get()
    finally:
        _written.reset(token)


def temp_path_for(path: Path) -> Path:
    """Return a new name for a temporary file beside a path; `leftover_temp_files` finds such files after a crash."""
    return path.with_name(f".{path.name}.{secrets.token_hex(6)}")


def leftover_temp_files(folder: Path) -> dict[Path, str]:
    """Map each temporary file that `write_atomically` left unfinished in a folder to the target's name."""
    return {path: match[1] for path in folder.glob(".*") if (match := _TEMP_NAME.fullmatch(path.name))}
