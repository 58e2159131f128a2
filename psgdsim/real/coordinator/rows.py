"""The step rows of a real run: a series for each process, in the file of rows that checkpoints refer to.

A checkpoint has links to the rows of the saved ranks. Elastic workers that have left, and the workers of a server that
leads, are in no checkpoint. Runs with such workers also keep an index of all series.
"""

from __future__ import annotations

import time
from bisect import bisect_right
from functools import partial
from typing import Any, Final

from psgdsim.base.io.row_file import Row
from psgdsim.base.io.row_series import RowSeries
from psgdsim.core.run_checkpoints import RunState
from psgdsim.core.trace import RunJournal
from psgdsim.real.coordinator.members import Member
from psgdsim.real.coordinator.membership import Membership
from psgdsim.real.row_index import RowIndex, series_origin
from psgdsim.scenario.experiment import Experiment

INDEX_INTERVAL: Final = 1.0
"""The interval between index writes, not counting writes for checkpoints [s]."""


class StepRowStore:
    """The step rows of one attempt, and the rows inherited from earlier attempts.

    Args:
        journal: owns the row file; if None, all rows stay in memory.
    """

    def __init__(self, experiment: Experiment, membership: Membership, journal: RunJournal | None) -> None:
        self._experiment = experiment
        self._membership = membership
        self._file = None if journal is None else journal.row_file
        self._is_elastic = experiment.strategy.recovery.elasticity is not None
        self._index: RowIndex | None = None
        if journal is not None and experiment.has_ranks_outside_checkpoints:
            self._index = RowIndex(journal.run_folder, journal.row_file)
        self._indexed_at = time.perf_counter()
        self._saved: dict[int, RowSeries] = {}
        self._unsaved: list[RowSeries] = []

    def restore(self, state: RunState) -> RunState:
        """Adopt the rows up to a checkpoint; return the state with links for all rows but each rank's last.

        This checks every block, which takes too long for an event loop that answers heartbeats.
        """
        ranks = {}
        for rank, saved in state.ranks.items():
            series = self._saved[rank] = RowSeries.from_state(self._file, saved["log"])
            series.flush()
            ranks[rank] = saved | {"log": saved["log"] | series.state_until(len(series))}
        known = {series_origin(series) for series in self._saved.values()}
        for series in () if self._index is None else self._index.read():
            series.truncate(bisect_right(series, 0, key=partial(self._is_after_checkpoint, state)))
            if series and series_origin(series) not in known:
                self._unsaved.append(series)
        return state._replace(ranks=ranks)

    def _is_after_checkpoint(self, state: RunState, row: Row) -> bool:
        """Whether a row's step is not in a checkpoint. Clocks differ slightly, so times are a last resort."""
        if self._is_elastic:
            return bool(row["step"] > state.step)
        last = state.ranks[min(state.ranks)]["log"]["rows"][-1]
        is_federated = self._experiment.strategy.steps.has_epochs  # a client's version is the server's step
        version = state.step if is_federated else last.get("version")
        if row["rank"] not in state.ranks and None not in (row.get("version"), version):
            return bool(row["version"] > version)
        return bool(row["time"] > state.time)

    def attach(self, member: Member) -> None:
        """Create the row series of a new process."""
        member.rows = RowSeries(self._file)
        member.saved_rows = self._saved.get(member.rank)
        if self._index is not None and self._experiment.keeps_rows(member.rank):
            member.on_rows = self._index.append
        if not self._is_elastic:  # a server's worker may count its steps from 1 again
            last_rows = (series[-1] for series in self._unsaved)
            incarnations = (row.get("incarnation", 1) for row in last_rows if row["rank"] == member.rank)
            member.num_earlier_processes = max(incarnations, default=0)

    @property
    def _current_series(self) -> list[RowSeries]:
        return [series for member in self._membership.workers.values() for series in (*member.former_rows, member.rows)]

    @property
    def earlier_series(self) -> list[RowSeries]:
        """The series of earlier attempts that no process of this one has continued."""
        current = set(self._current_series)
        return [*self._unsaved, *(series for series in self._saved.values() if series not in current)]

    @property
    def all_series(self) -> list[RowSeries]:
        """The series of all processes that the run has had."""
        return [*self.earlier_series, *self._current_series]

    def link_rows(self, rank: int, log: dict[str, Any]) -> None:
        """Put a link to a rank's previously sent rows into a `RankLog.snapshot`."""
        num_rows = log.pop("num_rows")
        if self._experiment.keeps_rows(rank):
            member = self._membership.workers[rank]
            member.store_rows()
            log |= member.rows.state_until(num_rows)

    def reset_index(self) -> None:
        """Take the rows after the checkpoint out of the index, before any step is made again."""
        if self._index is not None:
            saved = [series for rank, series in self._saved.items() if self._experiment.keeps_rows(rank)]
            self._index.write([*self._unsaved, *saved])

    def write_index_if_due(self) -> None:
        """Write the index, unless the last write is recent."""
        if time.perf_counter() - self._indexed_at >= INDEX_INTERVAL:
            self.write_index()

    def write_index(self) -> None:
        """Write the index, if the run needs one."""
        if self._index is None:
            return
        series = self.earlier_series
        for rank, member in self._membership.workers.items():
            if self._experiment.keeps_rows(rank):
                member.store_rows()
                series += [*member.former_rows, member.rows]
        self._index.write(series)
        self._indexed_at = time.perf_counter()
