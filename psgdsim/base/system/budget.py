"""One budget of cores, memory and threads, divided among the workers of a sweep or the ranks on a machine.

Libraries size thread pools by the visible cores, so each child keeps to a share of the cores.
The pools that decide the last bits are the exception (see `pools`).
"""

from __future__ import annotations

import contextlib
import math
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from psgdsim.base.lazy import psutil
from psgdsim.base.output.log import warn
from psgdsim.base.system import affinity, limits, pools

MIN_CORES: Final = 8
"""The fewest cores in a share. Several children then use the same cores, and the system can balance their load."""

PROCESS_NBYTES: Final = 400e6
"""The memory of a process that has trained a tiny model."""

UNSHARED_PROCESS_NBYTES: Final = 100e6
"""The part of `PROCESS_NBYTES` that even a forked process does not share."""

THREAD_LIMIT_TEXT: Final = "the limit on threads (ulimit -u, or TasksMax)"

_FIXED_THREADS: Final = 16
_MAX_COMPILER_THREADS: Final = 32
_MAX_BLAS_THREADS: Final = 64


class MachineShare(NamedTuple):
    """The part of the budget for child `place` of `num`."""

    place: int = 0
    num: int = 1

    def cores(self, available: Sequence[int]) -> Sequence[int]:
        """Return the cores of this child's group, in proportion to the number of children in the group."""
        group_size = math.ceil(MIN_CORES * self.num / max(1, len(available)))
        num_groups = max(1, self.num // group_size)
        starts = [group * self.num // num_groups for group in range(num_groups + 1)]
        first = max(start for start in starts if start <= self.place)
        end = min(start for start in starts if start > self.place)
        return self._slice_cores(available, first, end)

    def separate_cores(self, available: Sequence[int]) -> Sequence[int]:
        """Return cores that this child shares with the fewest others; all cores if no even division exists.

        Example:
            >>> MachineShare(1, 2).separate_cores([0, 1, 2, 3, 4]), MachineShare(3, 4).separate_cores([0, 1])
            ([2, 3, 4], [1])
        """
        if self.num <= len(available):
            return self._slice_cores(available, self.place, self.place + 1)
        return available if self.num % len(available) else [available[self.place % len(available)]]

    def _slice_cores(self, cores: Sequence[int], first: int, end: int) -> Sequence[int]:
        return cores[first * len(cores) // self.num : end * len(cores) // self.num]


class _ResourceBudget(NamedTuple):
    num_cores: int
    nbytes: float


_budget_stack: Final[list[_ResourceBudget]] = []


def core_budget() -> int:
    """Return how many cores this process should keep busy."""
    return _budget_stack[-1].num_cores if _budget_stack else limits.num_cores()


def memory_budget() -> float:
    """Return how much memory this process should plan with, where more memory only adds speed [byte]."""
    return _budget_stack[-1].nbytes if _budget_stack else limits.machine_memory()


@contextlib.contextmanager
def restrict_to_share(share: MachineShare) -> Iterator[None]:
    """Keep this process to a share in a block. The first such block must begin before jax computes."""
    before = affinity.allowed_cores()
    _budget_stack.append(_ResourceBudget(max(1, core_budget() // share.num), memory_budget() / share.num))
    try:
        if len(cores := share.cores(before)) < len(before):
            pools.freeze_sizes()
            affinity.pin(cores)
        yield
    finally:
        _budget_stack.pop()
        if affinity.allowed_cores() != before:
            affinity.pin(before)


def estimate_threads(num: int, num_cores: int) -> int:
    """Return an upper estimate of the threads of `num` processes that share `num_cores` cores."""
    undivided = 2 * min(num_cores, pools.size()) + min(num_cores, _MAX_BLAS_THREADS)
    shares = [len(MachineShare(index, num).cores(range(num_cores))) for index in range(num)]
    return sum(_FIXED_THREADS + undivided + visible + 2 * min(visible, _MAX_COMPILER_THREADS) for visible in shares)


def num_within_threads(wanted: int, processes_each: int = 1) -> int:
    """Return how many of the wanted children the limit on threads allows at once; at least one."""
    free = limits.free_threads()
    num_cores = len(affinity.allowed_cores())
    return next((num for num in range(wanted, 1, -1) if processes_each * estimate_threads(num, num_cores) <= free), 1)


def num_within_memory(wanted: int, nbytes: float) -> int:
    """Return how many of the wanted children fit into memory, each with arrays of `nbytes`; at least one."""
    return max(1, int(min(wanted, memory_budget() / (PROCESS_NBYTES + nbytes))))


@contextlib.contextmanager
def fit_thread_limit(num_children: int) -> Iterator[None]:
    """Use fewer cores in a block if the threads of this process and of its children would exceed the limit."""
    before = affinity.allowed_cores()
    num = _cores_within_threads(len(before), num_children)
    if num == len(before):
        yield
        return
    warn(
        "reduced-parallelism",
        f"{THREAD_LIMIT_TEXT} leaves room for {num} of {len(before)} cores; "
        "the last bits of the results may differ from those on all cores",
    )
    with pools.temporary_limit(num):
        affinity.pin(before[:num])
        try:
            yield
        finally:
            affinity.pin(before)


def _cores_within_threads(num_cores: int, num_children: int) -> int:
    if num_cores <= 1:
        return num_cores
    room = limits.free_threads() + psutil.Process().num_threads()
    while num_cores > 1 and estimate_threads(1, num_cores) + estimate_threads(num_children, num_cores) > room:
        num_cores //= 2  # coarse, so that a few threads more or less leave the results as they are
    return num_cores
