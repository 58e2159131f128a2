"""Move the older step rows of a long simulation to the run's row file, which also releases the rows' values.

Checkpoints then hold a link to the archived rows instead of the values. While replaying the clock, a resumed run makes
the same rows again, blank, and drops the rows that are already in the file.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final

from psgdsim.base.io.row_file import Row
from psgdsim.base.io.row_series import BLOCK_ROWS, RowSeries, chain_rows
from psgdsim.core.run_checkpoints import LOGS_KEY, RunState
from psgdsim.core.trace import RankReport, RunJournal
from psgdsim.sim.ranks.rank import BaseSimNode
from psgdsim.sim.values import DigestCache, Value

ARCHIVE_INTERVAL: Final = 1024
"""The number of new rows after which a node's rows are moved."""

NUM_RECENT_ROWS: Final = 128
"""The number of latest rows kept in memory, for progress reports and because values may be deferred."""


def is_row_computed(row: Row) -> bool:
    """Return whether all values of a row have been computed."""
    return all(value.is_ready for value in row.values() if isinstance(value, Value))


class RowArchive:
    """The rows that a simulation's logs no longer hold; without a journal there are none."""

    def __init__(self, journal: RunJournal | None, saved: RunState | None) -> None:
        self._file = None if journal is None else journal.row_file
        logs = {} if saved is None else saved.ranks[0].get(LOGS_KEY, {})
        self._series = {rank: RowSeries.from_state(self._file, log) for rank, log in logs.items()}
        self._thresholds: dict[BaseSimNode, int] = {}

    def collect(self, nodes: Iterable[BaseSimNode], num_final: Callable[[BaseSimNode], int]) -> None:
        """Move the rows of nodes that have many; `num_final` says how many rows in a log can no longer change."""
        if self._file is None:
            return
        for node in nodes:
            if len(node.log.rows) >= self._thresholds.get(node, ARCHIVE_INTERVAL + NUM_RECENT_ROWS):
                num = min(num_final(node), len(node.log.rows) - NUM_RECENT_ROWS)
                self._move_to_file(node, num - self._drop_replayed(node, num))
                self._thresholds[node] = len(node.log.rows) + ARCHIVE_INTERVAL

    def _drop_replayed(self, node: BaseSimNode, at_most: int) -> int:
        """Drop the rows that were archived before the run was resumed; return the number dropped."""
        num = min(at_most, len(self._series.get(node.ranks[0], ())) - node.log.num_released)
        node.log.release_rows(num)
        return num

    def _move_to_file(self, node: BaseSimNode, at_most: int) -> None:
        rows = list(itertools.takewhile(is_row_computed, node.log.rows[:at_most]))
        for start in range(0, len(rows), BLOCK_ROWS):
            for rank, block in zip(node.ranks, node.rows_of_each(rows[start : start + BLOCK_ROWS]), strict=False):
                series = self._series.setdefault(rank, RowSeries(self._file))
                series.extend(block)
                series.flush()
        node.log.release_rows(len(rows))

    def sampled_rows(self, node: BaseSimNode, start: int, every: int) -> Iterator[Row]:
        """Yield a node's released rows from an index on, for the steps that are multiples of `every`."""
        if start < node.log.num_released:
            for rank in filter(self._series.__contains__, node.ranks):
                yield from self._series[rank].iter_every(start, node.log.num_released, every)

    def state(self) -> dict[str, Any]:
        """Return the entries for the first rank's part of a checkpoint."""
        return {LOGS_KEY: {rank: series.to_state() for rank, series in self._series.items()}} if self._series else {}

    def reports(self, node: BaseSimNode, read: Callable[[Any], Any], digests: DigestCache | None) -> list[RankReport]:
        """Return the `BaseSimNode.reports` of a node that has stopped, including the archived rows."""
        self._drop_replayed(node, max(0, len(node.log.rows) - 1))
        reports = node.reports(read, digests)
        for report in reports:
            if (series := self._series.get(report.rank)) is not None:
                series.truncate(node.log.num_released)  # the run may have been stopped during its replay
                report.rows = chain_rows([series, report.rows])
        return reports
