"""Advisory locks on files and folders; the system releases the locks of a process that has died.

An attempt returns True on success, False if another process holds the lock, and None on a file system without locks.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import IO, Any, Final

from psgdsim.base.system import windows
from psgdsim.base.system.platforms import IS_WINDOWS

_WHOLE_FILE_OFFSET: Final = 2**40
"""The byte that stands for a whole file on Windows, where other processes cannot read locked bytes."""


def try_lock(file: int | IO[Any], *, is_shared: bool = False) -> bool | None:
    """Try to lock an open file until it is closed."""
    return _try_acquire(file if isinstance(file, int) else file.fileno(), None, is_shared=is_shared)


def _try_acquire(file: int, offset: int | None, *, is_shared: bool) -> bool | None:
    try:
        if IS_WINDOWS:
            windows.lock_byte(file, _WHOLE_FILE_OFFSET if offset is None else offset, is_shared=is_shared)
        else:
            _lock_on_unix(file, offset, is_shared=is_shared)
    except BlockingIOError:
        return False
    except (ImportError, OSError):
        return None
    return True


def _lock_on_unix(file: int, offset: int | None, *, is_shared: bool) -> None:
    import fcntl

    operation = (fcntl.LOCK_SH if is_shared else fcntl.LOCK_EX) | fcntl.LOCK_NB
    if offset is None:
        fcntl.flock(file, operation)
    else:
        fcntl.lockf(file, operation, 1, offset)


class ByteLocks:
    """The locks of this process on single bytes of an open file."""

    def __init__(self, file: int) -> None:
        self._file = file
        self._held: set[int] = set()

    def try_lock(self, offset: int, *, is_shared: bool = False) -> bool | None:
        """Try to lock a byte until `release`."""
        is_acquired = offset in self._held or _try_acquire(self._file, offset, is_shared=is_shared)
        if is_acquired:
            self._held.add(offset)
        return is_acquired

    def release(self) -> None:
        """Release all locks."""
        held, self._held = self._held, set()
        for offset in held:
            with contextlib.suppress(OSError):
                _unlock_byte(self._file, offset)


def _unlock_byte(file: int, offset: int) -> None:
    if IS_WINDOWS:
        windows.unlock_byte(file, offset)
    else:
        import fcntl

        fcntl.lockf(file, fcntl.LOCK_UN, 1, offset)


@contextlib.contextmanager
def folder_lock(folder: Path, *, is_shared: bool = False) -> Iterator[bool | None]:
    """Try to lock a folder for a block."""
    with contextlib.ExitStack() as stack:
        is_acquired = None
        with contextlib.suppress(OSError):
            file = _open_folder(folder)
            stack.callback(os.close, file)
            is_acquired = try_lock(file, is_shared=is_shared)
        yield is_acquired


def _open_folder(folder: Path) -> int:
    """Open a folder; on Windows, which cannot lock folders, open an empty stand-in file."""
    if not IS_WINDOWS:
        return os.open(folder, os.O_RDONLY)
    digest = hashlib.sha256(os.fsencode(folder.resolve())).hexdigest()
    stand_in = Path(tempfile.gettempdir(), f"psgdsim-{digest[:16]}.lock")
    return os.open(stand_in, os.O_RDWR | os.O_CREAT)
