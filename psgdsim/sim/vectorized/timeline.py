"""The timeline of vectorized ranks, stored as columns with one entry per rank until read."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import numpy as np

from psgdsim.core.trace import TraceEvent


class VectorizedTimeline:
    """The events of ranks that run the same operations; `num_dropped` counts events beyond the limit, per rank."""

    def __init__(self, num_ranks: int, max_events: int) -> None:
        self._num_ranks = num_ranks
        self._max_events = max_events
        self._columns: list[tuple[str, str, Any, Any, int, Any, Any]] = []
        self.num_dropped = 0

    @property
    def is_recording(self) -> bool:
        """Whether events are recorded."""
        return self._max_events > 0

    def add(self, kind: str, name: str, starts: Any, ends: Any, step: int, *, peer: Any = -1, nbytes: Any = 0) -> None:
        """Record one event per rank (see `TraceEvent`); arguments that are not arrays apply to all ranks."""
        if len(self._columns) < self._max_events:
            self._columns.append((kind, name, starts, ends, step, peer, nbytes))
        elif self._max_events:
            self.num_dropped += 1

    def events(self) -> list[list[TraceEvent]]:
        """Return the events of each rank."""
        if not self._columns:
            return [[] for _ in range(self._num_ranks)]
        kinds, names, starts, ends, steps, peers, nbytes = zip(*self._columns, strict=True)
        tables = map(self._rows_by_rank, (starts, ends, peers, nbytes), (float, float, int, int))
        return [
            list(map(TraceEvent, kinds, names, start, end, steps, peer, size))
            for start, end, peer, size in zip(*tables, strict=True)
        ]

    def _rows_by_rank(self, columns: Sequence[Any], dtype: type) -> Any:
        """Transpose the columns into one list of entries per rank."""
        table: Any = np.empty((len(columns), self._num_ranks), dtype)
        for i, column in enumerate(columns):
            table[i] = column
        return table.T.tolist()
