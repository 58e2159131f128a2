"""Hashes of the content of files, as a run's fingerprint has them."""

from __future__ import annotations

import hashlib
import os
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

Files = Mapping[str, Path]
"""The files of one input, by their names within it."""


def named(text: str, files: Sequence[Path]) -> Files:
    """Return the files of the input that a scenario calls `text`."""
    return {"" if file == Path(text) else file.name: file for file in files}


def sha256(file: Path) -> str:
    """Return the SHA-256 of a file."""
    with file.open("rb") as stream:
        return hashlib.file_digest(stream, "sha256").hexdigest()


def hash_of(files: Files, of_file: Callable[[Path], str] = sha256) -> str:
    """Return a hash of the names and the content of some files."""
    found = hashlib.sha256()
    for name, file in sorted(files.items()):
        found.update(os.fsencode(f"{name}\0{of_file(file)}\0"))
    return found.hexdigest()
