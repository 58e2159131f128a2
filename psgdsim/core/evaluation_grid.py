"""The default steps of evaluations: a grid that grows with the step, so that any time to a target is within a tenth."""

from __future__ import annotations

import math
from bisect import bisect_left, bisect_right
from typing import Final, NamedTuple

RESOLUTION: Final = 10
"""A time is resolved if it is at most one part in this many late."""

FINE_RESOLUTION: Final = 100
"""For cheap evaluations with a target: a noisy score often meets it briefly, long before it does so for good."""

_MAX_TIME_RATIO: Final = 1.25
"""Two close steps whose times are further apart than this ratio have a stall between them, not just noise."""

_ROUND_NUMBERS: Final[tuple[int, ...]] = tuple(digit * 10**power for power in range(19) for digit in (1, 2, 5))


def round_gap(steps: float) -> int:
    """Round a number of steps up to 1, 2, 5, 10, 20, ..."""
    return _ROUND_NUMBERS[bisect_left(_ROUND_NUMBERS, math.ceil(steps))]


class EvaluationGrid(NamedTuple):
    """The steps 1, 2, ..., 20, 22, ..., 50, 55, ..., 100, 110, ..., or with another `resolution` a finer grid.

    Attributes:
        min_gap: the fewest steps between two points.
        resolution: beyond that, the gap between two points is at most the step divided by this number.

    Example:
        >>> [EvaluationGrid().last_point(step) for step in (19, 21, 99, 1234)]
        [19, 20, 95, 1200]
        >>> EvaluationGrid(min_gap=20).last_point(99)
        80
    """

    min_gap: int = 1
    resolution: int = RESOLUTION

    def last_point(self, step: int) -> int:
        """Return the last point up to a step; 0 before the first."""
        return step - step % self._gap_after(step)

    def next_point(self, step: int) -> int:
        """Return the first point after a step."""
        return self.last_point(step) + self._gap_after(step)

    def _gap_after(self, step: int) -> int:
        widest = _ROUND_NUMBERS[bisect_right(_ROUND_NUMBERS, max(1, step // self.resolution)) - 1]
        return max(self.min_gap, widest)


def is_resolved(earliest: float, seen: float) -> bool:
    """Whether something that was `seen` at a step or time, and cannot be before `earliest`, is within a tenth."""
    return RESOLUTION * (seen - earliest) <= earliest


def is_crossing_resolved(first_step: float, step: float, time_before: float, time: float) -> bool:
    """Whether no model that was not scored can have reached a target much earlier than an evaluation has.

    Args:
        first_step: the step of the first model after the previous evaluation.
        step: the step of the evaluation.
        time_before: the time of the previous evaluation [s].
        time: the time of the evaluation [s].
    """
    has_skipped_models = first_step < step
    return not has_skipped_models or (is_resolved(first_step, step) and time <= _MAX_TIME_RATIO * time_before)
