"""SimPy's environment with less overhead per event, since a simulation processes millions of events."""

from __future__ import annotations

from collections.abc import Callable
from heapq import heappop, heappush
from typing import Any

import simpy
from simpy.core import EmptySchedule
from simpy.events import NORMAL, URGENT, EventPriority

from psgdsim.base.units import ROUNDING

# ruff: noqa: SLF001 - SimPy's properties would be a call each


class VirtualClock(simpy.Environment):
    """The clock of a run: SimPy's environment, whose time is a plain attribute and whose alarms need no event.

    Each entry of `event_heap` has a time [s], a priority, a serial number, and a function with its argument.
    """

    now: float = 0.0

    def __init__(self) -> None:
        super().__init__(0.0)
        self.event_heap: list[tuple[float, int, int, Callable[[Any], None], Any]] = self._queue  # type: ignore[assignment]

    def schedule(self, event: simpy.Event, priority: EventPriority = NORMAL, delay: float = 0) -> None:
        """Process an event after a delay [s]."""
        heappush(self.event_heap, (self.now + delay, priority, next(self._eid), _process, event))

    def call_after(self, delay: float, action: Callable[[Any], None], argument: Any, priority: int = NORMAL) -> None:
        """Call `action(argument)` after a delay [s], in the place of a timeout among the events of that time."""
        if delay < 0:
            raise ValueError(f"Negative delay {delay}")
        heappush(self.event_heap, (self.now + delay, priority, next(self._eid), action, argument))

    def step(self) -> None:
        """Process the next event; raise the error of a failed event that was not defused."""
        if not self.event_heap:
            raise EmptySchedule
        time, _, _, action, argument = heappop(self.event_heap)
        # Rounding can put an event just before a time set by `call_first_at`.
        if time > self.now:  # noqa: PLR1730 - quicker than a call
            self.now = time
        action(argument)

    def run_until_idle(self) -> None:
        """Process events until none is left."""
        while self.event_heap:
            self.step()

    def restart_at(self, time: float) -> None:
        """Drop all scheduled events, and set the clock to `time` [s], which may be in the past."""
        self.event_heap.clear()
        self.now = time

    def call_at(self, time: float, action: Callable[[], None]) -> simpy.Event:
        """Call `action` at exactly `time` [s], immediately if that is now; return an event that fires then.

        Scheduling by a delay instead would introduce a rounding error.
        """
        event = ImmediateEvent(self)
        event.callbacks.append(lambda _: action())
        if time <= self.now:
            event.fire()
        else:
            heappush(self.event_heap, (time, NORMAL, next(self._eid), event.fire, None))
        return event

    def call_soon(self, action: Callable[[], None]) -> None:
        """Call `action` at this time, after the events that are already due; never within this call."""
        self.call_after(0.0, lambda _: action(), None)

    def call_first_at(self, time: float, action: Callable[[], None]) -> None:
        """Call `action` at a time [s] written in a scenario, before all events computed for the same time.

        Sums of durations miss that time by rounding errors, so events within that tolerance run after the action, and
        no earlier than `time`. The action never runs within this call.
        """

        def reach(_: None) -> None:
            self.now = max(self.now, time)
            action()

        heappush(self.event_heap, (time * (1 - ROUNDING), URGENT, next(self._eid), reach, None))


def _process(event: simpy.Event) -> None:
    callbacks = event.callbacks
    event.callbacks = None  # type: ignore[assignment]  # SimPy's mark of a processed event
    for callback in callbacks:
        callback(event)
    if not event._ok and not event.defused:
        raise event._value


class ImmediateEvent(simpy.Event):
    """An event that can be fired synchronously within another event, without being scheduled.

    Waiters resume before `fire` returns, so all state that they may read must be consistent before the call.
    """

    def fire(self, value: Any = None) -> None:
        """Trigger the event and run its callbacks now."""
        self._ok = True
        self._value = value
        callbacks = self.callbacks
        self.callbacks = None  # type: ignore[assignment]
        for callback in callbacks:
            callback(self)
