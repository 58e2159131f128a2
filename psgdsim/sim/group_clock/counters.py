"""The counts and the rows of all workers, as arrays with an entry for each rank."""

from __future__ import annotations

import copy
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

import numpy as np

from psgdsim.base.io.row_file import Row
from psgdsim.core.columns import ACTIVITIES, StepMeasurements, step_row
from psgdsim.core.trace import RankReport
from psgdsim.sim.network.max_min import Floats, Ints


class _StepColumns(NamedTuple):
    """Rows of `steps.csv` as columns. The last axis has the rows; `recorded` indexes `RankCounters._recorded`."""

    rank: Ints
    step: Ints
    time: Floats
    nbytes: Ints
    seconds: Floats
    samples: Ints
    incarnation: Ints
    recorded: Ints

    def select(self, index: Any) -> _StepColumns:
        return _StepColumns._make(column[..., index].copy() for column in self)


@dataclass
class StepEndTotals:
    """The totals at the end of each rank's last step; a restart returns to the checkpoint's totals."""

    last: _StepColumns
    seconds: Floats
    samples: Ints
    staleness: dict[int | float, Ints]


class RankCounterSnapshot(NamedTuple):
    """A copy of the counters at the end of a step."""

    ended: StepEndTotals
    sent: Ints
    num_blocks: int


class RankCounters:
    """The counters of `num` workers, with all rows of the first `num_traced` and the last row of the others.

    Attributes:
        sent: each rank's total frame size and tensor size [byte].
        seconds: each rank's time in each activity except waiting, which is the rest.
        samples: the number of samples in each rank's finished gradients.
    """

    def __init__(self, num: int, num_traced: int) -> None:
        self.sent = np.zeros((num, 2), np.int64)
        self.seconds = np.zeros((len(ACTIVITIES) - 1, num))
        self.samples = np.zeros(num, np.int64)
        self._num_traced = num_traced
        zeros = np.zeros(num, np.int64)
        empty = _StepColumns(
            np.arange(num), zeros, np.zeros(num), zeros, np.zeros((len(ACTIVITIES), num)), zeros, zeros, zeros
        )
        self._ended = StepEndTotals(empty.select(slice(None)), self.seconds.copy(), zeros, {})
        self._recorded: list[Row] = []
        self._row_blocks: list[_StepColumns] = []
        self._num_reported = 0

    @property
    def last_step(self) -> int:
        """The last step that any rank has ended."""
        return int(self._ended.last.step.max())

    def index(self, ranks: Ints) -> Ints | slice:
        """Return an array index for `ranks`: a slice, which is faster, if all ranks are included."""
        return slice(None) if len(ranks) == len(self.sent) else ranks

    def close_step(self, step: int, ranks: Ints, times: Floats, incarnations: Ints, recorded: Row) -> None:
        """End a step of `ranks` at `times` [s]; `incarnations` is indexed by rank."""
        index = self.index(ranks)
        ended = self._ended
        last = ended.last
        if self._recorded[-1:] != [recorded]:
            self._recorded.append(recorded)
        seconds = self.seconds[:, index] - ended.seconds[:, index]
        last.seconds[:-1, index] = seconds
        last.seconds[-1, index] = np.maximum(times - last.time[index] - seconds.sum(axis=0), 0.0)
        last.step[index] = step
        last.time[index] = times
        last.nbytes[index] = self.sent[index, 0]
        last.samples[index] = self.samples[index] - ended.samples[index]
        last.incarnation[index] = incarnations[index]
        last.recorded[index] = len(self._recorded) - 1
        ended.seconds[:, index] = self.seconds[:, index]
        ended.samples[index] = self.samples[index]
        ended.staleness.setdefault(recorded.get("staleness", 0), np.zeros_like(self.samples))[index] += 1
        self._row_blocks.append(last.select(ranks[: np.searchsorted(ranks, self._num_traced)]))

    def snapshot(self) -> RankCounterSnapshot:
        """Return the present state, for `rewind` and `repeat`."""
        return RankCounterSnapshot(copy.deepcopy(self._ended), self.sent.copy(), len(self._row_blocks))

    def rewind(self, snapshot: RankCounterSnapshot) -> None:
        """Drop the steps since a snapshot; the lost time goes to the next row, and the bytes stay counted."""
        self._ended = copy.deepcopy(snapshot.ended)
        self.samples = snapshot.ended.samples.copy()
        del self._row_blocks[snapshot.num_blocks :]

    def repeat(self, snapshot: RankCounterSnapshot, num: int, seconds: float) -> None:
        """Record `num` repetitions of the steps since a snapshot, which have taken `seconds`."""
        ended = self._ended
        num_steps = ended.last.step - snapshot.ended.last.step  # 0 for the ranks that take no part
        sent = self.sent - snapshot.sent

        def shift(rows: _StepColumns, turn: int | Ints) -> _StepColumns:
            return rows._replace(
                step=rows.step + turn * num_steps[rows.rank],
                time=rows.time + turn * seconds * (num_steps[rows.rank] > 0),
                nbytes=rows.nbytes + turn * sent[rows.rank, 0],
            )

        one_round = _concat_rows(self._row_blocks[snapshot.num_blocks :])
        turns, index = np.indices((num, len(one_round.rank))).reshape(2, -1)
        self._row_blocks.append(shift(one_round.select(index), turns + 1))
        ended.last = shift(ended.last, num)
        self.sent += num * sent
        worked = num * (ended.seconds - snapshot.ended.seconds)
        self.seconds += worked
        ended.seconds += worked
        samples = num * (ended.samples - snapshot.ended.samples)
        self.samples += samples
        ended.samples += samples
        for staleness, counts in ended.staleness.items():
            counts += num * (counts - snapshot.ended.staleness.get(staleness, 0))  # noqa: PLW2901 - in place

    # --- results ----------------------------------------------------------------------------------------------

    def _to_dicts(self, rows: _StepColumns) -> Iterator[Row]:
        for *measured, incarnation, recorded in zip(*(column.T.tolist() for column in rows), strict=True):
            row = step_row(StepMeasurements(*measured)) | self._recorded[recorded]
            if incarnation > 1:
                row["incarnation"] = incarnation
            yield row

    def num_rows(self) -> int:
        """Return the number of rows since the last call of `rows`."""
        return sum(len(block.rank) for block in self._row_blocks[self._num_reported :])

    def rows(self, every: int) -> list[Row]:
        """Return the rows since the last call, of one step in `every`."""
        new = self._row_blocks[self._num_reported :]
        self._num_reported += len(new)
        return [row for block in new for row in self._to_dicts(block.select(block.step % every == 0))]

    def reports(self, end: float) -> list[RankReport]:
        """Return the report of each rank, without events, for a run that ends at a time [s]."""
        ended = self._ended
        waits = np.maximum(end - self.seconds.sum(axis=0), 0.0)
        columns = zip(np.vstack([self.seconds, waits]).T.tolist(), self.sent.tolist(), strict=True)
        reports = [
            RankReport(rank, [], [], 0, dict(zip(ACTIVITIES, seconds, strict=True)), sent[0], sent[1], 0, "", 0)
            for rank, (seconds, sent) in enumerate(columns)
        ]
        for rank, report in enumerate(reports):
            report.samples = int(ended.samples[rank])
            report.staleness = {
                staleness: int(counts[rank]) for staleness, counts in ended.staleness.items() if counts[rank]
            }
        untraced = ended.last.select((ended.last.rank >= self._num_traced) & (ended.last.step > 0))
        rows: list[list[dict[str, Any]]] = [[] for _ in reports]
        for row in self._to_dicts(_concat_rows([*self._row_blocks, untraced])):
            rows[row["rank"]].append(row)
        for report, rank_rows in zip(reports, rows, strict=True):
            report.rows = rank_rows
        return reports


def _concat_rows(blocks: Sequence[_StepColumns]) -> _StepColumns:
    return _StepColumns(*(np.concatenate(columns, axis=-1) for columns in zip(*blocks, strict=True)))
