"""Move the older step rows of a long simulation to the run's row file, which also releases the rows' values.

Checkpoints then hold a link to the archived rows instead of the values. While replaying the clock, a resumed run makes
the same rows again, blank, and drops the rows that are already in the file.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final

from psgdsim.base.io.row_file import Row, RowFile
from psgdsim.base.io.row_series import RowSeries, chain_rows
from psgdsim.core.run_checkpoints import LOGS_KEY, RunState
from psgdsim.core.trace import RankLog, RankReport, plain_rows
from psgdsim.sim.values import Value
from psgdsim.sim.values.handles import contents_if_ready

ARCHIVE_INTERVAL: Final = 1024
"""The number of new rows after which a node's rows are moved."""

NUM_RECENT_ROWS: Final = 128
"""The number of latest rows kept in memory, for progress reports and because values may be deferred."""


def is_row_computed(row: Row) -> bool:
    """Return whether all values of a row have been computed."""
    return all(value.is_ready for value in row.values() if isinstance(value, Value))


class RowArchive:
    """The rows that a simulation's logs no longer hold; without a file there are none."""

    def __init__(self, file: RowFile | None, saved: RunState | None = None) -> None:
        self.file = file
        logs = {} if saved is None else saved.ranks[0].get(LOGS_KEY, {})
        self._series = {rank: RowSeries.from_state(self.file, log) for rank, log in logs.items()}
        self._thresholds: dict[int, int] = {}

    def collect(self, logs: Iterable[RankLog], num_final: Callable[[RankLog], int]) -> None:
        """Move the rows of logs that have many; `num_final` says how many rows in a log can no longer change."""
        if self.file is None:
            return
        for log in logs:
            if len(log.rows) >= self._thresholds.get(log.rank, ARCHIVE_INTERVAL + NUM_RECENT_ROWS):
                num = min(num_final(log), len(log.rows) - NUM_RECENT_ROWS)
                self._move_to_file(log, num - self._drop_replayed(log, num))
                self._thresholds[log.rank] = len(log.rows) + ARCHIVE_INTERVAL

    def _drop_replayed(self, log: RankLog, at_most: int) -> int:
        """Drop the rows that were archived before the run was resumed; return the number dropped."""
        num = min(at_most, self.num_rows(log.rank) - log.num_released)
        log.release_rows(num)
        return num

    def _move_to_file(self, log: RankLog, at_most: int) -> None:
        rows = plain_rows(itertools.takewhile(is_row_computed, log.rows[:at_most]), contents_if_ready)
        self.extend(log.rank, rows)
        log.release_rows(len(rows))

    def extend(self, rank: int, rows: Sequence[Row]) -> None:
        """Write a rank's next rows."""
        if rows:
            series = self._series.setdefault(rank, RowSeries(self.file))
            series.extend(rows)
            series.flush()

    def num_rows(self, rank: int) -> int:
        """Return how many of a rank's rows are archived."""
        return len(self._series.get(rank, ()))

    def sampled_rows(self, rank: int, start: int, stop: int, every: int) -> Iterable[Row]:
        """Return a rank's rows between two indices, for the steps that are multiples of `every`."""
        return self._series[rank].iter_every(start, stop, every) if start < stop else ()

    def state(self) -> dict[str, Any]:
        """Return the entries for the first rank's part of a checkpoint."""
        return {LOGS_KEY: {rank: series.to_state() for rank, series in self._series.items()}} if self._series else {}

    def prepend_to(self, rows: Sequence[Row], rank: int, num: int) -> Sequence[Row]:
        """Return the first `num` archived rows of a rank that has stopped, followed by `rows`."""
        if (series := self._series.get(rank)) is None:
            return rows
        series.truncate(num)  # the run may have been stopped during its replay
        return chain_rows([series, rows])

    def report(self, log: RankLog, read: Callable[[Any], Any], digest: str, unread: int) -> RankReport:
        """Return `RankLog.report` with all rows of a rank that has stopped."""
        self._drop_replayed(log, max(0, len(log.rows) - 1))
        report = log.report(read, digest, unread)
        report.rows = self.prepend_to(report.rows, log.rank, log.num_released)
        return report
