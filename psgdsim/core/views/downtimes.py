"""The times in which a run without views has lacked a worker, such as a client of a server."""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator
from typing import NamedTuple


class WorkerDowntime(NamedTuple):
    """A worker's absence in training time [s]; `end` is infinite unless the worker has come back."""

    rank: int
    start: float
    end: float = math.inf


class DowntimeLog:
    """The downtimes of a run; a driver records each start and end."""

    def __init__(self, earlier: Iterable[WorkerDowntime] = ()) -> None:
        self._recorded = list(earlier)
        self._lost_at: dict[int, float] = {}

    def __iter__(self) -> Iterator[WorkerDowntime]:
        """Yield all downtimes, including ongoing downtimes."""
        yield from self._recorded
        yield from (WorkerDowntime(rank, start) for rank, start in self._lost_at.items())

    def record_loss(self, rank: int, since: float) -> None:
        """Record that a worker has been away since a time [s], unless the worker is lost already."""
        self._lost_at.setdefault(rank, max(0.0, since))

    def record_return(self, rank: int, now: float) -> None:
        """Record that a worker is ready to train."""
        if rank in self._lost_at:
            self._recorded.append(WorkerDowntime(rank, self._lost_at.pop(rank), now))

    def record_restart(self, now: float) -> None:
        """Record that all workers start at a time [s]; a resumed run sets the clock back to the checkpoint."""
        self._recorded = [downtime._replace(end=min(downtime.end, now)) for downtime in self if downtime.start < now]
        self._lost_at = {}
