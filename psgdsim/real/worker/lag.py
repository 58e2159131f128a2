"""Detect that this machine cannot keep up with the emulated machines."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable
from typing import Final

TOLERANCE: Final = 0.1
"""The fraction of the elapsed time by which a process may lag."""

MIN_REPORTED_LAG: Final = 0.25
"""A smaller total lag is not reported, because any machine stalls occasionally [s]."""


class LagMonitor:
    """The accumulated lag of a process; `on_late` is called once, when the lag exceeds the limit."""

    def __init__(self, on_late: Callable[[str], None]) -> None:
        self._on_late = on_late
        self._seconds: dict[str, float] = defaultdict(float)
        self._counted_until = 0.0
        self._is_reported = False

    def record_delay(self, source: str, late: float, now: float) -> None:
        """Record that work ended late [s], at a time since the start [s]; overlapping delays count once."""
        self._seconds[source] += max(0.0, min(late, now - self._counted_until))
        self._counted_until = now
        total = sum(self._seconds.values())
        if total > max(MIN_REPORTED_LAG, TOLERANCE * now) and not self._is_reported:
            self._is_reported = True
            worst = max(self._seconds, key=self._seconds.__getitem__)
            self._on_late(f"late for {total:.2f} s of the first {now:.2f} s, most of all with {worst}")
