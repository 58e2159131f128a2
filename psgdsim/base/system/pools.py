"""The thread pools of XLA and BLAS. Pool sizes decide how a long sum is split, and so the sum's last bits.

The size is therefore the same in a standalone run, in a sweep's workers and in real ranks, whatever share of cores a
process gets.
"""

from __future__ import annotations

import contextlib
import functools
import importlib
import os
import warnings
from collections.abc import Iterator
from typing import Final

from psgdsim.base.system import affinity

SIZE_ENV_VAR: Final = "PJRT_NPROC"
"""XLA's environment variable for the pool size; if unset, XLA reads `NPROC` or counts the cores."""

MAX_SIZE: Final = 32
"""The default limit on that size, without which the threads of a sweep grow with the square of the cores."""


def size() -> int:
    """Return the pool size that XLA would use if started now."""
    return _requested_size() or len(affinity.allowed_cores()) or os.cpu_count() or 1


def _requested_size() -> int | None:
    asked = os.environ.get(SIZE_ENV_VAR) or os.environ.get("NPROC", "")
    return int(asked) if asked.isdecimal() else None


def limit_size(*, has_started: bool) -> None:
    """Choose the pool size for this process and its children, unless set by the user; fixed once XLA starts."""
    if _requested_size() is None and size() > MAX_SIZE:
        os.environ[SIZE_ENV_VAR] = str(size() if has_started else MAX_SIZE)


@contextlib.contextmanager
def temporary_limit(num: int) -> Iterator[None]:
    """Limit the size of XLA's pools that start in a block, also in children."""
    before = size()
    os.environ[SIZE_ENV_VAR] = str(min(before, num))
    try:
        yield
    finally:
        os.environ[SIZE_ENV_VAR] = str(before)


@functools.cache
def freeze_sizes() -> None:
    """Fix the sizes before this process is pinned to fewer cores."""
    os.environ[SIZE_ENV_VAR] = str(size())
    for module in ("numpy", "scipy.linalg"):  # each has a BLAS, which counts the cores when it is loaded
        importlib.import_module(module)
        _end_blas_threads()


def _end_blas_threads() -> None:
    """Fork, for the side effect: OpenBLAS's threads then end, and restart only when there is work."""
    with contextlib.suppress(OSError), warnings.catch_warnings(action="ignore"):
        pid = os.fork()
        if pid == 0:
            os._exit(0)
        os.waitpid(pid, 0)
