"""The default steps of evaluations: a grid that grows with the step, so that any time to a target is within a tenth."""

from __future__ import annotations

import math
from bisect import bisect_left, bisect_right
from typing import Final

RESOLUTION: Final = 10
"""The gap between two points of the grid is at most the step divided by this number."""

_ROUND_NUMBERS: Final[tuple[int, ...]] = tuple(digit * 10**power for power in range(19) for digit in (1, 2, 5))


def round_gap(steps: float) -> int:
    """Round a number of steps up to 1, 2, 5, 10, 20, ..."""
    return _ROUND_NUMBERS[bisect_left(_ROUND_NUMBERS, math.ceil(steps))]


def last_grid_point(step: int, min_gap: int = 1) -> int:
    """Return the last point of the grid up to a step; 0 before the first.

    The points are 1, 2, ..., 20, 22, ..., 50, 55, ..., 100, 110, ..., but at least `min_gap` steps apart.

    Example:
        >>> [last_grid_point(step) for step in (19, 21, 99, 1234)], last_grid_point(99, min_gap=20)
        ([19, 20, 95, 1200], 80)
    """
    return step - step % _gap_after(step, min_gap)


def next_grid_point(step: int, min_gap: int = 1) -> int:
    """Return the first point of the grid after a step."""
    return last_grid_point(step, min_gap) + _gap_after(step, min_gap)


def is_resolved(earliest: float, seen: float) -> bool:
    """Whether something that was `seen` at a step or time, and cannot be before `earliest`, is within a tenth."""
    return RESOLUTION * (seen - earliest) <= earliest


def _gap_after(step: int, min_gap: int) -> int:
    widest = _ROUND_NUMBERS[bisect_right(_ROUND_NUMBERS, max(1, step // RESOLUTION)) - 1]
    return max(min_gap, widest)
