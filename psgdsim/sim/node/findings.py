"""The intermediate results of a running simulation; reading them computes nothing except evaluations."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any

import numpy as np

from psgdsim.sim.ranks.rank import Rank
from psgdsim.sim.recovery.row_archive import RowArchive, is_known
from psgdsim.sim.values import Value
from psgdsim.sim.values.evaluations import Evaluations


class Findings:
    """The results of a simulation so far (see `trace.Findings`)."""

    def __init__(
        self,
        nodes: Sequence[Rank],
        archive: RowArchive,
        evaluations: Evaluations,
        state: Callable[[], dict[str, Any]],
        *,
        is_untraced: bool,
    ) -> None:
        self._nodes = nodes
        self._archive = archive
        self._evaluations = evaluations
        self._is_untraced = is_untraced
        self._state = state
        self._seen: dict[Rank, int] = {}  # the number of rows already reported, per node

    def state(self) -> dict[str, Any]:
        """Return the run's progress."""
        return self._state()

    def evals(self) -> Sequence[dict[str, Any]]:
        """Return the rows of all evaluations whose models have been computed."""
        return self._evaluations.known()

    def num_rows(self) -> int:
        """Return the number of step rows that have not been reported yet."""
        return sum(max(0, node.log.num_rows - self._seen.get(node, 0)) * len(ranks) for node, ranks in self._kept())

    def _kept(self) -> list[tuple[Rank, Sequence[int]]]:
        """Return the nodes that keep all step rows, each with the ranks that it keeps them for."""
        nodes = (node for node in dict.fromkeys(self._nodes) if node.log.keeps_rows)
        num = 1 if self._is_untraced else None
        return [(node, node.ranks[:num]) for node in nodes]

    def rows(self, every: int) -> Iterator[dict[str, Any]]:
        """Yield the step rows since the last call, as far as their values have been computed."""
        for node, ranks in self._kept():
            place = self._seen.get(node, 0)
            yield from self._archive.thinned(node, place, every)
            place = max(place, node.log.num_released)
            for row in node.log.rows[place - node.log.num_released :]:
                if row["step"] % every == 0:
                    if not is_known(row):
                        break
                    yield from _of_each(row, ranks)
                place += 1
            self._seen[node] = place


def _numbers(value: Any) -> Any:
    return value.numbers if isinstance(value, Value) else value


def _of_first(value: Any) -> Any:
    return np.ravel(value)[0].item() if hasattr(value, "dtype") else value


def _of_each(row: Mapping[str, Any], ranks: Sequence[int]) -> Iterable[dict[str, Any]]:
    """Split a row into one per rank; for vectorized ranks, per-rank values are arrays."""
    found = {name: _numbers(value) for name, value in row.items()}
    if len(ranks) == 1:
        return [{name: _of_first(value) for name, value in found.items()}]
    columns = [np.broadcast_to(value, len(ranks)).tolist() for value in {**found, "rank": ranks}.values()]
    return [dict(zip(found, values, strict=True)) for values in zip(*columns, strict=True)]
