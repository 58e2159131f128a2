"""One rank per machine compiles each program; the others wait, and load the program from the disk cache.

The ranks need each other's messages during the warm-up, so none can warm up ahead of the others. Instead, the ranks
take turns program by program, with one byte of a lock file per program. The system releases the locks of a dead
process.
"""

from __future__ import annotations

import contextlib
import os
import socket
import time
import zlib
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from psgdsim.base.lazy import jax
from psgdsim.base.system.locks import ByteLocks
from psgdsim.base.xla import internals
from psgdsim.base.xla.jit import use_cache_on_disk

TIMEOUT: Final = 120.0
"""How long a rank waits for another one's compilation, in case that process is suspended [s]."""

_POLL_INTERVAL: Final = 0.005


class CompileLocks:
    """This process's locks on the programs of a cache folder.

    Args:
        folder: jax's cache folder.
        lock_file: the descriptor of the file that all processes lock.
    """

    def __init__(self, folder: Path, lock_file: int) -> None:
        self._folder = folder
        self._locks = ByteLocks(lock_file)
        self._timeout = TIMEOUT

    def acquire(self, key: str) -> None:
        """Take the lock to compile a program, or wait until the process that holds the lock has finished.

        A process that has waited does not take the lock. Ranks would otherwise compile, one after the other, any
        program that jax does not cache, such as a program with callbacks.
        """
        offset = zlib.crc32(f"{socket.gethostname()} {key}".encode())  # machines may share the folder
        is_cached = (self._folder / f"{key}-cache").exists()
        if not is_cached and self._locks.try_lock(offset) is not False:  # without locks, each compiles for itself
            return
        # A shared lock succeeds once no process holds the exclusive one.
        deadline = time.perf_counter() + self._timeout
        while self._locks.try_lock(offset, is_shared=True) is False:
            if time.perf_counter() >= deadline:
                self._timeout = 0.0  # do not wait again for each later program
                return
            time.sleep(_POLL_INTERVAL)
        self.release()

    def release(self) -> None:
        """Release all locks."""
        self._locks.release()


@contextlib.contextmanager
def compiling_in_turns() -> Iterator[None]:
    """Take turns with the other processes of this machine within the block, if psgdsim's own cache is in use."""
    with contextlib.ExitStack() as stack:
        folder = use_cache_on_disk()
        if folder is not None:
            with contextlib.suppress(OSError):
                file = os.open(folder / ".compiling", os.O_RDWR | os.O_CREAT, 0o600)
                stack.callback(os.close, file)
                stack.enter_context(_locking_compilations(CompileLocks(folder, file)))
        yield


@contextlib.contextmanager
def _locking_compilations(locks: CompileLocks) -> Iterator[None]:
    def on_event(event: str, *_: object, **__: object) -> None:
        if event == "/jax/core/compile/backend_compile_duration":  # after the cache is written, also on an error
            locks.release()

    jax.monitoring.register_event_duration_secs_listener(on_event)
    try:
        with internals.before_cache_reads(locks.acquire):
            yield
    finally:
        jax.monitoring.unregister_event_duration_listener(on_event)
