"""CPU affinity of ranks: two ranks whose threads compete for a core both slow down."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Sequence
from pathlib import Path

from psgdsim.real import fingerprint
from psgdsim.real.launchers import launch


def share_of(cores: Sequence[int], place: int, num: int) -> Sequence[int]:
    """Return the cores of rank `place` of the `num` on a machine, or all if they cannot be divided evenly.

    Example:
        >>> share_of([0, 1, 2, 3, 4], 1, 2), share_of([0, 1], 3, 4), share_of([0, 1], 0, 3)
        ([2, 3, 4], [1], [0, 1])
    """
    if num <= len(cores):
        return cores[place * len(cores) // num : (place + 1) * len(cores) // num]
    return cores if num % len(cores) else [cores[place % len(cores)]]


def keep_to_share(place: int, num: int) -> None:
    """Pin all threads of this process to its share of the cores (see `share_of`), if jax computes on the CPU."""
    # Compiled code depends on the cores that jax sees at start-up, which is here at the latest; a simulation sees all.
    if num < 2 or not (cores := allowed()) or not fingerprint.is_on_host():
        return
    if launch.LAUNCHER_VARIABLE in os.environ and len(cores) != os.cpu_count():  # pinned by the launcher
        return
    pin(share_of(cores, place, num))


def allowed() -> list[int]:
    """Return the cores that this process may use; none on a system that cannot pin processes."""
    return sorted(os.sched_getaffinity(0)) if hasattr(os, "sched_setaffinity") else []


def pin(cores: Sequence[int]) -> None:
    """Pin all threads of this process to these cores, if there are any."""
    for thread in Path("/proc/self/task").iterdir() if cores else ():
        with contextlib.suppress(OSError):  # it has ended
            os.sched_setaffinity(int(thread.name), cores)
