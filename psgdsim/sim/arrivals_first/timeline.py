"""The timeline of an asynchronous server and its workers, without instantaneous events such as updates."""

from __future__ import annotations

from psgdsim.core.trace import Event


class Timeline:
    """The compute, send and receive events of each rank.

    Args:
        num_workers: how many workers there are; the server comes after them.
        max_events: how many events are kept of each rank; with 0, they are not even counted.

    Attributes:
        events: by rank.
        num_dropped: how many more there were, by rank.
    """

    def __init__(self, num_workers: int, max_events: int) -> None:
        self._server, self._max_events = num_workers, max_events
        self.events: list[list[Event]] = [[] for _ in range(num_workers + 1)]
        self.num_dropped = [0] * (num_workers + 1)
        self._steps = [1] * (num_workers + 1)  # each rank's current step

    def end_step(self, rank: int) -> None:
        """Record that a rank begins its next step."""
        self._steps[rank] += 1

    def compute(self, worker: int, start: float, end: float) -> None:
        """Add a gradient."""
        self._add(worker, "compute", "gradients", start, end)

    def push(self, worker: int, start: float, end: float, nbytes: int) -> None:
        """Add a message of a worker."""
        self._add(worker, "send", "push", start, end, self._server, nbytes)
        self._add(self._server, "receive", "push", start, end, worker, nbytes)

    def pull(self, worker: int, start: float, end: float, nbytes: int) -> None:
        """Add an answer of the server."""
        self._add(self._server, "send", "pull", start, end, worker, nbytes)
        self._add(worker, "receive", "pull", start, end, self._server, nbytes)

    def _add(self, rank: int, kind: str, name: str, start: float, end: float, peer: int = -1, nbytes: int = 0) -> None:
        if len(self.events[rank]) < self._max_events:
            self.events[rank].append(Event(kind, name, start, end, self._steps[rank], peer, nbytes))
        elif self._max_events:
            self.num_dropped[rank] += 1
