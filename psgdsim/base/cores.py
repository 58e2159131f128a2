"""The number of cores that this process may use."""

from __future__ import annotations

import contextlib
import math
import os
from pathlib import Path
from typing import Final

_QUOTA_FILES: Final = (
    ("/sys/fs/cgroup/cpu.max",),
    ("/sys/fs/cgroup/cpu/cpu.cfs_quota_us", "/sys/fs/cgroup/cpu/cpu.cfs_period_us"),
)
"""A container's CPU time and the period in which it gets it, in either version of control groups."""


def num_cores() -> int:
    """Return how many cores this process may use, by its affinity, its container's quota and its Slurm job."""
    limits = [len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1]
    with contextlib.suppress(ValueError):
        limits.append(int(os.environ.get("SLURM_CPUS_ON_NODE", "")))
    for files in _QUOTA_FILES:
        with contextlib.suppress(OSError, ValueError):  # no container, or `max`
            quota, period = " ".join(Path(file).read_text(encoding="ascii") for file in files).split()
            limits.append(math.ceil(int(quota) / int(period)))
    return min(limit for limit in limits if limit > 0)
