"""How much of an active run is done, and how long the rest will take."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

_LIMITS: Final = {"steps": "last_step", "time_s": "max_time"}


def completed_part(status: Mapping[str, Any]) -> float | None:
    """Return the completed fraction of a run, or None if its end is unknown."""
    parts = [status[name] / status[limit] for name, limit in _LIMITS.items() if status.get(limit)]
    return min(1.0, max(parts)) if parts else None


class TimeLeftEstimator:
    """Extrapolates from the first report of progress, so the start-up and the steps before a resume do not count."""

    def __init__(self) -> None:
        self._first: tuple[float, float] | None = None  # the completed part, and when [s]

    def update(self, status: Mapping[str, Any], now: float) -> float | None:
        """Note a run's progress, and return the wall time to its end [s]; None while that is unknown."""
        part = completed_part(status)
        if not part:
            return None
        if self._first is None or part < self._first[0]:  # a restart goes back
            self._first = part, now
        first_part, since = self._first
        if part == first_part:
            return None
        return (now - since) * (1 - part) / (part - first_part)
