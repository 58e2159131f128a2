"""The intermediate results of a running simulation; a read computes nothing except evaluations."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any

from psgdsim.core.trace import RankLog, plain_rows
from psgdsim.sim.recovery.row_archive import RowArchive, is_row_computed
from psgdsim.sim.values.evaluations import SimEvaluations
from psgdsim.sim.values.handles import contents_if_ready


class SimLiveResults:
    """The results of a simulation so far (see `trace.PartialResults`)."""

    def __init__(
        self,
        logs: Callable[[], Iterable[RankLog]],
        archive: RowArchive,
        evaluations: SimEvaluations,
        state: Callable[[], dict[str, Any]],
    ) -> None:
        self._logs = logs
        self._archive = archive
        self._evaluations = evaluations
        self.state = state
        self._num_reported: dict[int, int] = {}  # the number of rows already reported, by rank

    def evals(self) -> Sequence[dict[str, Any]]:
        """Return the rows of all evaluations whose models have been computed."""
        return self._evaluations.ready_rows()

    def num_rows(self) -> int:
        """Return the number of step rows that have not been reported yet."""
        return sum(max(0, log.num_rows - self._num_reported.get(log.rank, 0)) for log in self._traced_logs)

    @property
    def _traced_logs(self) -> list[RankLog]:
        return [log for log in self._logs() if log.keeps_rows]

    def rows(self, every: int) -> Iterator[dict[str, Any]]:
        """Yield the step rows since the last call, as far as the values have been computed."""
        for log in self._traced_logs:
            index = self._num_reported.get(log.rank, 0)
            yield from self._archive.sampled_rows(log.rank, index, log.num_released, every)
            index = max(index, log.num_released)
            for row in log.rows[index - log.num_released :]:
                if row["step"] % every == 0:
                    if not is_row_computed(row):
                        break
                    yield from plain_rows([row], contents_if_ready)
                index += 1
            self._num_reported[log.rank] = index
