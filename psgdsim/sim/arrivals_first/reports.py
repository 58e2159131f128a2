"""The reports of the ranks of an asynchronous run."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import numpy as np

from psgdsim.core.columns import ACTIVITIES, Step, row_of
from psgdsim.core.trace import RankReport
from psgdsim.sim.arrivals_first.arrivals import Arrivals, Columns, Frames, FrameSize


def _rows(table: Mapping[str, Any]) -> Iterator[dict[str, Any]]:
    """Yield the rows of a table that is given by its columns."""
    for values in zip(*(column.tolist() for column in table.values()), strict=True):
        yield dict(zip(table, values, strict=True))


def _total(*parts: tuple[int, FrameSize]) -> FrameSize:
    """Return the total size of frames, given as pairs of a count and a size."""
    return sum(num * size[0] for num, size in parts), sum(num * size[1] for num, size in parts)


class WorkerRows:
    """The rows of the steps of all workers.

    Args:
        arrivals: the run's event loop.
        frames: how large messages are.
        batch_size: the samples of one gradient.
        keeps_all: whether to keep the rows of all steps, or only each worker's last one.
    """

    def __init__(self, arrivals: Arrivals, frames: Frames, batch_size: int, *, keeps_all: bool) -> None:
        self._batch_size = batch_size
        self._arrivals, self._frames, self._keeps_all = arrivals, frames, keeps_all
        num = arrivals.num_workers
        self._steps = np.zeros(num, np.int64)  # steps finished by each worker
        self._first_update = 0  # the first update that is not yet settled
        self._losses = np.zeros(num, np.float32)  # of earlier updates whose reply is still in flight
        self._num_marked = np.zeros(num, np.int64)
        self._staleness = [Counter[int | float]() for _ in range(num)]
        self._tables: list[dict[str, Any]] = []
        self._num_told = 0  # tables already returned by `new`

    def settle(self, workers: Any, losses: Any, marks: Any) -> None:
        """Take the steps that have ended since the last time.

        Args:
            workers: the workers of the gradients applied since then, shape (n,).
            losses: their losses, shape (n,).
            marks: their codec marks, shape (n,).
        """
        arrivals = self._arrivals
        columns, arrivals.columns = arrivals.columns, Columns()
        worker, update = (np.array(each) for each in (columns.worker, columns.update))
        place = update - self._first_update
        loss = self._losses[worker]
        loss[place >= 0] = losses[place[place >= 0]]
        self._add(columns, worker, loss)
        self.mark(workers, marks)
        last = np.array(arrivals.update) - self._first_update
        self._losses[last >= 0] = losses[last[last >= 0]]
        self._first_update += len(workers)

    def mark(self, workers: Any, marks: Any) -> None:
        """Count what the codec has marked.

        Args:
            workers: whose updates they were, shape (n,).
            marks: of these, 0 for none, shape (n,).
        """
        np.add.at(self._num_marked, workers, marks != 0)

    def _add(self, columns: Columns, worker: Any, loss: Any) -> None:
        order = np.argsort(worker, kind="stable")  # by worker, and each one's steps in their order
        mine = worker[order]
        counts = np.bincount(mine, minlength=len(self._steps))
        ends = np.cumsum(counts)
        step = 1 + np.arange(len(mine)) - (ends - counts - self._steps)[mine]
        self._steps += counts
        staleness = np.array(columns.staleness)[order]
        pairs, numbers = np.unique(np.stack([mine, staleness]), axis=1, return_counts=True)
        for (rank, value), number in zip(pairs.T.tolist(), numbers.tolist(), strict=True):
            self._staleness[rank][value] += number
        idle = np.zeros(len(mine))
        spent = np.array(columns.computing)[order], idle, np.array(columns.transfer)[order], idle
        time, nbytes = np.array(columns.time)[order], self._frames.question[0] + step * self._frames.push[0]
        table = row_of(Step(mine, step, time, nbytes, spent, np.full(len(mine), self._batch_size), staleness))
        self._tables.append(table | {"loss": loss[order], "version": np.array(columns.update)[order] + 1})
        if not self._keeps_all:
            self._keep_last()

    def _keep_last(self) -> None:
        """Forget all rows but the last one of each worker."""
        rank = np.concatenate([table["rank"] for table in self._tables])
        last = len(rank) - 1 - np.unique(rank[::-1], return_index=True)[1]
        self._tables = [
            {name: np.concatenate([table[name] for table in self._tables])[last] for name in self._tables[0]}
        ]

    @property
    def sent_nbytes(self) -> int:
        """The bytes that all workers have sent so far."""
        num = len(self._steps)
        num_in_flight = sum(self._arrivals.num_pushed_since(worker) for worker in range(num))
        num_pushed = int(self._steps.sum()) + len(self._arrivals.columns) + num_in_flight
        return _total((num, self._frames.question), (num_pushed, self._frames.push))[0]

    @property
    def num_new(self) -> int:
        """How many rows have been settled since `new` was asked last, if all are kept."""
        return sum(len(table["step"]) for table in self._tables[self._num_told :]) if self._keeps_all else 0

    def new(self, every: int) -> Iterator[dict[str, Any]]:
        """Yield the rows settled since the last call, for the steps that are multiples of `every`."""
        tables = self._tables[self._num_told :] if self._keeps_all else []
        self._num_told += len(tables)
        for table in tables:
            places = np.flatnonzero(table["step"] % every == 0)
            yield from _rows({name: column[places] for name, column in table.items()})

    def reports(self, digest: str) -> list[RankReport]:
        """Return the reports of all workers.

        Args:
            digest: the digest of an empty list of models, since workers lead none.
        """
        rows: list[list[dict[str, Any]]] = [[] for _ in self._steps]
        for table in self._tables:
            for row in _rows(table):
                rows[row["rank"]].append(row)
        return [self._report(rank, each, digest) for rank, each in enumerate(rows)]

    def _report(self, rank: int, rows: list[dict[str, Any]], digest: str) -> RankReport:
        num_pushed = int(self._steps[rank]) + self._arrivals.num_pushed_since(rank)
        sent = _total((1, self._frames.question), (num_pushed, self._frames.push))
        seconds, num_replaced = self._arrivals.seconds(rank), int(self._num_marked[rank])
        report = _report(rank, rows, seconds, sent, digest, dict(self._staleness[rank]), num_replaced)
        report.samples = int(self._steps[rank]) * self._batch_size
        return report


class ServerRows:
    """The rows of the server's steps.

    Args:
        rank: the server's.
        arrivals: the run's event loop.
        frames: how large messages are.
    """

    def __init__(self, rank: int, arrivals: Arrivals, frames: Frames) -> None:
        self._rank, self._arrivals, self._frames = rank, arrivals, frames
        self.rows: list[dict[str, Any]] = []
        self._since, self._idle = 0.0, 0.0

    def add(self, staleness: Sequence[int]) -> dict[str, Any]:
        """Close a step, now, and return its row.

        Args:
            staleness: of its gradients.
        """
        arrivals = self._arrivals
        idle, seconds = arrivals.idle - self._idle, arrivals.now - self._since
        spent, mean = (0.0, 0.0, seconds - idle, idle), sum(staleness) / len(staleness)
        row = row_of(Step(self._rank, len(self.rows) + 1, arrivals.now, self._sent()[0], spent, 0, mean))
        row["version"] = arrivals.num_updates
        self.rows.append(row)
        self._since, self._idle = arrivals.now, arrivals.idle
        return row

    def _sent(self) -> FrameSize:
        arrivals = self._arrivals
        num_answers = arrivals.num_updates + arrivals.num_workers
        return _total((num_answers, self._frames.answer), (arrivals.num_told, self._frames.end))

    def report(self, digest: str) -> RankReport:
        """Return the server's report."""
        arrivals = self._arrivals
        seconds = dict(zip(ACTIVITIES, (0.0, 0.0, arrivals.now - arrivals.idle, arrivals.idle), strict=True))
        staleness = dict(Counter(row["staleness"] for row in self.rows))
        return _report(self._rank, self.rows, seconds, self._sent(), digest, staleness, 0)


def _report(
    rank: int,
    rows: list[dict[str, Any]],
    seconds: Mapping[Any, float],
    sent: FrameSize,
    digest: str,
    staleness: dict[Any, int],
    num_replaced: int,
) -> RankReport:
    return RankReport(
        rank=rank,
        rows=rows,
        events=[],
        dropped_events=0,
        seconds=dict(seconds),
        sent_nbytes=sent[0],
        payload_nbytes=sent[1],
        relay_nbytes=0,
        digest=digest,
        unread=0,
        staleness=staleness,
        num_replaced=num_replaced,
    )
