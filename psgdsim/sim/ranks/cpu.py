"""A rank's CPU, which runs one computation at a time, at a speed that may change meanwhile."""

from __future__ import annotations

import math
from collections import deque
from typing import Any

from psgdsim.base.types import PyTree
from psgdsim.core.node import Kernel
from psgdsim.sim.clock import ImmediateEvent, VirtualClock
from psgdsim.sim.ranks.kernel_times import KernelTimes

_Call = tuple[ImmediateEvent, Kernel, tuple[Any, ...], PyTree]
"""The event of a computation's end, and the kernel with its arguments and result."""


class SimCpu:
    """A CPU that runs computations in FIFO order.

    Attributes:
        running: the event of the running computation's end; None if the CPU is idle.
        slowdown: the ratio of a computation's actual duration to the duration at full speed.
        durations: the full-speed durations of the computations begun in the current step [s].
        previous_durations: the same for the previous step.
    """

    def __init__(self, env: VirtualClock, times: KernelTimes) -> None:
        self._env = env
        self._times = times
        self._queue: deque[_Call] = deque()
        self.running: ImmediateEvent | None = None
        self.slowdown = 1.0
        self.durations: list[float] = []
        self.previous_durations: list[float] = []
        self._seconds_left = 0.0  # of the running computation, at full speed [s]
        self._since = 0.0  # when that much was left [s]
        self._alarm = 0  # the number of the only alarm that is still valid

    def end_step(self) -> None:
        """Attribute further computations to the next step."""
        self.previous_durations = self.durations
        self.durations = []

    def submit(self, kernel: Kernel, arguments: tuple[Any, ...], result: PyTree) -> ImmediateEvent | None:
        """Begin or queue a computation, and return the event of its end; None if it has taken no time."""
        done = ImmediateEvent(self._env)
        if self.running is not None:
            self._queue.append((done, kernel, arguments, result))
        elif not self._begin(done, kernel, arguments, result):
            return None
        return done

    def cancel(self, done: ImmediateEvent) -> None:
        """Drop a computation, and begin the next if it was running."""
        if self.running is done:
            self._begin_next()
        else:
            self._queue = deque(call for call in self._queue if call[0] is not done)

    def _begin(self, done: ImmediateEvent, kernel: Kernel, arguments: tuple[Any, ...], result: PyTree) -> bool:
        """Begin a computation; return False if it takes no time."""
        now = self._env.now
        seconds = self._times.duration(kernel, arguments, result, now)
        self.durations.append(seconds)
        if seconds == 0:
            return False
        self.running = done
        self._seconds_left = seconds
        self._since = now
        self._set_alarm()
        return True

    def _set_alarm(self) -> None:
        self._alarm += 1
        if self.slowdown < math.inf:
            self._env.call_after(self._seconds_left * self.slowdown, self._end, self._alarm)

    def _end(self, alarm: int) -> None:
        done = self.running
        if alarm != self._alarm or done is None:  # SimPy cannot cancel an alarm that was replaced or given up
            return
        self.running = None
        if self._queue:
            self._begin_next()
        done.fire()

    def _begin_next(self) -> None:
        """Begin the computation that has waited longest."""
        self.running = None
        while self._queue and self.running is None:
            call = self._queue.popleft()
            if not self._begin(*call):
                call[0].succeed()  # not at once: others are still to begin

    def slow_down(self, factor: float) -> None:
        """Make running and future computations take `factor` times as long; infinity halts the CPU."""
        if self.running is not None:
            now = self._env.now
            self._seconds_left = max(0.0, self._seconds_left - (now - self._since) / self.slowdown)
            self._since = now
        self.slowdown = factor
        if self.running is not None:
            self._set_alarm()

    def stop(self) -> None:
        """Drop all computations without firing the completion events."""
        self._queue.clear()
        self.durations = []
        self.running = None
