"""Gossip graphs and their mixing weights, independent of the physical network."""

from __future__ import annotations

import itertools
import math
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from fractions import Fraction
from typing import Final, Literal

from psgdsim.base import rng

GraphName = Literal["ring", "torus", "exponential", "complete", "random_regular", "custom"]
DirectedName = Literal["one_peer_exponential", "exponential", "ring", "complete", "custom"]

Edge = tuple[int, int]
"""Two ranks; in a directed graph, from the first to the second."""
Neighbours = list[tuple[int, ...]]
"""The neighbours of each rank, ascending, excluding the rank itself. In a directed graph, the rank's receivers."""
MixingWeights = list[dict[int, float]]
"""One row per rank: the weights of the rank and its neighbours, by ascending rank; each row adds up to 1."""

MAX_DRAWS: Final = 1000
"""The maximum number of draws to find a connected random graph."""

TOLERANCE: Final = 1e-9
"""The tolerance by which a sum of given weights may differ from 1."""

_REQUIRED_SETTINGS: Final = {"torus": "dims", "random_regular": "degree", "custom": "edges"}
"""The setting that each kind of graph requires and no other kind accepts."""


# --- undirected graphs --------------------------------------------------------------------------------------------


@dataclass(frozen=True)
class MixingGraph:
    """An undirected graph on the ranks, with the settings of `d_psgd`.

    Example:
        >>> MixingGraph("ring").neighbours(4)
        [(1, 3), (0, 2), (1, 3), (0, 2)]
        >>> MixingGraph("ring").mixing(4)[1] == {0: 1 / 3, 1: 1 / 3, 2: 1 / 3}
        True
    """

    kind: GraphName
    dims: Sequence[int] | None = None
    degree: int | None = None
    seed: int = 0
    edges: Sequence[Edge] | None = None
    weights: Sequence[float] | None = None

    def __post_init__(self) -> None:
        """Validate the settings that do not depend on the number of ranks."""
        for owner_kind, name in _REQUIRED_SETTINGS.items():
            _check_setting(self.kind, owner_kind, name, getattr(self, name))
        if self.weights is not None and len(self.weights) != len(self.edges or ()):
            raise ValueError(f"weights: expected one per edge, {len(self.edges or ())}; got {len(self.weights)}")

    @property
    def idle_keys(self) -> dict[str, str]:
        """The keys that have no effect with this graph, for `Needs.idle_keys`."""
        return {} if self.kind == "random_regular" else {"graph_seed": f"with graph {self.kind}, which is not random"}

    def neighbours(self, world_size: int) -> Neighbours:
        """Return the neighbours of each rank.

        Raises:
            ValueError: no such graph exists for this world size, or the graph is not connected.
        """
        if self.kind == "random_regular":
            return self._draw_regular_graph(world_size)
        if self.kind == "torus":
            edges = _torus_edges(self.dims or (), world_size)
        elif self.kind == "custom":
            edges = _check_edges([(min(edge), max(edge)) for edge in self.edges or ()], world_size)
        else:
            edges = _circulant_edges(_circulant_offsets(self.kind, world_size), world_size)
        graph = _adjacency_lists(_symmetric_edges(edges), world_size)
        missing = set(range(world_size)) - _reachable_ranks(graph)
        if missing:
            raise ValueError(f"edges: expected a connected graph; rank {min(missing)} cannot be reached from rank 0")
        return graph

    def mixing(self, world_size: int) -> MixingWeights:
        """Return the weights of each rank, which form a symmetric, doubly stochastic matrix.

        Raises:
            ValueError: as `neighbours`, or the weights given to a rank's edges add up to more than 1.
        """
        graph = self.neighbours(world_size)
        if self.weights is None:
            return metropolis_weights(graph)
        rows: MixingWeights = [{} for _ in range(world_size)]
        for (a, b), weight in zip(self.edges or (), self.weights, strict=True):
            rows[a][b] = rows[b][a] = weight
        for rank, row in enumerate(rows):
            rest = 1 - math.fsum(row.values())
            if rest < -TOLERANCE:
                raise ValueError(f"weights: expected at most 1 for all edges of a rank; those of rank {rank} have more")
            row[rank] = max(0.0, rest)
        rows = [dict(sorted(row.items())) for row in rows]
        check_doubly_stochastic(rows)
        return rows

    def _draw_regular_graph(self, world_size: int) -> Neighbours:
        import networkx

        degree = self.degree or 0
        if not 2 <= degree < world_size or degree * world_size % 2:
            raise ValueError(
                f"degree: expected 2 to {world_size - 1}, less than world_size, and an even number of edge ends in all "
                f"(degree times world_size); got {degree} for {world_size} ranks"
            )
        for draw in range(MAX_DRAWS):
            seed = rng.derive(self.seed, "mixing graph", draw) % 2**32
            edges = networkx.random_regular_graph(degree, world_size, seed=seed).edges()
            graph = _adjacency_lists(_symmetric_edges(edges), world_size)
            if len(_reachable_ranks(graph)) == world_size:
                return graph
        raise ValueError(
            f"degree: no connected graph in {MAX_DRAWS} draws; expected a degree of at least 3, got {degree}"
        )


def metropolis_weights(graph: Neighbours) -> MixingWeights:
    """Return Metropolis weights: 1 / (1 + the larger degree) for each edge, and the remainder for the rank itself.

    Source: Xiao, Boyd and Kim, JPDC 67(1), 2007.

    """
    rows = []
    for rank, neighbours in enumerate(graph):
        sizes = {other: 1 + max(len(neighbours), len(graph[other])) for other in neighbours}
        rest = 1 - sum(Fraction(count, size) for size, count in Counter(sizes.values()).items())
        weights = {rank: float(rest), **{other: 1 / size for other, size in sizes.items()}}
        rows.append(dict(sorted(weights.items())))
    return rows


def check_doubly_stochastic(rows: MixingWeights) -> None:
    """Raise unless all weights are non-negative and each row and each column adds up to 1.

    Raises:
        ValueError: the weights are not doubly stochastic, so mixing would change the mean over all ranks.
    """
    columns: list[list[float]] = [[] for _ in rows]
    for row in rows:
        for other, weight in row.items():
            columns[other].append(weight)
    for rank, row in enumerate(rows):
        for name, values in (("row", list(row.values())), ("column", columns[rank])):
            if min(values, default=0.0) < 0 or abs(math.fsum(values) - 1) > TOLERANCE:
                raise ValueError(
                    f"weights: expected weights of at least 0 that add up to 1; those of {name} {rank} add up to "
                    f"{math.fsum(values):.9g}, the least is {min(values, default=0.0):.9g}"
                )


# --- directed graphs ----------------------------------------------------------------------------------------------


def directed_graphs(kind: DirectedName, world_size: int, edges: Sequence[Edge] | None = None) -> list[Neighbours]:
    """Return the cycle of directed graphs for `sgp`; step k uses graph (k - 1) modulo the cycle length.

    Raises:
        ValueError: edges are missing, not needed, or the graph is not strongly connected.

    Example:
        >>> directed_graphs("one_peer_exponential", 4)
        [[(1,), (2,), (3,), (0,)], [(2,), (3,), (0,), (1,)]]
    """
    _check_setting(kind, "custom", "edges", edges)
    if edges is not None:
        graph = _adjacency_lists(_check_edges(list(edges), world_size), world_size)
        missing = set(range(world_size)) - (_reachable_ranks(graph) & _reachable_ranks(reverse_graph(graph)))
        if missing:
            raise ValueError(
                f"edges: expected a path between any two ranks; none from 0 to {min(missing)}, or none back"
            )
        return [graph]
    if kind == "one_peer_exponential":
        steps = [[offset] for offset in _circulant_offsets("exponential", world_size)] or [[]]
    else:
        steps = [_circulant_offsets(kind, world_size)]
    return [_adjacency_lists(_circulant_edges(offsets, world_size), world_size) for offsets in steps]


def reverse_graph(graph: Neighbours) -> Neighbours:
    """Return the ranks that send to each rank."""
    return _adjacency_lists(((dst, src) for src, dsts in enumerate(graph) for dst in dsts), len(graph))


# --- parts of both ------------------------------------------------------------------------------------------------


def _check_setting(kind: str, owner_kind: str, name: str, value: object) -> None:
    """Raise `ValueError` if a setting is missing for `owner_kind`, or given for another kind of graph."""
    if kind == owner_kind and value is None:
        raise ValueError(f"graph: graph {owner_kind!r} needs {name}; got none")
    if kind != owner_kind and value is not None:
        raise ValueError(f"{name}: only graph {owner_kind!r} has {name}; got graph {kind!r}")


def _circulant_offsets(kind: str, world_size: int) -> list[int]:
    """Return the offsets from a rank to its receivers in a circulant graph."""
    if kind == "ring":
        return [1] if world_size > 1 else []
    if kind == "complete":
        return list(range(1, world_size))
    return [2**k for k in range((world_size - 1).bit_length())]


def _circulant_edges(offsets: Iterable[int], world_size: int) -> list[Edge]:
    return [(rank, (rank + offset) % world_size) for offset in offsets for rank in range(world_size)]


def _torus_edges(dims: Sequence[int], world_size: int) -> list[Edge]:
    """Return the edges of a torus, with ranks numbered in row-major order."""
    if math.prod(dims) != world_size:
        raise ValueError(f"dims: expected a product of world_size, {world_size}; got {math.prod(dims)}")
    ranks = {coords: rank for rank, coords in enumerate(itertools.product(*map(range, dims)))}
    edges = []
    for coords, rank in ranks.items():
        for axis, size in enumerate(dims):
            other = (*coords[:axis], (coords[axis] + 1) % size, *coords[axis + 1 :])
            edges.append((rank, ranks[other]))
    return [(a, b) for a, b in edges if a != b]


def _check_edges(edges: list[Edge], world_size: int) -> list[Edge]:
    """Return the edges after checking that each is unique and joins two distinct, existing ranks."""
    for i, (a, b) in enumerate(edges):
        if a == b or max(a, b) >= world_size or (a, b) in edges[:i]:
            raise ValueError(
                f"edges: expected two different ranks of 0 to {world_size - 1}, each pair once; got [{a}, {b}], edge "
                f"number {i + 1}"
            )
    return edges


def _symmetric_edges(edges: Iterable[Edge]) -> list[Edge]:
    return [edge for a, b in edges for edge in ((a, b), (b, a))]


def _adjacency_lists(edges: Iterable[Edge], world_size: int) -> Neighbours:
    heads: list[set[int]] = [set() for _ in range(world_size)]
    for tail, head in edges:
        heads[tail].add(head)
    return [tuple(sorted(ranks)) for ranks in heads]


def _reachable_ranks(graph: Neighbours) -> set[int]:
    """Return the ranks reachable from rank 0."""
    reached, queue = {0}, [0]
    while queue:
        for other in graph[queue.pop()]:
            if other not in reached:
                reached.add(other)
                queue.append(other)
    return reached
