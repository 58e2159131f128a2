"""Move the older step rows of a long simulation to the run's file of rows, which also releases their values.

Checkpoints then hold a link to these rows instead of their values. A resumed run makes the same rows again, blank, as
it replays its clock, and drops those that the file has.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final

from psgdsim.base.io.row_file import Row
from psgdsim.base.io.row_series import BLOCK_ROWS, RowSeries, chained
from psgdsim.core.run_checkpoints import LOGS, RunState
from psgdsim.core.trace import Journal, RankReport
from psgdsim.sim.ranks.rank import Rank
from psgdsim.sim.values import Digests, Value

INTERVAL: Final = 1024
"""The number of new rows after which a node's rows are moved."""

NUM_KEPT: Final = 128
"""The latest rows stay in memory, because progress reports read them, and their values may still be deferred."""


def is_known(row: Row) -> bool:
    """Return whether all values of a row have been computed."""
    return all(value.is_ready for value in row.values() if isinstance(value, Value))


class RowArchive:
    """The rows that a simulation's logs no longer hold; without a journal there are none."""

    def __init__(self, journal: Journal | None, saved: RunState | None) -> None:
        self._file = None if journal is None else journal.row_file
        logs = {} if saved is None else saved.ranks[0].get(LOGS, {})
        self._series = {rank: RowSeries.restored(self._file, log) for rank, log in logs.items()}
        self._due: dict[Rank, int] = {}

    def collect(self, nodes: Iterable[Rank], num_final: Callable[[Rank], int]) -> None:
        """Move the rows of nodes that have many; `num_final` says how many rows in a log can no longer change."""
        if self._file is None:
            return
        for node in nodes:
            if len(node.log.rows) >= self._due.get(node, INTERVAL + NUM_KEPT):
                num = min(num_final(node), len(node.log.rows) - NUM_KEPT)
                self._move(node, num - self._drop_replayed(node, num))
                self._due[node] = len(node.log.rows) + INTERVAL

    def _drop_replayed(self, node: Rank, at_most: int) -> int:
        """Drop the rows that the file has from before the run was resumed; return their number."""
        num = min(at_most, len(self._series.get(node.ranks[0], ())) - node.log.num_released)
        node.log.release_rows(num)
        return num

    def _move(self, node: Rank, at_most: int) -> None:
        rows = list(itertools.takewhile(is_known, node.log.rows[:at_most]))
        for start in range(0, len(rows), BLOCK_ROWS):
            for rank, own in zip(node.ranks, node.rows_of_each(rows[start : start + BLOCK_ROWS]), strict=False):
                series = self._series.setdefault(rank, RowSeries(self._file))
                series.extend(own)
                series.flush()
        node.log.release_rows(len(rows))

    def thinned(self, node: Rank, start: int, every: int) -> Iterator[Row]:
        """Yield a node's released rows from an index on, for the steps that are multiples of `every`."""
        if start < node.log.num_released:
            for rank in filter(self._series.__contains__, node.ranks):
                yield from self._series[rank].thinned(start, node.log.num_released, every)

    def state(self) -> dict[str, Any]:
        """Return the entries for the first rank's part of a checkpoint."""
        return {LOGS: {rank: series.saved() for rank, series in self._series.items()}} if self._series else {}

    def reports(self, node: Rank, read: Callable[[Any], Any], digests: Digests | None) -> list[RankReport]:
        """Return the `Rank.reports` of a node that has stopped, with all their rows."""
        self._drop_replayed(node, max(0, len(node.log.rows) - 1))
        reports = node.reports(read, digests)
        for own in reports:
            if (series := self._series.get(own.rank)) is not None:
                series.truncate(node.log.num_released)  # the run may have been stopped during its replay
                own.rows = chained([series, own.rows])
        return reports
