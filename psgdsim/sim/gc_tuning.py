"""Reduce garbage collection: a simulation creates and drops millions of objects, but few cycles."""

from __future__ import annotations

import gc
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

MIN_GEN0_THRESHOLD: Final = 100_000
GEN0_THRESHOLD_PER_RANK: Final = 400
"""The net allocations that trigger a collection of the youngest generation: the minimum, and the number per rank.

A rank creates and drops a few dozen objects per round, and the live ones should not be scanned in every round.
"""

OLDER_GEN_THRESHOLD: Final = 20
"""The number of collections of a generation before the next older one is collected too."""


@contextmanager
def reduced_gc(num_ranks: int) -> Iterator[None]:
    """Raise the garbage collector's thresholds for the duration of a block."""
    before = gc.get_threshold()
    gc.set_threshold(
        max(MIN_GEN0_THRESHOLD, GEN0_THRESHOLD_PER_RANK * num_ranks), OLDER_GEN_THRESHOLD, OLDER_GEN_THRESHOLD
    )
    try:
        yield
    finally:
        gc.set_threshold(*before)
