"""The reports of the ranks of an asynchronous run."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np

from psgdsim.base.io.row_file import RowFile
from psgdsim.base.io.row_series import RowSeries, chain_rows
from psgdsim.base.types import Array
from psgdsim.core.columns import ACTIVITIES, StepMeasurements, step_row
from psgdsim.core.trace import RankReport
from psgdsim.sim.arrivals_first.arrivals import ArrivalLoop, FrameSize, ProtocolFrameSizes, WorkerStepColumns
from psgdsim.sim.network.max_min import Ints
from psgdsim.sim.recovery.column_log import ColumnLog, StepTable, select_rows
from psgdsim.sim.recovery.row_archive import RowArchive


def _total_size(*parts: tuple[int, FrameSize]) -> FrameSize:
    """Return the total size of frames, given as pairs of a count and a size."""
    return sum(num * frame for num, (frame, _) in parts), sum(num * payload for num, (_, payload) in parts)


def _last_rows(tables: Sequence[StepTable]) -> StepTable:
    """Return the last row of each worker."""
    # `unique` finds first occurrences, so the rows are reversed.
    joined = {name: np.concatenate([table[name] for table in tables])[::-1] for name in tables[0]}
    _, last = np.unique(joined["rank"], return_index=True)
    return select_rows(joined, last)


class WorkerRows:
    """The rows of the steps of all workers.

    Args:
        arrivals: the run's event loop.
        frames: the sizes of the messages.
        batch_size: the samples of one gradient.
        file: takes the older rows of a long run.
        keeps_all: whether to keep the rows of all steps, or only each worker's last one.
    """

    def __init__(
        self,
        arrivals: ArrivalLoop,
        frames: ProtocolFrameSizes,
        batch_size: int,
        file: RowFile | None,
        *,
        keeps_all: bool,
    ) -> None:
        self._batch_size = batch_size
        self._arrivals = arrivals
        self._frames = frames
        self._keeps_all = keeps_all
        num = arrivals.num_workers
        self._steps = np.zeros(num, np.int64)  # steps finished by each worker
        self._first_update = 0  # the first update whose loss has not been passed in yet
        self._losses = np.zeros(num, np.float32)  # of earlier updates whose reply is still in flight
        self._num_marked = np.zeros(num, np.int64)
        self._staleness = [Counter[int | float]() for _ in range(num)]
        self.log = ColumnLog(num, RowArchive(file))
        self._last_tables: list[StepTable] = []

    def add_finished_steps(self, workers: Ints, losses: Array, marks: Array) -> None:
        """Make the rows of the steps that have ended since the last call.

        Args:
            workers: the workers of the gradients applied since then, shape (n,).
            losses: the loss of each gradient, shape (n,).
            marks: the codec mark of each gradient, shape (n,).
        """
        arrivals = self._arrivals
        columns = arrivals.columns
        arrivals.columns = WorkerStepColumns()
        worker = np.array(columns.worker)

        # A step ends when its reply arrives. Its gradient is among `losses`, or was applied before the last call.
        place = np.array(columns.update) - self._first_update
        is_new = place >= 0
        loss = self._losses[worker]
        loss[is_new] = losses[place[is_new]]
        self._add(columns, worker, loss)
        self.count_marks(workers, marks)

        # Keep each worker's latest loss, because its reply may still be in flight.
        latest = np.array(arrivals.last_update) - self._first_update
        has_new = latest >= 0
        self._losses[has_new] = losses[latest[has_new]]
        self._first_update += len(workers)

    def count_marks(self, workers: Ints, marks: Array) -> None:
        """Count the updates that the codec has marked.

        Args:
            workers: the worker of each update, shape (n,).
            marks: the mark of each update, 0 for none, shape (n,).
        """
        np.add.at(self._num_marked, workers, marks != 0)

    def _add(self, columns: WorkerStepColumns, worker: Ints, loss: Array) -> None:
        order = np.argsort(worker, kind="stable")  # by worker, and each one's steps in their order
        rank = worker[order]
        step = self._count_steps(rank)
        staleness = np.array(columns.staleness)[order]
        self._count_staleness(rank, staleness)

        computing = np.array(columns.computing)[order]
        transfer = np.array(columns.transfer)[order]
        zero = np.zeros(len(rank))
        spent = computing, zero, transfer, zero  # in the order of `ACTIVITIES`
        time = np.array(columns.time)[order]
        nbytes = self._frames.request[0] + step * self._frames.push[0]
        samples = np.full(len(rank), self._batch_size)
        table = step_row(StepMeasurements(rank, step, time, nbytes, spent, samples, staleness))
        version = np.array(columns.update)[order] + 1
        table |= {"loss": loss[order], "version": version}
        if self._keeps_all:
            self.log.tables.append(table)
        else:
            self._last_tables = [_last_rows([*self._last_tables, table])]

    def _count_steps(self, rank: Ints) -> Ints:
        """Count a new step for each entry of `rank` (ascending); return the per-worker step numbers."""
        counts = np.bincount(rank, minlength=len(self._steps))
        firsts = np.cumsum(counts) - counts
        position = np.arange(len(rank)) - firsts[rank]
        step: Ints = self._steps[rank] + 1 + position
        self._steps += counts
        return step

    def _count_staleness(self, rank: Ints, staleness: Ints) -> None:
        pairs, numbers = np.unique(np.stack([rank, staleness]), axis=1, return_counts=True)
        for (worker, value), number in zip(pairs.T.tolist(), numbers.tolist(), strict=True):
            self._staleness[worker][value] += number

    @property
    def sent_nbytes(self) -> int:
        """The bytes that all workers have sent so far."""
        num = len(self._steps)
        num_in_flight = sum(self._arrivals.num_pushed_since(worker) for worker in range(num))
        num_pushed = int(self._steps.sum()) + len(self._arrivals.columns) + num_in_flight
        nbytes, _ = _total_size((num, self._frames.request), (num_pushed, self._frames.push))
        return nbytes

    def reports(self, digest: str) -> list[RankReport]:
        """Return the reports of all workers.

        Args:
            digest: the digest of an empty list of models, since workers lead none.
        """
        all_rows = self.log.rows_by_rank(self._last_tables)
        return [self._rank_report(rank, rank_rows, digest) for rank, rank_rows in enumerate(all_rows)]

    def _rank_report(self, rank: int, rows: Sequence[dict[str, Any]], digest: str) -> RankReport:
        num_pushed = int(self._steps[rank]) + self._arrivals.num_pushed_since(rank)
        sent = _total_size((1, self._frames.request), (num_pushed, self._frames.push))
        seconds = self._arrivals.activity_seconds(rank)
        num_replaced = int(self._num_marked[rank])
        report = _build_report(rank, rows, seconds, sent, digest, dict(self._staleness[rank]), num_replaced)
        report.samples = int(self._steps[rank]) * self._batch_size
        return report


class ServerRows:
    """The rows of the server's steps.

    Args:
        rank: the server's rank.
        arrivals: the run's event loop.
        frames: the sizes of the messages.
        file: takes the older rows of a long run.
    """

    def __init__(self, rank: int, arrivals: ArrivalLoop, frames: ProtocolFrameSizes, file: RowFile | None) -> None:
        self._rank = rank
        self._arrivals = arrivals
        self._frames = frames
        self.rows = RowSeries(file)
        self._since = 0.0  # when the current step began [s]
        self._idle = 0.0  # the server's total idle time until then [s]

    def end_step(self, staleness: Sequence[int]) -> dict[str, Any]:
        """End the current step, given each gradient's staleness, and return the step's row."""
        arrivals = self._arrivals
        idle = arrivals.idle - self._idle
        seconds = arrivals.now - self._since
        spent = (0.0, 0.0, seconds - idle, idle)  # in the order of `ACTIVITIES`
        mean = sum(staleness) / len(staleness)
        nbytes, _ = self._sent_size()
        row = step_row(StepMeasurements(self._rank, len(self.rows) + 1, arrivals.now, nbytes, spent, 0, mean))
        row["version"] = arrivals.num_updates
        self.rows.extend([row])
        self._since = arrivals.now
        self._idle = arrivals.idle
        return row

    def _sent_size(self) -> FrameSize:
        arrivals = self._arrivals
        num_answers = arrivals.num_updates + arrivals.num_workers  # one per gradient, and one per first request
        return _total_size((num_answers, self._frames.reply), (arrivals.num_stopped, self._frames.stop))

    def report(self, digest: str) -> RankReport:
        """Return the server's report."""
        arrivals = self._arrivals
        spent = (0.0, 0.0, arrivals.now - arrivals.idle, arrivals.idle)
        seconds = dict(zip(ACTIVITIES, spent, strict=True))
        staleness = dict(Counter(row["staleness"] for row in self.rows))
        return _build_report(self._rank, chain_rows([self.rows]), seconds, self._sent_size(), digest, staleness, 0)


def _build_report(
    rank: int,
    rows: Sequence[dict[str, Any]],
    seconds: Mapping[Any, float],
    sent: FrameSize,
    digest: str,
    staleness: dict[int | float, int],
    num_replaced: int,
) -> RankReport:
    sent_nbytes, payload_nbytes = sent
    return RankReport(
        rank=rank,
        rows=rows,
        events=[],
        dropped_events=0,
        seconds=dict(seconds),
        sent_nbytes=sent_nbytes,
        payload_nbytes=payload_nbytes,
        relay_nbytes=0,
        digest=digest,
        unread=0,
        staleness=staleness,
        num_replaced=num_replaced,
    )
