"""Memory outside Python's heap, and how much processes use."""

from __future__ import annotations

import contextlib
import ctypes
import mmap
import os
import tempfile
from typing import Final

from psgdsim.base.lazy import psutil
from psgdsim.base.system.platforms import IS_LINUX, IS_WINDOWS

_MFD_CLOEXEC: Final = 1
_MAP_NORESERVE: Final = 0x4000 if IS_LINUX else 0


def shared_file() -> int:
    """Return the descriptor of an empty file without a name, for processes to map; in memory if the system allows."""
    if IS_LINUX:
        with contextlib.suppress(AttributeError):  # conda's Python lacks `os.memfd_create` even where libc has it
            file = int(ctypes.CDLL(None).memfd_create(b"psgdsim", _MFD_CLOEXEC))
            if file >= 0:
                return file
    with tempfile.TemporaryFile() as on_disk:
        return os.dup(on_disk.fileno())


def private_block(nbytes: int) -> mmap.mmap:
    """Return a mapping of this process alone, in huge pages if there are any, or raise `MemoryError`."""
    try:
        block = mmap.mmap(-1, nbytes) if IS_WINDOWS else mmap.mmap(-1, nbytes, flags=mmap.MAP_PRIVATE)
    except OSError as error:
        raise MemoryError(f"no memory for {nbytes} bytes: {error.strerror}") from None
    with contextlib.suppress(AttributeError, OSError):
        block.madvise(mmap.MADV_HUGEPAGE)
    return block


def reserve_address_range(nbytes: int) -> mmap.mmap:
    """On Unix, return a mapping that may be far larger than the memory, as long as few pages are written."""
    return mmap.mmap(-1, nbytes, flags=mmap.MAP_PRIVATE | _MAP_NORESERVE)


def resident_nbytes() -> int:
    """Return the memory that this process occupies."""
    return int(psutil.Process().memory_info().rss)


def peak_nbytes() -> int:
    """On Linux, return the most memory that this process has occupied."""
    import resource

    return 1024 * resource.getrusage(resource.RUSAGE_SELF).ru_maxrss


def private_nbytes(pid: int) -> int:
    """Return the unshared memory of a process; 0 if the process has ended or the system does not tell."""
    with contextlib.suppress(psutil.Error, AttributeError):
        usage = psutil.Process(pid).memory_info()
        return int(usage.rss - usage.shared)
    return 0
