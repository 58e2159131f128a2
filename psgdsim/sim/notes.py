"""Record faults and network changes for the timeline."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Sequence
from typing import NamedTuple

from psgdsim.core.trace import Event, RankLog


class _Begun(NamedTuple):
    kind: str
    name: str
    start: float
    logs: Sequence[RankLog]


class Notes:
    """Events that no program causes; network events belong to no rank.

    `dropped` counts the network events beyond `max_events`.
    """

    def __init__(self, clock: Callable[[], float], max_events: int) -> None:
        self._clock = clock
        self._max_events = max_events
        self._open: dict[Hashable, _Begun] = {}
        self.network: list[Event] = []
        self.dropped = 0

    def begin(self, key: Hashable, kind: str, name: str, logs: Sequence[RankLog] = ()) -> None:
        """Record the start of a `fault` or `change` under `key`; without logs, it is a network event."""
        self._open[key] = _Begun(kind, name, self._clock(), logs)

    def end(self, key: Hashable) -> None:
        """Record the end of an event, if it has started."""
        if key not in self._open:
            return
        kind, name, start, logs = self._open.pop(key)
        for log in logs:
            log.add_event(kind, name, start)
        if logs:
            return
        if len(self.network) < self._max_events:
            self.network.append(Event(kind, name, start, self._clock(), 0))
        else:
            self.dropped += 1

    def end_all(self) -> None:
        """End all events that are still open when the run ends."""
        for key in list(self._open):
            self.end(key)
