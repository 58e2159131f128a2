"""The cores, memory, threads and open files that this process may use, together with its children."""

from __future__ import annotations

import contextlib
import math
import os
from typing import Final

from psgdsim.base.lazy import psutil
from psgdsim.base.system import affinity, control_groups
from psgdsim.base.system.platforms import IS_LINUX

MAX_OPEN_FILES: Final = 10240
"""The most open files that macOS grants; the initial limit is 256 on macOS and 1,024 on Linux."""

_AMPLE_THREADS: Final = 2**14
"""From this limit, the user's other threads matter too little to look at every process before every run."""


def num_cores() -> int:
    """Return the number of cores, by the affinity, the control groups and the Slurm job."""
    limits = [len(affinity.allowed_cores()) or os.cpu_count() or 1, *control_groups.core_limits()]
    with contextlib.suppress(ValueError):
        limits.append(int(os.environ.get("SLURM_CPUS_ON_NODE", "")))
    return min(limit for limit in limits if limit > 0)


def machine_memory() -> float:
    """Return the memory of this machine, or less if a control group says so [byte]; infinity if unknown."""
    limits = [math.inf, *filter(None, control_groups.memory_limits())]
    with contextlib.suppress(ImportError, OSError):  # a sandbox may not say
        limits.append(psutil.virtual_memory().total)
    return float(min(limits))


def address_limit() -> int | None:
    """Return the limit on this process's address space (`ulimit -v`) [byte], if there is one."""
    return _soft_limit("RLIMIT_AS")


def free_threads() -> float:
    """Return how many more threads `ulimit -u` and the control groups allow; only Linux counts threads there."""
    limits = [math.inf, *control_groups.free_threads()]
    if IS_LINUX and os.getuid() != 0 and (limit := _soft_limit("RLIMIT_NPROC")) is not None:
        limits.append(limit if limit >= _AMPLE_THREADS else limit - _count_user_threads())
    return min(limits)


def _count_user_threads() -> int:
    infos = (process.info for process in psutil.process_iter(["uids", "num_threads"]))
    return sum(info["num_threads"] or 0 for info in infos if info["uids"] and info["uids"].real == os.getuid())


def _soft_limit(name: str) -> int | None:
    try:
        import resource
    except ImportError:
        return None
    limit, _ = resource.getrlimit(getattr(resource, name))
    return None if limit == resource.RLIM_INFINITY else limit


def raise_open_file_limit() -> None:
    """Raise the limit on open files (`ulimit -n`) to `MAX_OPEN_FILES`, or as far as the system allows."""
    with contextlib.suppress(ImportError, OSError, ValueError):
        import resource

        soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        wanted = MAX_OPEN_FILES if hard == resource.RLIM_INFINITY else min(hard, MAX_OPEN_FILES)
        if 0 <= soft < wanted:
            resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
