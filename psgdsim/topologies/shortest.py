"""Shortest routes by bidirectional search, whose cost depends only on the region between the two ends."""

from __future__ import annotations

import functools
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

Adjacency = Mapping[str, Mapping[str, int]]
"""For each node, the link to each neighbour."""

MAX_CACHED_ROUTES: Final = 2**16
"""The maximum number of cached routes."""

_MAX_CACHED_NODES: Final = 2**21
"""The maximum number of cached nodes per direction, summed over all searches."""


class _PartialRoute(NamedTuple):
    """The route to a node: the number of links, the total cost, the previous node and the link from there."""

    num_links: int
    cost: int
    previous: str
    link: int


class _BreadthFirstSearch:
    """A breadth-first search from or to one node, expanded on demand.

    Args:
        root: the node at which the search starts.
        adjacency: the outgoing or incoming links of each node.
        cost: the cost of each link.

    Attributes:
        routes: the best route to each node found so far.
        frontier: all nodes at the greatest distance reached.
        num_queries: the number of queries that used this search.
    """

    def __init__(self, root: str, adjacency: Adjacency, cost: Sequence[int]) -> None:
        self.routes = {root: _PartialRoute(0, 0, root, -1)}
        self.frontier = [root]
        self.num_queries = 0
        self._adjacency, self._cost = adjacency, cost

    def grow(self) -> None:
        """Expand the frontier by one link."""
        new_routes: dict[str, _PartialRoute] = {}
        for name in self.frontier:
            num_links, cost = self.routes[name][:2]
            for neighbour, link in self._adjacency[name].items():
                if neighbour not in self.routes:
                    route = _PartialRoute(num_links + 1, cost + self._cost[link], name, link)
                    if neighbour not in new_routes or self._is_better(route, new_routes[neighbour]):
                        new_routes[neighbour] = route
        self.routes |= new_routes
        self.frontier = list(new_routes)

    def _is_better(self, route: _PartialRoute, rival: _PartialRoute) -> bool:
        """Compare two routes of equal length: the lower cost wins, then the one with the link listed first."""
        if route.cost != rival.cost:
            return route.cost < rival.cost
        first, other = route.link, rival.link
        while route.previous != rival.previous:
            route, rival = self.routes[route.previous], self.routes[rival.previous]
            first, other = min(first, route.link), min(other, rival.link)
        return first < other

    def links_to_root(self, name: str) -> tuple[int, ...]:
        """Return the links from a node that has been found back to the root."""
        links = []
        while (route := self.routes[name]).num_links:
            links.append(route.link)
            name = route.previous
        return tuple(links)


class ShortestRoutes:
    """Shortest routes: fewest links first, then lowest cost, then the route with the link listed first.

    This totally orders the routes between two nodes, and every part of a best route is itself a best route. The result
    therefore does not depend on the direction or depth of earlier searches. Hosts with a single neighbour never forward
    traffic, so searches skip such hosts.

    Args:
        out: for each node, the link to each neighbour; a link may be one-way. Every queried route must exist.
        cost: the cost of each link; integers, so that sums do not depend on the order of addition.
    """

    def __init__(self, out: Adjacency, cost: Sequence[int]) -> None:
        self._out_links = out
        self._in_links: dict[str, dict[str, int]] = {name: {} for name in out}
        for name, near in out.items():
            for other, link in near.items():
                self._in_links[other][name] = link
        forwarding = {name for name in out if len(out[name].keys() | self._in_links[name].keys()) > 1}
        inner, back = (
            {name: {other: link for other, link in near.items() if other in forwarding} for name, near in links.items()}
            for links in (out, self._in_links)
        )
        cache_size = max(16, _MAX_CACHED_NODES // max(1, len(out)))
        self._search_from = functools.lru_cache(cache_size)(lambda name: _BreadthFirstSearch(name, inner, cost))
        self._search_to = functools.lru_cache(cache_size)(lambda name: _BreadthFirstSearch(name, back, cost))
        self.route = functools.lru_cache(MAX_CACHED_ROUTES)(self._find_route)

    def _find_route(self, src: str, dst: str) -> tuple[int, ...]:
        """Return the links from one node to another."""
        neighbours = self._out_links[src]
        if src == dst:
            return ()
        if dst in neighbours:
            return (neighbours[dst],)
        if len(neighbours) == 1:
            [(through, link)] = neighbours.items()
            return (link, *self.route(through, dst))
        if len(self._in_links[dst]) == 1:
            [(through, link)] = self._in_links[dst].items()
            return (*self.route(src, through), link)
        return self._join_searches(self._search_from(src), self._search_to(dst), src, dst)

    def _join_searches(
        self, forward: _BreadthFirstSearch, backward: _BreadthFirstSearch, src: str, dst: str
    ) -> tuple[int, ...]:
        """Expand two searches until they meet, and return the links between their roots."""
        forward.num_queries += 1
        backward.num_queries += 1
        while True:
            if src in backward.routes:
                return backward.links_to_root(src)
            if dst in forward.routes:
                return forward.links_to_root(dst)[::-1]
            smaller, larger = sorted((backward, forward), key=lambda search: len(search.frontier))
            if common := [name for name in smaller.frontier if name in larger.routes]:
                return _best_joined_route(forward, backward, common)
            # Prefer to expand a search that many queries reuse.
            min(forward, backward, key=lambda search: len(search.frontier) / search.num_queries).grow()


def _best_joined_route(
    forward: _BreadthFirstSearch, backward: _BreadthFirstSearch, common: Sequence[str]
) -> tuple[int, ...]:
    """Return the links of the best route through any of the nodes where two searches meet."""

    def total(name: str) -> tuple[int, int]:
        head, tail = forward.routes[name], backward.routes[name]
        return head.num_links + tail.num_links, head.cost + tail.cost

    least = min(map(total, common))
    routes = [
        (*forward.links_to_root(name)[::-1], *backward.links_to_root(name)) for name in common if total(name) == least
    ]
    return min(routes, key=sorted)
