"""The progress line of a plan: the stage, the run count, and the time left."""

from __future__ import annotations

import math
import time
from collections.abc import Callable
from typing import Final

from psgdsim.base.output.log import log_progress
from psgdsim.base.units import time_left_text

INTERVAL: Final = 10.0
"""The least time between two lines of one stage [s]."""

MIN_RUNS: Final = 5
"""The time left is not estimated from fewer runs, because the first ones compile."""


class PlanProgress:
    """The progress line of a plan. The unit of work is one run of the scenario's length.

    A search chooses runs incrementally. So the time left is the expected work at the pace so far.
    If the queued runs exceed that estimate, their time is shown as a lower bound.

    Args:
        clock: returns the time [s].
        deadline: the time on that clock at which the budget ends; no work is expected after the deadline.
    """

    def __init__(self, clock: Callable[[], float] = time.monotonic, deadline: float = math.inf) -> None:
        self._deadline = deadline
        self._clock = clock
        self._started = self._last_shown_at = clock()
        self._stage = ""
        self._num_runs = self._num_computed = 0
        self._expected = self._computed = 0.0
        self._queued: dict[str, float] = {}

    def expect_work(self, work: float) -> None:
        """Set the work that the rest of the plan probably needs."""
        self._expected = work

    def start_stage(self, stage: str) -> None:
        """Show that a stage begins."""
        self._stage = stage
        self._show()

    def queue(self, work: dict[str, float]) -> None:
        """Record the work of the next runs, by run key."""
        self._queued = work
        if not self._num_computed:  # what came before says nothing about the pace
            self._started = self._clock()

    def finish(self, key: str) -> None:
        """Record a run that has been computed."""
        if key in self._queued:
            self._computed += self._dequeue(key)
            self._num_computed += 1
        if self._clock() >= self._last_shown_at + INTERVAL:
            self._show()

    def mark_rest_reused(self) -> None:
        """Record that the folder already had the other runs in the queue."""
        for key in list(self._queued):
            self._dequeue(key)

    def _dequeue(self, key: str) -> float:
        work = self._queued.pop(key)
        self._num_runs += 1
        self._expected -= work
        return work

    def _show(self) -> None:
        self._last_shown_at = self._clock()
        log_progress(f"runs: {self._num_runs}{self._time_left_text()}; {self._stage}")

    def _time_left_text(self) -> str:
        if self._num_computed < MIN_RUNS:
            return ""
        now = self._clock()
        pace = (now - self._started) / self._computed
        queued = pace * sum(self._queued.values())
        expected = min(pace * self._expected, self._deadline - now)
        if expected > queued:
            return f", about {time_left_text(expected)} left"
        return f", at least {time_left_text(queued)} left" if queued else ""
