"""Atomic file writes that are safe against crashes."""

from __future__ import annotations

import io
import os
import re
import secrets
from collections.abc import Callable
from pathlib import Path
from typing import Final

from psgdsim.base.system import files

_DRAFT: Final = re.compile(r"\.(.+)\.[0-9a-f]{12}")


def write_whole(path: Path, write: Callable[[io.BufferedIOBase], object], *, is_lasting: bool = True) -> None:
    """Write a file atomically: it appears complete or not at all, even after a crash.

    The content goes to a temporary file in the same folder, which is synced and then replaces the old file.

    Args:
        path: the file, replaced if it exists.
        write: writes the content to a binary file.
        is_lasting: whether to sync to disk; otherwise the file survives a crash of this process, but not a power loss.
    """
    name = draft_of(path)  # the umask sets the permissions
    try:
        with name.open("xb") as file:
            write(file)
            file.flush()
            if is_lasting:
                os.fsync(file.fileno())
        files.replace(name, path)
    except BaseException:
        name.unlink(missing_ok=True)
        raise
    if is_lasting:
        files.sync_folder(path.parent)


def draft_of(path: Path) -> Path:
    """Return a new name for a temporary file beside a path; `drafts` finds such files after a crash."""
    return path.with_name(f".{path.name}.{secrets.token_hex(6)}")


def drafts(folder: Path) -> dict[Path, str]:
    """Return the temporary files of unfinished `write_whole` calls in a folder, each with the name of its target."""
    return {path: match[1] for path in folder.glob(".*") if (match := _DRAFT.fullmatch(path.name))}
