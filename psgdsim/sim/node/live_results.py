"""The intermediate results of a running simulation; a read computes nothing except evaluations."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Any

from psgdsim.core.trace import plain_rows
from psgdsim.sim.ranks.process import RankProcess
from psgdsim.sim.recovery.row_archive import RowArchive, is_row_computed
from psgdsim.sim.values.evaluations import SimEvaluations
from psgdsim.sim.values.handles import contents_if_ready


class SimLiveResults:
    """The results of a simulation so far (see `trace.PartialResults`)."""

    def __init__(
        self,
        nodes: Sequence[RankProcess],
        archive: RowArchive,
        evaluations: SimEvaluations,
        state: Callable[[], dict[str, Any]],
    ) -> None:
        self._nodes = nodes
        self._archive = archive
        self._evaluations = evaluations
        self.state = state
        self._num_reported: dict[RankProcess, int] = {}  # the number of rows already reported, per node

    def evals(self) -> Sequence[dict[str, Any]]:
        """Return the rows of all evaluations whose models have been computed."""
        return self._evaluations.ready_rows()

    def num_rows(self) -> int:
        """Return the number of step rows that have not been reported yet."""
        return sum(max(0, node.log.num_rows - self._num_reported.get(node, 0)) for node in self._traced_nodes)

    @property
    def _traced_nodes(self) -> list[RankProcess]:
        return [node for node in self._nodes if node.log.keeps_rows]

    def rows(self, every: int) -> Iterator[dict[str, Any]]:
        """Yield the step rows since the last call, as far as the values have been computed."""
        for node in self._traced_nodes:
            index = self._num_reported.get(node, 0)
            yield from self._archive.sampled_rows(node.rank, index, node.log.num_released, every)
            index = max(index, node.log.num_released)
            for row in node.log.rows[index - node.log.num_released :]:
                if row["step"] % every == 0:
                    if not is_row_computed(row):
                        break
                    yield from plain_rows([row], contents_if_ready)
                index += 1
            self._num_reported[node] = index
