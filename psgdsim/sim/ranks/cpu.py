"""A rank's CPU, which runs one computation at a time, at a speed that may change meanwhile."""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable

import simpy

from psgdsim.sim.clock import ImmediateEvent
from psgdsim.sim.ranks.coroutines import wait


class SimCpu:
    """A CPU that runs computations in FIFO order.

    Attributes:
        slowdown: the ratio of a computation's actual duration to the duration at full speed.
        durations: the full-speed durations of the computations begun in the current step [s].
        previous_durations: the same for the previous step.
    """

    def __init__(self, env: simpy.Environment) -> None:
        self._env = env
        self._queue: deque[tuple[Callable[[float], float], ImmediateEvent]] = deque()
        self.slowdown = 1.0
        self.durations: list[float] = []
        self.previous_durations: list[float] = []
        self._seconds_left = 0.0  # of the running computation, at full speed [s]
        self._since = 0.0  # when that much was left [s]
        self._timer: simpy.Event | None = None
        self._done: ImmediateEvent | None = None

    @property
    def is_idle(self) -> bool:
        """Whether nothing is being computed."""
        return self._done is None

    def end_step(self) -> None:
        """Attribute further computations to the next step."""
        self.previous_durations = self.durations
        self.durations = []

    async def run(self, seconds: Callable[[float], float]) -> None:
        """Run one computation; if the caller is cancelled, the computation is dropped and the next begins.

        `seconds` maps the computation's start time to the duration at full speed [s].
        """
        done = ImmediateEvent(self._env)
        if self._done is not None:
            self._queue.append((seconds, done))
        elif not self._begin_compute(seconds, done):
            return
        try:
            await wait(done)
        except GeneratorExit:
            self._cancel(done)
            raise

    def _cancel(self, done: ImmediateEvent) -> None:
        if self._done is done:
            self._start_next()
        else:
            self._queue = deque(entry for entry in self._queue if entry[1] is not done)

    def _begin_compute(self, seconds: Callable[[float], float], done: ImmediateEvent) -> bool:
        """Begin a computation; return False if it takes no time."""
        now = float(self._env.now)
        self._seconds_left = seconds(now)
        self._since = now
        self.durations.append(self._seconds_left)
        if self._seconds_left == 0:
            return False
        self._done = done
        self._set_timer()
        return True

    def _set_timer(self) -> None:
        if self.slowdown == math.inf:
            self._timer = None
            return
        self._timer = self._env.timeout(self._seconds_left * self.slowdown)
        self._timer.callbacks.append(self._end_compute)

    def _end_compute(self, timer: simpy.Event) -> None:
        done = self._done
        # SimPy cannot cancel a timer, so one that was replaced or given up still fires.
        if timer is not self._timer or done is None:
            return
        self._start_next()
        done.fire()

    def _start_next(self) -> None:
        """Start the computation that has waited longest."""
        self._done = None
        self._timer = None
        while self._queue and self._done is None:
            seconds, done = self._queue.popleft()
            if not self._begin_compute(seconds, done):
                done.succeed()  # not at once: others are still to begin

    def slow_down(self, factor: float) -> None:
        """Make running and future computations take `factor` times as long; infinity halts the CPU."""
        if self._done is not None:
            now = float(self._env.now)
            self._seconds_left = max(0.0, self._seconds_left - (now - self._since) / self.slowdown)
            self._since = now
        self.slowdown = factor
        if self._done is not None:
            self._set_timer()

    def stop(self) -> None:
        """Drop all computations without firing the completion events."""
        self._queue.clear()
        self.durations = []
        self._done = None
        self._timer = None
