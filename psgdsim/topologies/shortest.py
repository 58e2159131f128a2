"""Shortest routes by bidirectional search, whose cost depends only on the region between the two ends."""

from __future__ import annotations

import functools
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

Near = Mapping[str, Mapping[str, int]]
"""For each node, its neighbours and the links to them."""

MAX_CACHED: Final = 2**16
"""The maximum number of cached routes."""

_MAX_FOUND: Final = 2**21
"""The maximum number of cached nodes per direction, summed over all searches."""


class _Route(NamedTuple):
    """The route to a node: its number of links, its total cost, the previous node and the link from that node."""

    num_links: int
    cost: int
    previous: str
    link: int


class _Search:
    """A breadth-first search from or to one node, expanded on demand.

    Args:
        root: the node at which the search starts.
        near: the outgoing or incoming links of each node.
        cost: the cost of each link.

    Attributes:
        ways: the best route to each node found so far.
        edge: all nodes at the greatest distance reached.
        num_asked: the number of queries that used this search.
    """

    def __init__(self, root: str, near: Near, cost: Sequence[int]) -> None:
        self.ways = {root: _Route(0, 0, root, -1)}
        self.edge = [root]
        self.num_asked = 0
        self._near, self._cost = near, cost

    def grow(self) -> None:
        """Expand the frontier by one link."""
        found: dict[str, _Route] = {}
        for name in self.edge:
            num_links, cost = self.ways[name][:2]
            for other, link in self._near[name].items():
                if other not in self.ways:
                    way = _Route(num_links + 1, cost + self._cost[link], name, link)
                    if other not in found or self._is_better(way, found[other]):
                        found[other] = way
        self.ways |= found
        self.edge = list(found)

    def _is_better(self, way: _Route, than: _Route) -> bool:
        """Compare two routes of equal length: the lower cost wins, then the one with the link listed first."""
        if way.cost != than.cost:
            return way.cost < than.cost
        first, other = way.link, than.link
        while way.previous != than.previous:
            way, than = self.ways[way.previous], self.ways[than.previous]
            first, other = min(first, way.link), min(other, than.link)
        return first < other

    def links(self, name: str) -> tuple[int, ...]:
        """Return the links from a node that has been found back to the root."""
        links = []
        while (way := self.ways[name]).num_links:
            links.append(way.link)
            name = way.previous
        return tuple(links)


class Shortest:
    """Shortest routes: fewest links first, then lowest cost, then the route with the link listed first.

    This totally orders the routes between two nodes, and every part of a best route is itself a best route. The result
    therefore does not depend on the direction or depth of earlier searches. Hosts with a single neighbour never forward
    traffic, so searches skip them.

    Args:
        out: for each node, its neighbours and the links to them; every connection must exist in both directions. Any
            two nodes that are queried must be connected.
        cost: the cost of each link; integers, so that sums do not depend on their order.
    """

    def __init__(self, out: Near, cost: Sequence[int]) -> None:
        self._out = out
        inner = {
            name: {other: link for other, link in near.items() if len(out[other]) > 1} for name, near in out.items()
        }
        back = {name: {other: out[other][name] for other in near} for name, near in inner.items()}
        num = max(16, _MAX_FOUND // max(1, len(out)))
        self._from = functools.lru_cache(num)(lambda name: _Search(name, inner, cost))
        self._to = functools.lru_cache(num)(lambda name: _Search(name, back, cost))
        self.route = functools.lru_cache(MAX_CACHED)(self._route)

    def _route(self, src: str, dst: str) -> tuple[int, ...]:
        """Return the links from one node to another."""
        near = self._out[src]
        if src == dst:
            return ()
        if dst in near:
            return (near[dst],)
        if len(near) == 1:
            [(through, link)] = near.items()
            return (link, *self.route(through, dst))
        if len(self._out[dst]) == 1:
            [through] = self._out[dst]
            return (*self.route(src, through), self._out[through][dst])
        return self._meet(self._from(src), self._to(dst), src, dst)

    def _meet(self, ahead: _Search, back: _Search, src: str, dst: str) -> tuple[int, ...]:
        """Expand two searches until they meet, and return the links between their roots."""
        ahead.num_asked += 1
        back.num_asked += 1
        while True:
            if src in back.ways:
                return back.links(src)
            if dst in ahead.ways:
                return ahead.links(dst)[::-1]
            near, far = (ahead, back) if len(ahead.edge) < len(back.edge) else (back, ahead)
            if common := [name for name in near.edge if name in far.ways]:
                return _best(ahead, back, common)
            # Prefer to expand a search that many queries reuse.
            min(ahead, back, key=lambda search: len(search.edge) / search.num_asked).grow()


def _best(ahead: _Search, back: _Search, common: Sequence[str]) -> tuple[int, ...]:
    """Return the links of the best route through any of the nodes where two searches meet."""

    def total(name: str) -> tuple[int, int]:
        one, other = ahead.ways[name], back.ways[name]
        return one.num_links + other.num_links, one.cost + other.cost

    least = min(map(total, common))
    routes = [(*ahead.links(name)[::-1], *back.links(name)) for name in common if total(name) == least]
    return min(routes, key=sorted)
