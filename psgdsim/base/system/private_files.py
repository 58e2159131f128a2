"""Files that only their owner can access."""

from __future__ import annotations

import contextlib
import os
import sys
import tempfile
from pathlib import Path


def create_once(path: Path, text: str) -> None:
    """Create a private file unless it exists. Of processes that try at once, one succeeds, and none sees a part."""
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    with tempfile.NamedTemporaryFile(dir=path.parent) as draft:
        draft.write(text.encode())
        draft.flush()
        os.fsync(draft.fileno())
        with contextlib.suppress(FileExistsError):
            os.link(draft.name, path)


def is_private(path: Path) -> bool:
    """Whether a file is this user's, and no other user has access; Windows protects a user's home as a whole."""
    if sys.platform == "win32":
        return True
    status = path.stat()
    return status.st_uid == os.geteuid() and not status.st_mode & 0o077
