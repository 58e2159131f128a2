"""Find the sites of a network: workers that are much closer to each other than to the rest.

Groups and islands consist of neighbouring ranks, so a plan can use only sites with consecutive ranks.
If nothing else stands out, the ranks of a host count as a site.
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Iterator, Sequence
from typing import Final

from psgdsim.scenario import Scenario
from psgdsim.scenario.experiment import build_network
from psgdsim.topologies.base import Topology

SITE_GAP_RATIO: Final = 1.4
"""A route that is this many times as long as the next shorter one leaves a site; a third equal link is enough."""

MESSAGE_BITS: Final = 8e6
"""The length of a route is the time to send a message of this size over each link in turn [bit]."""

MIN_ROUTE_LENGTH: Final = 1e-4
"""Added to each length, or the ranks of one host would be infinitely closer than the hosts of one site [s]."""

MAX_HOSTS: Final = 256
"""With more hosts, the routes between all pairs would take too long to find."""


def group_sizes_by_level(scenario: Scenario) -> list[tuple[int, ...]]:
    """Return the workers per group at each level of the network, such as hosts and sites; the clearest level first."""
    topology = build_network(scenario)
    lengths = [_route_length(topology, rank, rank + 1) for rank in range(scenario.world_size - 1)]
    return [sizes for sizes in _candidate_splits(lengths) if min(sizes) > 1]


def site_sizes(scenario: Scenario) -> tuple[int, ...]:
    """Return the number of workers in each site; empty if the network has no sites."""
    return next(iter(group_sizes_by_level(scenario)), ())


def island_size(scenario: Scenario) -> int:
    """Return the size of the largest equal groups of which none spans two sites; 1 without sites."""
    return math.gcd(*site_sizes(scenario)) or 1


def ranks_by_site(scenario: Scenario) -> list[list[int]]:
    """Return the ranks of each site, regardless of rank order; empty unless two sites have several hosts."""
    workers = range(scenario.world_size)
    per_host = scenario.hosts.ranks_per_host
    firsts = workers[::per_host]
    if len(firsts) > MAX_HOSTS:
        return []
    order, lengths = _spanning_tree_order(build_network(scenario), firsts)
    sizes = next((level for level in _candidate_splits(lengths) if sum(size > 1 for size in level) > 1), ())
    bounds = itertools.pairwise(itertools.accumulate(sizes, initial=0))
    hosts = [workers[first : first + per_host] for first in order]
    return sorted(sorted(itertools.chain(*hosts[start:end])) for start, end in bounds)


def _spanning_tree_order(topology: Topology, ranks: Sequence[int]) -> tuple[list[int], list[float]]:
    """Return the ranks in the order of Prim's spanning tree, which goes site by site, and the edge lengths."""
    order = [ranks[0]]
    lengths = []
    left = dict.fromkeys(ranks[1:], math.inf)
    while left:
        left = {rank: min(length, _route_length(topology, order[-1], rank)) for rank, length in left.items()}
        order.append(min(left, key=left.__getitem__))
        lengths.append(left.pop(order[-1]))
    return order, lengths


def _candidate_splits(lengths: list[float]) -> Iterator[tuple[int, ...]]:
    """Yield the sizes of the pieces of a chain that is cut at the long links, for the widest gap in length first."""
    gaps = sorted(((far / near, far) for near, far in itertools.pairwise(sorted({*lengths}))), reverse=True)
    return (_segment_sizes(lengths, far) for gap, far in gaps if gap >= SITE_GAP_RATIO)


def _route_length(topology: Topology, src: int, dst: int) -> float:
    route = topology.route(topology.host_of(src), topology.host_of(dst))
    return (
        MIN_ROUTE_LENGTH
        + topology.latency(route)
        + sum(MESSAGE_BITS / topology.links[link].bandwidth for link in route)
    )


def _segment_sizes(lengths: list[float], far: float) -> tuple[int, ...]:
    firsts = [rank for rank, length in enumerate(lengths, start=1) if length >= far]
    return tuple(end - first for first, end in itertools.pairwise([0, *firsts, len(lengths) + 1]))
