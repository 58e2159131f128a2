"""The time of training: monotonic seconds since the start, without the pauses for evaluation."""

from __future__ import annotations

import time


class Clock:
    """A monotonic clock that can be paused; it does not run until it is started."""

    def __init__(self) -> None:
        self._offset: float | None = None
        self._held_at: float | None = 0.0

    def __call__(self) -> float:
        """Return the time [s]."""
        if self._held_at is not None or self._offset is None:
            return self._held_at or 0.0
        return time.perf_counter() - self._offset

    def start(self, at: float = 0.0) -> None:
        """Start the clock at the time `at` [s]."""
        self._offset, self._held_at = time.perf_counter() - at, None

    def hold(self) -> None:
        """Pause the clock."""
        self._held_at = self()

    def release(self, pause: float) -> None:
        """Resume the clock.

        Args:
            pause: how much of the time since `hold` does not count [s].
        """
        held_at = self._held_at or 0.0
        if self._offset is not None:
            now = time.perf_counter()
            passed = max(0.0, now - self._offset - held_at - pause)
            self._offset = now - held_at - passed
        self._held_at = None
