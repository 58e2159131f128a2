"""How much of an active run is done, and how long the rest will take."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from psgdsim.core.trace import PAUSED_STAGE

_LIMITS: Final = {"steps": "last_step", "time_s": "max_time"}


def completed_fraction(status: Mapping[str, Any]) -> float | None:
    """Return the completed fraction of a run, or None if its end is unknown."""
    parts = {name: status[name] / status[limit] for name, limit in _LIMITS.items() if status.get(limit)}
    ends_by_steps = parts.get("steps", 0.0) > parts.get("time_s", 0.0)
    if ends_by_steps and _has_independent_workers(status):
        return None  # the steps are the first worker's, but the run ends with the slowest one
    return min(1.0, max(parts.values())) if parts else None


def is_paused(status: Mapping[str, Any]) -> bool:
    """Return whether a run waits for lost ranks, which its stored status says only in the stage."""
    return str(status.get("stage", "")).startswith(PAUSED_STAGE)


def _has_independent_workers(status: Mapping[str, Any]) -> bool:
    """Return whether workers count steps independently, as in asynchronous gossip."""
    return not status.get("is_lock_step", True) and not status.get("num_servers")


class TimeLeftEstimator:
    """Extrapolates from the first report of progress, so the start-up and the steps before a resume do not count."""

    def __init__(self) -> None:
        self._first: tuple[float, float] | None = None  # the completed part, and when [s]

    def update(self, status: Mapping[str, Any], now: float) -> float | None:
        """Record a run's progress, and return the remaining wall time [s], or None while unknown."""
        part = completed_fraction(status)
        if not part:
            return None
        if self._first is None or part < self._first[0]:  # a restart goes back
            self._first = part, now
        first_part, since = self._first
        if part == first_part:
            return None
        return (now - since) * (1 - part) / (part - first_part)
