"""The intermediate results of a running simulation; a read computes nothing except evaluations."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any

import numpy as np

from psgdsim.sim.ranks.rank import BaseSimNode
from psgdsim.sim.recovery.row_archive import RowArchive, is_row_computed
from psgdsim.sim.values import Value
from psgdsim.sim.values.evaluations import SimEvaluations


class SimLiveResults:
    """The results of a simulation so far (see `trace.PartialResults`)."""

    def __init__(
        self,
        nodes: Sequence[BaseSimNode],
        archive: RowArchive,
        evaluations: SimEvaluations,
        state: Callable[[], dict[str, Any]],
        *,
        is_untraced: bool,
    ) -> None:
        self._nodes = nodes
        self._archive = archive
        self._evaluations = evaluations
        self._is_untraced = is_untraced
        self.state = state
        self._num_reported: dict[BaseSimNode, int] = {}  # the number of rows already reported, per node

    def evals(self) -> Sequence[dict[str, Any]]:
        """Return the rows of all evaluations whose models have been computed."""
        return self._evaluations.ready_rows()

    def num_rows(self) -> int:
        """Return the number of step rows that have not been reported yet."""
        return sum(
            max(0, node.log.num_rows - self._num_reported.get(node, 0)) * len(ranks)
            for node, ranks in self._traced_nodes()
        )

    def _traced_nodes(self) -> list[tuple[BaseSimNode, Sequence[int]]]:
        """Return the nodes that keep all step rows, each with the ranks whose rows are kept."""
        nodes = (node for node in dict.fromkeys(self._nodes) if node.log.keeps_rows)
        num = 1 if self._is_untraced else None
        return [(node, node.ranks[:num]) for node in nodes]

    def rows(self, every: int) -> Iterator[dict[str, Any]]:
        """Yield the step rows since the last call, as far as the values have been computed."""
        for node, ranks in self._traced_nodes():
            index = self._num_reported.get(node, 0)
            yield from self._archive.sampled_rows(node, index, every)
            index = max(index, node.log.num_released)
            for row in node.log.rows[index - node.log.num_released :]:
                if row["step"] % every == 0:
                    if not is_row_computed(row):
                        break
                    yield from _split_by_rank(row, ranks)
                index += 1
            self._num_reported[node] = index


def _to_numpy(value: Any) -> Any:
    return value.numbers if isinstance(value, Value) else value


def _first_rank_value(value: Any) -> Any:
    return np.ravel(value)[0].item() if hasattr(value, "dtype") else value


def _split_by_rank(row: Mapping[str, Any], ranks: Sequence[int]) -> Iterable[dict[str, Any]]:
    """Split a row into one per rank; for vectorized ranks, per-rank values are arrays."""
    arrays = {name: _to_numpy(value) for name, value in row.items()}
    if len(ranks) == 1:
        return [{name: _first_rank_value(value) for name, value in arrays.items()}]
    columns = [np.broadcast_to(value, len(ranks)).tolist() for value in {**arrays, "rank": ranks}.values()]
    return [dict(zip(arrays, values, strict=True)) for values in zip(*columns, strict=True)]
