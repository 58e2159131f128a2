"""The cores on which this process runs. Only Linux pins processes here."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Sequence

from psgdsim.base.lazy import psutil


def allowed_cores() -> list[int]:
    """Return the cores that this process may use; none on a system that cannot pin processes."""
    return sorted(os.sched_getaffinity(0)) if hasattr(os, "sched_setaffinity") else []


def pin(cores: Sequence[int]) -> None:
    """Pin all threads of this process to `cores`, if any are given and the system allows pinning."""
    for thread in psutil.Process().threads() if cores else ():
        with contextlib.suppress(OSError):
            os.sched_setaffinity(thread.id, cores)
