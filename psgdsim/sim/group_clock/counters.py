"""The counts and the rows of all workers, as arrays with an entry for each rank."""

from __future__ import annotations

import copy
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from psgdsim.base.io.row_file import Row
from psgdsim.core.columns import ACTIVITIES, StepMeasurements, step_row
from psgdsim.core.trace import RankReport
from psgdsim.sim.network.max_min import Floats, Ints
from psgdsim.sim.recovery.column_log import ColumnLog, StepTable, select_rows


class _StepColumns(NamedTuple):
    """Rows of `steps.csv` as columns. The last axis has the rows; `recorded` holds dicts."""

    rank: Ints
    step: Ints
    time: Floats
    nbytes: Ints
    seconds: Floats
    samples: Ints
    incarnation: Ints
    recorded: NDArray[Any]

    def select(self, index: Any) -> _StepColumns:
        return _StepColumns._make(column[..., index].copy() for column in self)

    def tables(self, recorded: Row) -> list[StepTable]:
        """Return rows that have recorded the same; only those of restarted ranks have an incarnation."""
        measured = StepMeasurements(self.rank, self.step, self.time, self.nbytes, list(self.seconds), self.samples)
        table = step_row(measured) | recorded
        is_restarted = self.incarnation > 1
        if not is_restarted.any():
            return [table]
        return [select_rows(table, ~is_restarted), select_rows(table | {"incarnation": self.incarnation}, is_restarted)]


@dataclass
class StepEndTotals:
    """The totals at the end of each rank's last step; a restart returns to the checkpoint's totals."""

    last: _StepColumns
    seconds: Floats
    samples: Ints
    staleness: dict[int | float, Ints]

    def copy(self) -> StepEndTotals:
        """Return totals that share no array with these."""
        staleness = copy.deepcopy(self.staleness)
        return StepEndTotals(self.last.select(slice(None)), self.seconds.copy(), self.samples.copy(), staleness)


class RankCounterSnapshot(NamedTuple):
    """A copy of the counters at the end of a step."""

    ended: StepEndTotals
    sent: Ints
    num_tables: int


class RankCounters:
    """The counters of `num` workers, with all rows of the first `num_traced` and the last row of the others.

    Attributes:
        sent: each rank's total frame size and tensor size [byte].
        seconds: each rank's time in each activity except waiting, which is the rest.
        samples: the number of samples in each rank's finished gradients.
        log: the rows.
    """

    def __init__(self, num: int, num_traced: int, log: ColumnLog) -> None:
        self.sent = np.zeros((num, 2), np.int64)
        self.seconds = np.zeros((len(ACTIVITIES) - 1, num))
        self.samples = np.zeros(num, np.int64)
        self._num_traced = num_traced
        zeros = np.zeros(num, np.int64)
        empty = _StepColumns(
            np.arange(num),
            zeros,
            np.zeros(num),
            zeros,
            np.zeros((len(ACTIVITIES), num)),
            zeros,
            zeros,
            np.full(num, None),
        )
        self._ended = StepEndTotals(empty.select(slice(None)), self.seconds.copy(), zeros, {})
        self.log = log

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
        seconds = self.seconds[:, index] - ended.seconds[:, index]
        last.seconds[:-1, index] = seconds
        last.seconds[-1, index] = np.maximum(times - last.time[index] - seconds.sum(axis=0), 0.0)
        last.step[index] = step
        last.time[index] = times
        last.nbytes[index] = self.sent[index, 0]
        last.samples[index] = self.samples[index] - ended.samples[index]
        last.incarnation[index] = incarnations[index]
        last.recorded[index] = recorded
        ended.seconds[:, index] = self.seconds[:, index]
        ended.samples[index] = self.samples[index]
        ended.staleness.setdefault(recorded.get("staleness", 0), np.zeros_like(self.samples))[index] += 1
        self.log.tables += last.select(ranks[: np.searchsorted(ranks, self._num_traced)]).tables(recorded)

    def charge_last_wait(self, seconds: Floats) -> None:
        """Count a part of each worker's wait in the last step as transfer [s]; no worker has been lost."""
        transfer = ACTIVITIES.index("transfer")
        self.seconds[transfer] += seconds
        self._ended.seconds[transfer] += seconds
        table = self.log.tables[-1]
        table["transfer_s"] += seconds[table["rank"]]
        table["wait_s"] = np.maximum(table["wait_s"] - seconds[table["rank"]], 0.0)

    def snapshot(self) -> RankCounterSnapshot:
        """Return the present state, for `rewind` and `repeat`."""
        return RankCounterSnapshot(self._ended.copy(), self.sent.copy(), len(self.log.tables))

    def rewind(self, snapshot: RankCounterSnapshot) -> None:
        """Drop the steps since a snapshot; the lost time goes to the next row, and the bytes stay counted."""
        self._ended = snapshot.ended.copy()
        self.samples = snapshot.ended.samples.copy()
        del self.log.tables[snapshot.num_tables :]

    def repeat(self, snapshot: RankCounterSnapshot, num: int, seconds: float) -> None:
        """Record `num` repetitions of the steps since a snapshot, which have taken `seconds`."""
        ended = self._ended
        num_steps = ended.last.step - snapshot.ended.last.step  # 0 for the ranks that take no part
        sent = self.sent - snapshot.sent

        durations = seconds * (num_steps > 0)
        for table in self.log.tables[snapshot.num_tables :]:
            turns, index = np.indices((num, len(table["rank"]))).reshape(2, -1)
            rows = select_rows(table, index)
            for name, growth in {"step": num_steps, "time": durations, "bytes": sent[:, 0]}.items():
                rows[name] += (turns + 1) * growth[rows["rank"]]
            self.log.tables.append(rows)
        ended.last.step[:] += num * num_steps
        ended.last.time[:] += num * durations
        ended.last.nbytes[:] += num * sent[:, 0]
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

    def last_tables(self) -> Iterator[StepTable]:
        """Yield the last rows of the workers whose other rows are not kept."""
        last = self._ended.last
        untraced = last.select((last.rank >= self._num_traced) & (last.step > 0))
        for step in np.unique(untraced.step):
            rows = untraced.select(untraced.step == step)
            yield from rows.tables(rows.recorded[0])

    def reports(self, end: float) -> list[RankReport]:
        """Return the report of each rank, without rows and events, for a run that ends at a time [s]."""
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
        return reports
