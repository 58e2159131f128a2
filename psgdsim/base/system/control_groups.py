"""The limits that Linux's control groups set for this process, in a container, a Slurm job or a unit of systemd.

A limit may stand at any level above the process's own group. Both versions of the interface are read.
"""

from __future__ import annotations

import contextlib
import math
from collections.abc import Iterator
from pathlib import Path, PurePosixPath
from typing import Final

ROOT: Final = Path("/sys/fs/cgroup")
MEMBERSHIP_FILE: Final = Path("/proc/self/cgroup")


def core_limits() -> Iterator[int]:
    """Yield each quota of CPU time, as a number of cores."""
    for folder in _cgroup_folders("cpu"):
        match _read_numbers(folder, "cpu.max") or _read_numbers(folder, "cpu.cfs_quota_us", "cpu.cfs_period_us"):
            case [quota, period] if quota > 0:
                yield math.ceil(quota / period)


def memory_limits() -> Iterator[int]:
    """Yield each limit on memory [byte]; above `memory.high`, the kernel slows a process almost to a halt."""
    for folder in _cgroup_folders("memory"):
        for name in ("memory.max", "memory.high", "memory.limit_in_bytes"):
            yield from _read_numbers(folder, name)


def free_threads() -> Iterator[int]:
    """Yield how many more threads each group allows."""
    for folder in _cgroup_folders("pids"):
        match _read_numbers(folder, "pids.max", "pids.current"):
            case [limit, used]:
                yield limit - used


def _cgroup_folders(controller: str) -> Iterator[Path]:
    """Yield the folders of this process's group and all ancestors; in a container, only the top may exist."""
    lines = []
    with contextlib.suppress(OSError):
        lines = MEMBERSHIP_FILE.read_text(encoding="utf-8", errors="surrogateescape").splitlines()
    for line in lines:
        _, controllers, path = line.split(":", 2)
        if not controllers or controller in controllers.split(","):
            mount = ROOT / controller if controllers else ROOT
            group = PurePosixPath(path.lstrip("/"))
            yield from (mount / level for level in (group, *group.parents))


def _read_numbers(folder: Path, *names: str) -> list[int]:
    """Return the numbers in the named files; `[]` if a file is missing or says `max`."""
    try:
        return [int(word) for name in names for word in (folder / name).read_bytes().split()]
    except (OSError, ValueError):
        return []
