"""The step rows of a real run: a series for each process, in the file of rows that checkpoints refer to.

A checkpoint has links to the rows of its own ranks. Elastic workers that have left, and the workers of a server that
leads, are in no checkpoint. Runs with such workers also keep an index of all series.
"""

from __future__ import annotations

import contextlib
import time
from bisect import bisect_right
from collections.abc import Iterable, Sequence
from operator import itemgetter
from pathlib import Path
from typing import Any, Final

import msgspec

from psgdsim.base.errors import CheckpointError
from psgdsim.base.io.atomic import write_whole
from psgdsim.base.io.row_file import Row
from psgdsim.base.io.row_series import RowSeries
from psgdsim.base.log import logger
from psgdsim.core import run_checkpoints
from psgdsim.core.run_checkpoints import ROW_INDEX, RunState
from psgdsim.core.trace import Journal
from psgdsim.real.coordinator.members import Member
from psgdsim.real.coordinator.membership import Membership
from psgdsim.scenario.experiment import Experiment

INDEX_INTERVAL: Final = 1.0
"""The time between two writes of the index, apart from those for checkpoints [s]."""


class StepRows:
    """The rows of one attempt, and those that it takes over.

    Args:
        journal: has the file; without one, all rows stay in memory.
    """

    def __init__(self, experiment: Experiment, membership: Membership, journal: Journal | None) -> None:
        self._experiment = experiment
        self._membership = membership
        self._file = None if journal is None else journal.row_file
        self._is_elastic = experiment.strategy.recovery.elasticity is not None
        has_index = self._is_elastic or (experiment.is_server_driven and experiment.task.schedule.is_saved)
        self._indexed_folder = journal.run_folder if has_index and journal is not None else None
        self._indexed_at = time.monotonic()
        self._saved: dict[int, RowSeries] = {}
        self._unsaved: list[RowSeries] = []

    def restore(self, state: RunState) -> RunState:
        """Take over the rows up to a checkpoint, and return it with links for all rows but each rank's last.

        This checks every block, which takes too long for an event loop that answers heartbeats.
        """
        ranks = {}
        for rank, saved in state.ranks.items():
            series = self._saved[rank] = RowSeries.restored(self._file, saved["log"])
            series.flush()
            ranks[rank] = saved | {"log": saved["log"] | series.saved_until(len(series))}
        known = {_origin(series) for series in self._saved.values()}
        column, limit = ("step", state.step) if self._is_elastic else ("time", state.time)
        for series in self._read_index():
            series.truncate(bisect_right(series, limit, key=itemgetter(column)))
            if series and _origin(series) not in known:
                self._unsaved.append(series)
        return state._replace(ranks=ranks)

    def _read_index(self) -> list[RowSeries]:
        if self._indexed_folder is None or not (path := self._indexed_folder / ROW_INDEX).exists():
            return []
        try:
            return [RowSeries.restored(self._file, saved) for saved in msgspec.msgpack.decode(path.read_bytes())]
        except (OSError, CheckpointError, msgspec.MsgspecError, KeyError, TypeError, ValueError) as error:
            logger.info(f"{path}: {error}; the earlier rows of workers that are not in the checkpoint are lost")
            return []

    def attach(self, member: Member) -> None:
        """Give a new process its series."""
        member.rows = RowSeries(self._file)
        member.saved_rows = self._saved.get(member.rank)
        if not self._is_elastic:  # a server's worker may count its steps from 1 again
            last_rows = (series[-1] for series in self._unsaved)
            own = (row.get("incarnation", 1) for row in last_rows if row["rank"] == member.rank)
            member.num_earlier_processes = max(own, default=0)

    @property
    def _current(self) -> list[RowSeries]:
        return [series for member in self._membership.workers.values() for series in (*member.former_rows, member.rows)]

    @property
    def earlier(self) -> list[RowSeries]:
        """The series of earlier attempts that no process of this one has continued."""
        current = set(self._current)
        return [*self._unsaved, *(series for series in self._saved.values() if series not in current)]

    @property
    def all_series(self) -> list[RowSeries]:
        """The series of all processes that the run has had."""
        return [*self.earlier, *self._current]

    def link(self, rank: int, log: dict[str, Any]) -> None:
        """Put a link to a rank's rows into a `RankLog.snapshot`; the rank has sent them before that."""
        num_rows = log.pop("num_rows")
        if self._experiment.keeps_rows(rank):
            member = self._membership.workers[rank]
            member.store_rows()
            log |= member.rows.saved_until(num_rows)

    def begin(self) -> None:
        """Take the rows after the checkpoint out of the index, before any step is made again."""
        if self._indexed_folder is not None:
            saved = [series for rank, series in self._saved.items() if self._experiment.keeps_rows(rank)]
            _write_index(self._indexed_folder, [*self._unsaved, *saved])

    def index_if_due(self) -> None:
        """Write the index, unless it is recent."""
        if time.monotonic() - self._indexed_at >= INDEX_INTERVAL:
            self.index()

    def index(self) -> None:
        """Write the index, if the run needs one."""
        if self._indexed_folder is None:
            return
        series = self.earlier
        for rank, member in self._membership.workers.items():
            if self._experiment.keeps_rows(rank):
                member.store_rows()
                series += [*member.former_rows, member.rows]
        _write_index(self._indexed_folder, series)
        self._indexed_at = time.monotonic()


def _origin(series: RowSeries) -> tuple[int, int, float]:
    """Return the rank, step and time of the first row, which all versions of a series share."""
    first = series[0]
    return first["rank"], first["step"], first["time"]


def _write_index(folder: Path, all_series: Sequence[RowSeries]) -> None:
    for series in all_series:
        series.flush()
    data = msgspec.msgpack.encode([series.saved() for series in all_series if series])
    with contextlib.suppress(OSError):  # checkpoints and results report a full disk
        write_whole(folder / ROW_INDEX, lambda file: file.write(data), is_lasting=False)


def create_index(folder: Path, processes: Iterable[Sequence[Row]]) -> None:
    """Write the index of a run that has none, given the rows of each process."""
    file = run_checkpoints.row_file(folder)
    _write_index(folder, [RowSeries.restored(file, {"rows": rows}) for rows in processes])
