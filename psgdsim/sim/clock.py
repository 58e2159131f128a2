"""SimPy's environment with less overhead per event, since a simulation processes millions of events."""

from __future__ import annotations

from collections.abc import Callable
from heapq import heappop, heappush
from typing import Any

import simpy
from simpy.core import EmptySchedule
from simpy.events import NORMAL, URGENT

from psgdsim.base.units import ROUNDING


class VirtualClock(simpy.Environment):
    """The clock of a run: SimPy's environment whose time is a plain attribute.

    `event_heap` is the heap of scheduled events; each entry begins with the event's time [s].
    """

    now: float = 0.0

    def __init__(self) -> None:
        super().__init__(0.0)
        self.event_heap: list[tuple[float, Any, int, simpy.Event]] = self._queue

    def step(self) -> None:
        """Process the next event; raise the error of a failed event that was not defused."""
        if not self.event_heap:
            raise EmptySchedule
        time, _, _, event = heappop(self.event_heap)
        if time > self.now:  # rounding can put an event just before a time set by `call_first_at`
            self._now = self.now = time
        callbacks = event.callbacks
        event.callbacks = None  # type: ignore[assignment]  # SimPy's mark of a processed event
        for callback in callbacks:
            callback(event)
        if not event.ok and not event.defused:
            error: Any = event.value
            raise error

    def run_until_idle(self) -> None:
        """Process events until none is left."""
        while self.event_heap:
            self.step()

    def restart_at(self, time: float) -> None:
        """Drop all scheduled events, and set the clock to `time` [s], which may be in the past."""
        self.event_heap.clear()
        self._now = self.now = time

    def call_at(self, time: float, action: Callable[[], None]) -> simpy.Event:
        """Call `action` at exactly `time` [s], immediately if that is now; return an event that fires then.

        Scheduling by a delay instead would introduce a rounding error.
        """
        event = ImmediateEvent(self)
        event.callbacks.append(lambda _: action())
        if time <= self.now:
            event.fire()
        else:
            event.mark_triggered()
            heappush(self.event_heap, (time, NORMAL, next(self._eid), event))
        return event

    def call_soon(self, action: Callable[[], None]) -> None:
        """Call `action` at this time, after the events that are already due; never within this call."""
        self.timeout(0).callbacks.append(lambda _: action())

    def call_first_at(self, time: float, action: Callable[[], None]) -> None:
        """Call `action` at a time [s] written in a scenario, before all events computed for the same time.

        Sums of durations miss that time by rounding errors, so events within that tolerance run after the action, and
        no earlier than `time`. The action never runs within this call.
        """

        def reach(_: simpy.Event) -> None:
            self._now = self.now = max(self.now, time)
            action()

        event = ImmediateEvent(self)
        event.callbacks.append(reach)
        event.mark_triggered()
        heappush(self.event_heap, (time * (1 - ROUNDING), URGENT, next(self._eid), event))


class ImmediateEvent(simpy.Event):
    """An event that can be fired synchronously within another event, without being scheduled.

    Waiters resume before `fire` returns, so all state that they may read must be consistent before the call.
    """

    def mark_triggered(self, value: Any = None) -> None:
        """Mark the event as triggered; the callbacks run when the clock reaches the event."""
        self._ok = True
        self._value = value

    def fire(self, value: Any = None) -> None:
        """Trigger the event and run its callbacks now."""
        self.mark_triggered(value)
        callbacks = self.callbacks
        self.callbacks = None  # type: ignore[assignment]
        for callback in callbacks:
            callback(self)
