"""The states in which SIGKILL can leave a run folder: a copy of it before every change to a file."""

from __future__ import annotations

import os
import re
import shutil
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

CHANGES = "mkdir", "rmdir", "rename", "replace", "unlink", "open", "write"
"""Functions of `os`. A temporary file is opened otherwise, and is seen when it replaces its target."""


def listing(folder: Path) -> frozenset[str]:
    """Return the paths in a folder, without the random part of temporary names."""
    return frozenset(re.sub(r"\.[0-9a-f]{12}$", ".tmp", str(path.relative_to(folder))) for path in folder.rglob("*"))


@contextmanager
def kill_points(folder: Path, copies: Path) -> Iterator[list[Path]]:
    """Copy a folder whenever this process is about to change it, if its paths or their files differ from the last copy.

    Appending to a file does not count. A copy has no lock, so it is the folder of a killed run.
    """
    found: list[Path] = []
    seen: list[object] = [None]
    lock, is_copying = threading.RLock(), [False]

    def copy() -> None:
        state = listing(folder), [path.stat().st_ino for path in sorted(folder.glob("*"))]
        if folder.exists() and state != seen[0]:
            seen[0] = state
            found.append(shutil.copytree(folder, copies / str(len(found))))

    def watched(change: Callable[..., Any]) -> Callable[..., Any]:
        def call(*arguments: Any, **options: Any) -> Any:
            with lock:
                if not is_copying[0]:
                    is_copying[0] = True
                    copy()
                    is_copying[0] = False
                return change(*arguments, **options)

        return call

    with pytest.MonkeyPatch.context() as patch:
        for name in CHANGES:
            patch.setattr(os, name, watched(getattr(os, name)))
        yield found
