"""Operations on files that differ between systems. Windows neither replaces nor removes a file that is open."""

from __future__ import annotations

import contextlib
import os
import shutil
import stat
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

from psgdsim.base.system.platforms import IS_WINDOWS

WRITE_ONLY: Final = os.O_WRONLY | getattr(os, "O_BINARY", 0)
"""The flags of `os.open` for writing; without the second, Windows translates line endings."""

CAN_RENAME_OPEN: Final = not IS_WINDOWS

HAS_CHANGE_TIME: Final = not IS_WINDOWS
"""Whether every write changes a file's `st_ctime`; on Windows, that is the time of creation."""

BACKSLASH_ADVICE: Final = "within double quotes, \\ begins an escape: write a path with /, or without the quotes"

BUSY_TIMEOUT: Final = 2.0 if IS_WINDOWS else 0.0
"""How long to wait for a reader or a virus scanner to close a file [s]."""


def replace(source: Path, target: Path) -> None:
    """Rename a file or a folder, replacing any file that has the new name."""
    _retry_while_busy(lambda: source.replace(target))


def remove(path: Path) -> None:
    """Remove a file or a whole folder, if the path exists."""
    if path.is_dir() and not path.is_symlink():
        _retry_while_busy(lambda: shutil.rmtree(path))
    else:
        _retry_while_busy(lambda: path.unlink(missing_ok=True))


def _retry_while_busy(operation: Callable[[], object]) -> None:
    deadline = time.monotonic() + BUSY_TIMEOUT
    while time.monotonic() < deadline:
        with contextlib.suppress(PermissionError):
            operation()
            return
        time.sleep(0.02)
    try:
        operation()
    except PermissionError as error:
        if IS_WINDOWS:
            error.strerror = f"{error.strerror}; if another program has the file open, close it"
        raise


def read_error_reason(path: str | os.PathLike[str], error: Exception) -> str:
    """Return the cause of an error in reading a file, even where Windows reports a misleading cause."""
    if os.path.isdir(path):  # noqa: PTH112 - any text, without an error
        return "Is a directory"
    reason = getattr(error, "strerror", None) or str(error)
    has_escape = any("\a" <= letter < " " for letter in os.fspath(path))
    return f"{reason}; {BACKSLASH_ADVICE}" if has_escape else reason


def sync_folder(folder: Path) -> None:
    """Sync a folder's entries to disk, where supported."""
    with contextlib.suppress(OSError):
        handle = os.open(folder, os.O_RDONLY)
        try:
            os.fsync(handle)
        finally:
            os.close(handle)


def reopen_after_fork() -> None:
    """On Linux, give each file that is open for reading a position that the parent does not share."""
    import fcntl

    for link in list(Path("/proc/self/fd").iterdir()):  # psutil leaves out the files that have been deleted
        with contextlib.suppress(OSError):
            file = int(link.name)
            is_regular = stat.S_ISREG(os.fstat(file).st_mode)
            access = fcntl.fcntl(file, fcntl.F_GETFL) & os.O_ACCMODE
            if is_regular and access == os.O_RDONLY:
                reopened = os.open(link, os.O_RDONLY)
                position = os.lseek(file, 0, os.SEEK_CUR)
                os.lseek(reopened, position, os.SEEK_SET)
                os.dup2(reopened, file, inheritable=False)
                os.close(reopened)
