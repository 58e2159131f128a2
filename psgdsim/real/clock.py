"""The time of training: monotonic seconds since the start, without the pauses for evaluation."""

from __future__ import annotations

import time


class TrainingClock:
    """A monotonic clock that runs only after `start`, and stands still until each `hold` has had its `release`."""

    def __init__(self) -> None:
        self._offset: float | None = None
        self._held_at = 0.0
        self._num_holds = 0

    def __call__(self) -> float:
        """Return the time [s]."""
        if self._num_holds or self._offset is None:
            return self._held_at
        return time.perf_counter() - self._offset

    def start(self, at: float = 0.0) -> None:
        """Start the clock at the time `at` [s]."""
        self._offset = time.perf_counter() - at
        self._num_holds = 0

    def hold(self) -> None:
        """Pause the clock."""
        self._held_at = self()
        self._num_holds += 1

    def release(self, pause: float) -> None:
        """End a hold; a rank that has joined during it has none.

        Args:
            pause: how much of the time since `hold` does not count [s].
        """
        if not self._num_holds:
            return
        self._num_holds -= 1
        if self._offset is not None:
            held = time.perf_counter() - self._offset - self._held_at
            self._offset += min(pause, held)
