"""The intermediate results of a running simulation; reading them computes nothing except evaluations."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any

import numpy as np

from psgdsim.sim.values import Value
from psgdsim.sim.values.evaluations import Evaluations


class Findings:
    """The results of a simulation so far (see `trace.Findings`)."""

    def __init__(
        self, nodes: Sequence[Any], evaluations: Evaluations, state: Callable[[], dict[str, Any]], *, is_untraced: bool
    ) -> None:
        self._nodes, self._evaluations, self._is_untraced = nodes, evaluations, is_untraced
        self._state = state
        self._seen: dict[Any, int] = {}  # the number of rows already reported, per node

    def state(self) -> dict[str, Any]:
        """Return the run's progress."""
        return self._state()

    def evals(self) -> Sequence[dict[str, Any]]:
        """Return the rows of all evaluations whose models have been computed."""
        return self._evaluations.known()

    def num_rows(self) -> int:
        """Return the number of step rows that have not been reported yet."""
        return sum(max(0, len(node.log.rows) - self._seen.get(node, 0)) * len(ranks) for node, ranks in self._kept())

    def _kept(self) -> list[tuple[Any, Sequence[int]]]:
        """Return the nodes that keep all step rows, each with the ranks that it keeps them for."""
        nodes = (node for node in dict.fromkeys(self._nodes) if node.log.keeps_rows)
        return [(node, node.ranks[:1] if self._is_untraced else node.ranks) for node in nodes]

    def rows(self, every: int) -> Iterator[dict[str, Any]]:
        """Yield the step rows since the last call, as far as their values have been computed."""
        for node, ranks in self._kept():
            rows, place = node.log.rows, self._seen.get(node, 0)
            while place < len(rows) and (rows[place]["step"] % every or _is_known(rows[place])):
                if not rows[place]["step"] % every:
                    yield from _of_each(rows[place], ranks)
                place += 1
            self._seen[node] = place


def _is_known(row: Mapping[str, Any]) -> bool:
    return all(value.is_ready for value in row.values() if isinstance(value, Value))


def _of_each(row: Mapping[str, Any], ranks: Sequence[int]) -> Iterable[dict[str, Any]]:
    """Split a row into one per rank; for vectorized ranks, per-rank values are arrays."""
    found = {name: value.numbers if isinstance(value, Value) else value for name, value in row.items()}
    if len(ranks) == 1:
        return [
            {name: np.ravel(value)[0].item() if hasattr(value, "dtype") else value for name, value in found.items()}
        ]
    columns = [np.broadcast_to(value, len(ranks)).tolist() for value in {**found, "rank": ranks}.values()]
    return [dict(zip(found, values, strict=True)) for values in zip(*columns, strict=True)]
