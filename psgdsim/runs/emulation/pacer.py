"""A model of the scenario's machines, kept in step with the clock of a real run."""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Callable
from typing import Final

from psgdsim.real.clock import TrainingClock
from psgdsim.real.control.emulation import Notice
from psgdsim.runs.emulation.cluster import OnNotice, SimulatedCluster

TIMER_RESOLUTION: Final = 1.2e-3
"""The maximum lateness of an asyncio timer, whose timeouts are rounded to whole milliseconds [s]."""


class RealTimePacer:
    """Advance a cluster's simulated clock in real time.

    Times passed in and out are on the monotonic clock, which all processes of a machine share.

    Args:
        cluster: the model.
        on_notice: receives the model's notices for the ranks.
        on_change: called whenever the model may have changed.
    """

    def __init__(self, cluster: SimulatedCluster, on_notice: OnNotice, on_change: Callable[[], None]) -> None:
        self._cluster, self._on_notice, self._on_change = cluster, on_notice, on_change
        self._clock = TrainingClock()
        self._timer: asyncio.Handle | None = None
        self._is_held = True

    @property
    def now(self) -> float:
        """The time of training [s]."""
        return self._clock()

    def start(self, at: float) -> None:
        """Begin at a time [s]."""
        self._clock.start(at)
        self._is_held = False
        self._cluster.start(
            lambda rank, notice, due: self._on_notice(rank, notice, time.perf_counter() - self.now + due), at
        )
        self._wake_after(0.0)

    def hold(self) -> None:
        """Pause the clock if it runs."""
        if not self._is_held:
            self._clock.hold()
        self._is_held = True
        self._wake_after(math.inf)

    def release(self, pause: float) -> None:
        """Resume the clock if it is paused; `pause` does not count as training time [s]."""
        if self._is_held:
            self._clock.release(pause)
            self._is_held = False
            self._wake_after(0.0)

    def receive(self, rank: int, notice: Notice, at: float) -> None:
        """Record work that a rank has started."""
        age = time.perf_counter() - at
        self._cluster.receive(rank, notice, self.now - age)
        self._wake_after(0.0)  # deferred: earlier notices from other ranks may still be in their sockets

    def _wake_after(self, seconds: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        if seconds < math.inf and not self._is_held:
            self._timer = asyncio.get_running_loop().call_later(seconds, self._advance)

    def _advance(self) -> None:
        next_time = self._cluster.advance(self.now)
        self._on_change()
        if 0 < (left := next_time - self.now) < TIMER_RESOLUTION:
            time.sleep(left)  # notices carry their time, so they lose nothing by waiting
        self._wake_after(max(0.0, next_time - self.now - TIMER_RESOLUTION))
