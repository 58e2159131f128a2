"""Large buffers that a real rank needs in every step, such as messages and the vectors of a sum.

Among a model's arrays in malloc's heap, such buffers would leave holes of several times the model's size. Mapping a
buffer anew each time would cost more than sending the data. So buffers get separate mappings, kept while in use.
"""

from __future__ import annotations

import contextlib
import gc
import mmap
import weakref
from collections import defaultdict, deque
from typing import Any, Final

from psgdsim.base.lazy import jax, np
from psgdsim.base.system.memory import private_block

MIN_NBYTES: Final = 2**25
_SPARE_NBYTES: Final = 2**18
"""Padding after a vector, so that the vector's arrays can be aligned."""

_PAGE_NBYTES: Final = 2**21
"""Sizes are rounded up to huge pages, so the nearly equal parts of a vector fit into each other's blocks."""


class BufferPool:
    """A process's pool of memory blocks. Any thread may allocate; a block returns once no array uses it.

    Attributes:
        is_enabled: whether blocks are used, which requires calls of `release_idle`.
    """

    def __init__(self) -> None:
        self.is_enabled = False
        self._free: defaultdict[int, deque[tuple[mmap.mmap, int]]] = defaultdict(deque)  # by size, with generation
        self._generation = 0

    def allocate(self, nbytes: int) -> Any:
        """Return uninitialized memory as a numpy array, or raise `MemoryError`."""
        size = -(-(nbytes + _SPARE_NBYTES) // _PAGE_NBYTES) * _PAGE_NBYTES
        if not self._free[size]:
            gc.collect(0)  # only then does jax let go of the numpy arrays that its last calls have read
        try:
            block, _ = self._free[size].pop()
        except IndexError:
            block = private_block(size)
        memory = np.frombuffer(block, np.uint8)
        weakref.finalize(memory, self._recycle, block).atexit = False
        return memory[:nbytes]

    def _recycle(self, block: mmap.mmap) -> None:
        self._free[len(block)].append((block, self._generation))

    def release_idle(self) -> None:
        """Give the blocks that were not in use since the last call back to the system."""
        for free in list(self._free.values()):
            with contextlib.suppress(IndexError):
                while free[0][1] < self._generation:
                    free.popleft()
        self._generation += 1

    def release_free(self) -> None:
        """Give all blocks that are not in use back to the system."""
        for free in list(self._free.values()):
            free.clear()


def compute_in_calling_thread() -> None:
    """Make jax release a call's arguments before returning, on the CPU; call this before jax first computes.

    Otherwise jax's thread releases the arguments a while after the results are ready, when the next step may have taken
    a new block.
    """
    config: Any = jax.config
    config.update("jax_cpu_enable_async_dispatch", False)


BUFFER_POOL: Final = BufferPool()
