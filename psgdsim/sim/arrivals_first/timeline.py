"""The timeline of an asynchronous server and its workers, without instantaneous events such as updates."""

from __future__ import annotations

from psgdsim.core.trace import TraceEvent


class AsyncServerTimeline:
    """The compute, send and receive events of each rank.

    Args:
        num_workers: the number of workers; this is also the server's rank.
        max_events: the maximum number of events kept per rank; with 0, dropped events are not counted either.

    Attributes:
        events: the events that are kept, by rank.
        num_dropped: the number of further events, by rank.
    """

    def __init__(self, num_workers: int, max_events: int) -> None:
        self._max_events = max_events
        self.events: list[list[TraceEvent]] = [[] for _ in range(num_workers + 1)]
        self.num_dropped = [0] * (num_workers + 1)
        self._steps = [1] * (num_workers + 1)  # each rank's current step

    def end_step(self, rank: int) -> None:
        """Record that a rank begins its next step."""
        self._steps[rank] += 1

    def record_compute(self, worker: int, start: float, end: float) -> None:
        """Record the computation of a gradient."""
        self._add(worker, "compute", "gradients", start, end)

    def record_message(self, tag: str, src: int, dst: int, start: float, end: float, nbytes: int) -> None:
        """Record a message at both ends."""
        self._add(src, "send", tag, start, end, dst, nbytes)
        self._add(dst, "receive", tag, start, end, src, nbytes)

    def _add(self, rank: int, kind: str, name: str, start: float, end: float, peer: int = -1, nbytes: int = 0) -> None:
        if len(self.events[rank]) < self._max_events:
            self.events[rank].append(TraceEvent(kind, name, start, end, self._steps[rank], peer, nbytes))
        elif self._max_events:
            self.num_dropped[rank] += 1
