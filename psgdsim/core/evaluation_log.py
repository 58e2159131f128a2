"""The evaluation of a step, and a run's evaluations so far, of which only the latest are in memory."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Collection, Mapping, Sequence
from operator import itemgetter
from typing import TYPE_CHECKING

from psgdsim.base.io.row_file import Row, RowFile
from psgdsim.base.io.row_series import RowSeries
from psgdsim.base.types import Params
from psgdsim.core.metrics.base import EvaluationRow
from psgdsim.core.stop_rules import Schedule

if TYPE_CHECKING:
    from psgdsim.core.task import Task


class EvaluationLog:
    """The rows of `evals.csv` so far, and how much of the patience is used up.

    Args:
        schedule: the run's schedule, with the patience of early stopping.
        file: takes the older rows; with None, all rows stay in memory.
        earlier: the rows of the checkpoint that the run continues.

    Attributes:
        rows: the evaluations, in step order.
        since_best: the result of `Schedule.since_best` for `rows`.
    """

    def __init__(self, schedule: Schedule, file: RowFile | None, earlier: Sequence[Row] = ()) -> None:
        self._schedule = schedule
        self.rows = RowSeries.from_rows(file, earlier)
        self.since_best = schedule.since_best(self.rows)

    def add(self, rows: Sequence[Row]) -> None:
        """Insert the rows of one evaluation in step order; later evaluations may have arrived first."""
        if not rows:
            return
        if later := self.rows[self._num_rows_until(rows[0]["step"]) :]:
            self.rewind(rows[0]["step"])
        self.rows.extend([*rows, *later])
        self.since_best = self._schedule.since_best([*self.since_best, *rows, *later])

    def rewind(self, step: int) -> None:
        """Drop the rows after a step."""
        self.rows = self.rows_until(step)
        self.since_best = self._schedule.since_best(self.rows)

    def rows_until(self, step: int) -> RowSeries:
        """Return a copy with the rows up to a step."""
        rows = self.rows.copy()
        rows.truncate(self._num_rows_until(step))
        return rows

    def _num_rows_until(self, step: int) -> int:
        if not self.rows or self.rows[-1]["step"] <= step:
            return len(self.rows)
        return bisect_right(self.rows, step, key=itemgetter("step"))


def evaluate_step(
    task: Task,
    step: int,
    time: float,
    models: Sequence[Params],
    replicas: Mapping[int, Sequence[Params]] | None,
    absent: Collection[int] = (),
) -> list[EvaluationRow]:
    """Return a row for each model of a step that ended at `time` [s]; the last evaluation of a run is never brief."""
    schedule = task.schedule
    if schedule.is_brief(step, time):
        rows = task.evaluator.brief.evaluate_all(models, replicas, absent)
        if not schedule.is_reached(schedule.score(rows)):
            return rows
    return task.evaluator.evaluate_all(models, replicas, absent)
