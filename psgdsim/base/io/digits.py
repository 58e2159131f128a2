"""Numbers with fewer digits, for the files whose size counts."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from psgdsim.base.lazy import np


def rounded(cells: Sequence[Any], decimals: int) -> Sequence[Any]:
    """Return numbers rounded to some decimals, as floats; None stays."""
    numbers = (np.round(np.array(cells, float), decimals) + 0.0).tolist()  # the sum has no -0.0
    return [None if cell is None else number for cell, number in zip(cells, numbers, strict=True)]


def shortest_float32(cells: Sequence[Any]) -> Sequence[Any]:
    """Give each float that is a float32 the fewest digits that identify it; any other cell stays.

    Example:
        >>> shortest_float32([2.6966748237609863, 0.1234567890123, 7, None])
        [2.6966748, 0.1234567890123, 7, None]
    """
    numbers = np.array([cell if isinstance(cell, float) else None for cell in cells], float)
    with np.errstate(over="ignore", under="ignore"):
        single = numbers.astype(np.float32)
    is_single, shortened = (single == numbers).tolist(), single.astype("S16").astype(float).tolist()
    return [short if fits else cell for cell, short, fits in zip(cells, shortened, is_single, strict=True)]
