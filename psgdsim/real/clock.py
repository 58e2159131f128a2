"""The time of training: monotonic seconds since the start, without the pauses for evaluation."""

from __future__ import annotations

import time


class TrainingClock:
    """A monotonic clock that can be paused, and that runs only after `start`."""

    def __init__(self) -> None:
        self._offset: float | None = None
        self._paused_at: float | None = 0.0

    def __call__(self) -> float:
        """Return the time [s]."""
        if self._paused_at is not None or self._offset is None:
            return self._paused_at or 0.0
        return time.perf_counter() - self._offset

    def start(self, at: float = 0.0) -> None:
        """Start the clock at the time `at` [s]."""
        self._offset, self._paused_at = time.perf_counter() - at, None

    def hold(self) -> None:
        """Pause the clock."""
        self._paused_at = self()

    def release(self, pause: float) -> None:
        """Resume the clock.

        Args:
            pause: how much of the time since `hold` does not count [s].
        """
        paused_at = self._paused_at or 0.0
        if self._offset is not None:
            now = time.perf_counter()
            elapsed = max(0.0, now - self._offset - paused_at - pause)
            self._offset = now - paused_at - elapsed
        self._paused_at = None
