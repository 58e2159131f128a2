"""Find the sites of a network: runs of neighbouring ranks that are much closer to each other than to the rest."""

from __future__ import annotations

import itertools
import math
from typing import Final

from psgdsim.scenario import Scenario
from psgdsim.scenario.experiment import network
from psgdsim.topologies.base import Topology

GAP: Final = 1.4
"""A route that is this many times as long as the next shorter one leaves a site; a third equal link is enough."""

MESSAGE: Final = 8e6
"""The length of a route is the time in which each of its links in turn carries this message [bit]."""

SHORTEST: Final = 1e-4
"""Added to each length, or the ranks of one host would be infinitely closer than the hosts of one site [s]."""


def groupings(scenario: Scenario) -> list[tuple[int, ...]]:
    """Return the workers per group at each level of the network, such as hosts and sites; the clearest level first."""
    topology = network(scenario).build(scenario.num_ranks)
    lengths = [_length(topology, rank, rank + 1) for rank in range(scenario.world_size - 1)]
    gaps = sorted(((far / near, far) for near, far in itertools.pairwise(sorted({*lengths}))), reverse=True)
    found = (_sizes(lengths, far) for gap, far in gaps if gap >= GAP)
    return [sizes for sizes in found if min(sizes) > 1]


def sites_of(scenario: Scenario) -> tuple[int, ...]:
    """Return the workers of each site; empty if the network has no sites."""
    return next(iter(groupings(scenario)), ())


def island_size(scenario: Scenario) -> int:
    """Return the size of the largest equal groups of which none spans two sites; 1 without sites."""
    return math.gcd(*sites_of(scenario)) or 1


def _length(topology: Topology, src: int, dst: int) -> float:
    route = topology.route(topology.host_of(src), topology.host_of(dst))
    return SHORTEST + topology.latency(route) + sum(MESSAGE / topology.links[link].bandwidth for link in route)


def _sizes(lengths: list[float], far: float) -> tuple[int, ...]:
    firsts = [rank for rank, length in enumerate(lengths, start=1) if length >= far]
    return tuple(end - first for first, end in itertools.pairwise([0, *firsts, len(lengths) + 1]))
