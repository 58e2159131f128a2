"""Tell whether the process that writes a run or a sweep is still alive, also from another machine.

A visible lock gives an immediate answer. Shared file systems may have no locks or only per-machine locks, so the writer
also touches its file every few seconds as a heartbeat.
"""

from __future__ import annotations

import json
import os
import socket
import time
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from threading import Event, Thread
from typing import Any, Final

from psgdsim.base.system.locks import try_lock
from psgdsim.base.system.pid import is_running

HEARTBEAT_INTERVAL: Final = 2.0
"""The interval between heartbeats [s]."""

HEARTBEAT_TIMEOUT: Final = 60.0
"""The heartbeat timeout [s]; generous because clocks differ between machines and file system clients cache."""


class FileHeartbeat:
    """A thread that periodically touches a file until `stop` is called."""

    def __init__(self, path: Path) -> None:
        self._path, self._stopped = path.absolute(), Event()
        self._thread = Thread(target=self._beat, name="heartbeat", daemon=True)
        self._thread.start()

    def _beat(self) -> None:
        while not self._stopped.wait(HEARTBEAT_INTERVAL):
            with suppress(OSError):
                os.utime(self._path)

    def stop(self) -> None:
        """End the thread."""
        self._stopped.set()
        self._thread.join()


def is_alive(path: Path) -> bool:
    """Whether the process named in a file (`live/status.json`, or a sweep's lock) still holds the file."""
    try:
        with path.open("rb") as file:
            is_free = try_lock(file, is_shared=True)
    except OSError:
        return False
    return is_free is False or seems_alive(path, has_locks=bool(is_free))


def seems_alive(path: Path, *, has_locks: bool) -> bool:
    """Whether the process that a file names is alive although this machine sees no lock on the file."""
    writer = _read_writer(path)
    if writer is None:
        return False
    if writer.get("machine", socket.gethostname()) == socket.gethostname():
        known = False if has_locks else is_running(writer)
        if known is not None:
            return known
    return time.time() - _modified_time(path) < HEARTBEAT_TIMEOUT


def confirm_dead(path: Path, *, has_locks: bool | None = None) -> bool:
    """Wait for a process's heartbeat or for the timeout; return whether the process is dead.

    `has_locks` says whether the file system has locks, if the caller has already tried to lock the file.
    """
    if has_locks is None:
        with suppress(OSError), path.open("rb") as file:
            has_locks = try_lock(file, is_shared=True)
        if has_locks is False:
            return False
    first, end = _modified_time(path), time.monotonic() + HEARTBEAT_TIMEOUT
    while seems_alive(path, has_locks=bool(has_locks)) and time.monotonic() < end:
        if _modified_time(path) != first:
            return False
        time.sleep(HEARTBEAT_INTERVAL / 10)
    return True


def _read_writer(path: Path) -> Mapping[str, Any] | None:
    """Return the process description stored in a file, or None if absent."""
    try:
        text = path.read_bytes()
    except OSError:
        return None
    with suppress(ValueError, AttributeError):
        content = json.loads(text)
        return {**content, **(content.get("process") or {})} if content else {}
    return {"machine": None} if text.startswith(b"{") else None  # it is being written


def _modified_time(path: Path) -> float:
    try:
        with path.open("rb") as file:  # opening forces an NFS client to revalidate its cache
            return os.fstat(file.fileno()).st_mtime
    except OSError:
        return 0.0
