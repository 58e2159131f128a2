"""Hashes of the content of files."""

from __future__ import annotations

import hashlib
import os
import time
from collections.abc import Mapping, Sequence
from functools import lru_cache
from pathlib import Path
from typing import Final

SETTLED: Final = 2.0
"""Seconds after which another change to a file is sure to change its time stamps, on any file system."""

Files = Mapping[str, Path]
"""The files of one input, by their names within it."""


def named(text: str, files: Sequence[Path]) -> Files:
    """Return the files of the input that a scenario calls `text`."""
    return {"" if file == Path(text) else file.name: file for file in files}


def content_hash(files: Files) -> str:
    """Return a hash of the names and the content of some files."""
    found = hashlib.sha256()
    for name, file in sorted(files.items()):
        found.update(os.fsencode(f"{name}\0{file_hash(file)}\0"))
    return found.hexdigest()


def file_hash(file: Path) -> str:
    """Return the SHA-256 of a file, empty if it cannot be read; an unchanged file is read once per process."""
    try:
        status = file.stat()
        is_settled = time.time() - max(status.st_mtime, status.st_ctime) > SETTLED
        stamp = status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns
        return (_file_hash if is_settled else _file_hash.__wrapped__)(file.absolute(), stamp)
    except OSError:
        return ""


@lru_cache(maxsize=2**16)
def _file_hash(file: Path, _stamp: tuple[int, ...]) -> str:
    with file.open("rb") as stream:
        return hashlib.file_digest(stream, "sha256").hexdigest()
