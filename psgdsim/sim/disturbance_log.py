"""Record faults and network changes for the timeline."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Sequence
from typing import NamedTuple

from psgdsim.core.trace import RankLog, TraceEvent


class _OpenEvent(NamedTuple):
    kind: str
    name: str
    start: float
    logs: Sequence[RankLog]


class DisturbanceLog:
    """Events that no program causes; network events belong to no rank.

    `num_dropped` counts the network events beyond `max_events`. `on_fault` gets each start and end of a fault [s].
    """

    def __init__(
        self, clock: Callable[[], float], max_events: int, on_fault: Callable[[float], None] = lambda _: None
    ) -> None:
        self._on_fault = on_fault
        self._clock = clock
        self._max_events = max_events
        self._open: dict[Hashable, _OpenEvent] = {}
        self.network_events: list[TraceEvent] = []
        self.num_dropped = 0

    def begin(self, key: Hashable, kind: str, name: str, logs: Sequence[RankLog] = ()) -> None:
        """Record the start of a `fault` or `change` under `key`, as a network event if there are no `logs`."""
        self._open[key] = _OpenEvent(kind, name, self._clock(), logs)
        if kind == "fault":
            self._on_fault(self._clock())

    def end(self, key: Hashable) -> None:
        """Record the end of an event, if it has started."""
        if key not in self._open:
            return
        kind, name, start, logs = self._open.pop(key)
        if kind == "fault":
            self._on_fault(self._clock())
        for log in logs:
            log.add_event(kind, name, start)
        if logs:
            return
        if len(self.network_events) < self._max_events:
            self.network_events.append(TraceEvent(kind, name, start, self._clock(), 0))
        elif self._max_events:
            self.num_dropped += 1

    def end_all(self) -> None:
        """End all events that are still open when the run ends."""
        for key in list(self._open):
            self.end(key)
