"""Maintenance of psgdsim's folder for jax's persistent compilation cache: a size limit, and no damaged entries.

jax's own `jax_compilation_cache_max_size` is not used: with that option, jax takes a lock on the folder for every read
and scans the folder for every write, which serializes the ranks of a real run and the workers of a sweep.
"""

from __future__ import annotations

import contextlib
import functools
import hashlib
import importlib
import sys
import warnings
import zlib
from pathlib import Path
from typing import Any, Final

from psgdsim.base.lazy import jax
from psgdsim.base.system import machine, pools

MAX_CACHE_NBYTES: Final = 2 * 2**30
"""The total size limit of psgdsim's cache, across all jaxlib versions and CPU types [byte]."""


_STAMP_FILE: Final = ".checked"
"""A file in the folder of entries; entries older than this file have been checked."""

_ZLIB_MAGIC, _ZSTD_MAGIC = b"\x78", b"\x28\xb5\x2f\xfd"


def schedule_cleanup(folder: Path) -> None:
    """Clean up a cache folder once, just before this process's first write. A warm cache costs nothing.

    jax compiles a program whose entry is unreadable, but never overwrites the entry. So such entries are removed here.
    """

    @functools.cache
    def clean_up() -> None:
        with contextlib.suppress(OSError):
            remove_damaged(folder)
        evict_oldest(folder.parent)

    def on_event(event: str, **_: Any) -> None:
        if event == "/jax/compilation_cache/cache_misses":
            clean_up()

    jax.monitoring.register_event_listener(on_event)
    # Also raised for an entry that another process is still writing.
    warnings.filterwarnings("ignore", "Error reading persistent compilation cache entry")


def remove_damaged(folder: Path) -> None:
    """Remove the entries that a full disk or a killed process has truncated since the last check."""
    stamp = folder / _STAMP_FILE
    since = stamp.stat().st_mtime if stamp.exists() else 0.0
    stamp.touch()
    for path in folder.glob("*-cache"):
        with contextlib.suppress(OSError):  # another process has removed it
            if path.stat().st_mtime >= since and _is_damaged(path.read_bytes()):
                path.unlink()


def _is_damaged(entry: bytes) -> bool:
    """Return whether an entry is blank or fails to decompress; one in an unknown format counts as intact."""
    try:
        if entry.startswith(_ZLIB_MAGIC):
            zlib.decompress(entry)
        elif entry.startswith(_ZSTD_MAGIC):
            zstd = importlib.import_module("compression.zstd" if sys.version_info >= (3, 14) else "zstandard")
            zstd.decompress(entry)
    except ImportError:  # written by another environment
        return False
    except Exception:  # each library has its own error
        return True
    return not any(entry)


def evict_oldest(folder: Path, limit: int = MAX_CACHE_NBYTES) -> None:
    """Evict least recently used programs once the cache exceeds `limit`, down to 3/4 of the limit.

    Args:
        folder: contains one subfolder per `folder_name`.
        limit: how large all files may be together [byte].
    """
    files = []
    for path in folder.glob("jaxlib-*/*-cache"):
        with contextlib.suppress(OSError):  # another process has removed it
            stat = path.stat()
            files.append((max(stat.st_atime, stat.st_mtime), stat.st_size, path))
    total = sum(nbytes for _, nbytes, _ in files)
    if total <= limit:
        return
    for _, nbytes, path in sorted(files):
        if total <= limit * 3 // 4:
            return
        with contextlib.suppress(OSError):
            path.unlink()
        total -= nbytes


def folder_name() -> str:
    """Return the name of the cache folder for this jaxlib version, CPU and thread pool.

    XLA divides a program's loops among the threads at compile time, but the thread count is not in jax's key.
    """
    from importlib import metadata  # slow to import, and reading a table does not need it

    return f"jaxlib-{metadata.version('jaxlib')}-{_cpu_hash()}-{pools.size()}"


def _cpu_hash() -> str:
    """Return a hash of the CPU model and instruction sets: compiled code is not portable between CPUs."""
    return hashlib.sha256(machine.cpu_description().encode()).hexdigest()[:12]
