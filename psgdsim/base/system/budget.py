"""One budget of cores, memory and threads, divided among the workers of a sweep or the ranks on a machine.

Libraries size their thread pools by the cores that they see, so each child keeps to its share of them.
The pools that decide the last bits are the exception (see `pools`).
"""

from __future__ import annotations

import contextlib
import math
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from psgdsim.base.lazy import psutil
from psgdsim.base.log import warn
from psgdsim.base.system import affinity, limits, pools

MIN_CORES: Final = 8
"""The fewest cores in a share. Several children then use the same cores, and the system can balance their load."""

PROCESS_NBYTES: Final = 400e6
"""The memory of a process that has trained a tiny model."""

LEAST_PROCESS_NBYTES: Final = 100e6
"""The part of `PROCESS_NBYTES` that even a forked process does not share."""

THREAD_LIMIT: Final = "the limit on threads (ulimit -u, or TasksMax)"

_FIXED_THREADS: Final = 16
_MAX_COMPILER_THREADS: Final = 32
_MAX_BLAS_THREADS: Final = 64


class MachineShare(NamedTuple):
    """The part of the budget for child `place` of `num`."""

    place: int = 0
    num: int = 1

    def cores(self, of: Sequence[int]) -> Sequence[int]:
        """Return the cores of this child's group, in proportion to the number of children in the group."""
        together = math.ceil(MIN_CORES * self.num / max(1, len(of)))
        num_groups = max(1, self.num // together)
        starts = [group * self.num // num_groups for group in range(num_groups + 1)]
        first = max(start for start in starts if start <= self.place)
        end = min(start for start in starts if start > self.place)
        return self._part(of, first, end)

    def separate_cores(self, of: Sequence[int]) -> Sequence[int]:
        """Return cores that this child shares with the fewest others; all if they do not divide evenly.

        Example:
            >>> MachineShare(1, 2).separate_cores([0, 1, 2, 3, 4]), MachineShare(3, 4).separate_cores([0, 1])
            ([2, 3, 4], [1])
        """
        if self.num <= len(of):
            return self._part(of, self.place, self.place + 1)
        return of if self.num % len(of) else [of[self.place % len(of)]]

    def _part(self, cores: Sequence[int], first: int, end: int) -> Sequence[int]:
        return cores[first * len(cores) // self.num : end * len(cores) // self.num]


class _Taken(NamedTuple):
    num_cores: int
    nbytes: float


_taken: Final[list[_Taken]] = []


def own_cores() -> int:
    """Return how many cores this process should keep busy."""
    return _taken[-1].num_cores if _taken else limits.num_cores()


def own_memory() -> float:
    """Return how much memory this process should plan with, where more only makes it faster [byte]."""
    return _taken[-1].nbytes if _taken else limits.machine_memory()


@contextlib.contextmanager
def within(share: MachineShare) -> Iterator[None]:
    """Keep this process to a share in a block. The first such block must begin before jax computes."""
    before = affinity.allowed()
    _taken.append(_Taken(max(1, own_cores() // share.num), own_memory() / share.num))
    try:
        if len(cores := share.cores(before)) < len(before):
            pools.keep_sizes()
            affinity.pin(cores)
        yield
    finally:
        _taken.pop()
        if affinity.allowed() != before:
            affinity.pin(before)


def threads_of(num: int, num_cores: int) -> int:
    """Return an upper estimate of the threads of `num` processes that share `num_cores` cores."""
    undivided = 2 * min(num_cores, pools.size()) + min(num_cores, _MAX_BLAS_THREADS)
    shares = [len(MachineShare(place, num).cores(range(num_cores))) for place in range(num)]
    return sum(_FIXED_THREADS + undivided + seen + 2 * min(seen, _MAX_COMPILER_THREADS) for seen in shares)


def num_within_threads(wanted: int, processes_each: int = 1) -> int:
    """Return how many of the wanted children the limit on threads allows at once; at least one."""
    free = limits.free_threads()
    num_cores = len(affinity.allowed())
    return next((num for num in range(wanted, 1, -1) if processes_each * threads_of(num, num_cores) <= free), 1)


def num_within_memory(wanted: int, nbytes: float) -> int:
    """Return how many of the wanted children fit into memory, each with arrays of `nbytes`; at least one."""
    return max(1, int(min(wanted, own_memory() / (PROCESS_NBYTES + nbytes))))


@contextlib.contextmanager
def fitting_thread_limit(num_children: int) -> Iterator[None]:
    """Use fewer cores in a block if the threads of this process and of its children would exceed the limit."""
    before = affinity.allowed()
    num = _cores_within_threads(len(before), num_children)
    if num == len(before):
        yield
        return
    warn(
        "reduced-parallelism",
        f"{THREAD_LIMIT} leaves room for {num} of {len(before)} cores; "
        "the last bits of the results may differ from those on all cores",
    )
    with pools.at_most(num):
        affinity.pin(before[:num])
        try:
            yield
        finally:
            affinity.pin(before)


def _cores_within_threads(num_cores: int, num_children: int) -> int:
    if num_cores <= 1:
        return num_cores
    room = limits.free_threads() + psutil.Process().num_threads()
    while num_cores > 1 and threads_of(1, num_cores) + threads_of(num_children, num_cores) > room:
        num_cores //= 2  # coarse, so that a few threads more or less leave the results as they are
    return num_cores
