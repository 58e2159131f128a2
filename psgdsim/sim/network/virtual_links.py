"""Virtual links: extra links on the routes between certain hosts, which limit or block traffic.

Cutting cables alone cannot model a partition, because hosts on one side may need the same cables that must not carry
traffic to the other side. Likewise, a TCP rate limit applies to a single connection. Both are modelled as links that
correspond to no cable.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace

from psgdsim.scenario.disturbances.changes import PacketLoss
from psgdsim.scenario.disturbances.faults import Fault
from psgdsim.scenario.disturbances.link_rows import links_matching
from psgdsim.scenario.experiment import Experiment
from psgdsim.topologies.base import Link, Topology, route_between_hosts

RouteEnds = tuple[int, int]
"""A route's ends, hosts by index; -1 is the relay."""

RELAY = -1


@dataclass(frozen=True)
class VirtualTopology:
    """A topology with virtual links.

    Args:
        physical: the network without virtual links.
        topology: the network with virtual links on the routes; virtual links come after the physical links.
        unlimited: the same links, with routes that omit the virtual links for TCP rate limits.
        links_by_fault: the virtual links that each fault takes down, by fault index.
    """

    physical: Topology
    topology: Topology
    unlimited: Topology
    links_by_fault: dict[int, tuple[int, ...]]


def with_virtual_links(experiment: Experiment) -> VirtualTopology:
    """Build an experiment's network, with the virtual links that the changes and faults need."""
    physical = experiment.topology.build(experiment.num_ranks)
    builder = _VirtualLinkBuilder(physical)
    links_by_fault = {
        i: builder.add_partition(fault) for i, fault in enumerate(experiment.faults) if fault.is_partition
    }
    for i, change in enumerate(experiment.changes):
        if isinstance(change, PacketLoss):
            builder.add_rate_limits(i, change)
    return VirtualTopology(
        physical=physical,
        topology=builder.topology(builder.partitions + builder.limits),
        unlimited=builder.topology(builder.partitions),
        links_by_fault=links_by_fault,
    )


def all_routes(topology: Topology) -> Iterator[tuple[RouteEnds, tuple[int, ...]]]:
    """Yield the ends and the links of every route, including the routes to and from the relay."""
    hosts = range(len(topology.hosts))
    for src in hosts:
        relayed = [(src, RELAY), (RELAY, src)] if topology.multicast == "relay" else []
        for ends in [*((src, dst) for dst in hosts if dst != src), *relayed]:
            yield ends, route_between_hosts(topology, *ends)


VirtualLinkRule = Callable[[int, int], tuple[int, ...]]
"""A function from `(src, dst)` host indices to the virtual links between the two hosts."""


class _VirtualLinkBuilder:
    """The virtual links added so far, with the rules for partitions (`partitions`) and for TCP's rates (`limits`)."""

    def __init__(self, physical: Topology) -> None:
        self._physical = physical
        self._links: list[Link] = []
        self.partitions: list[VirtualLinkRule] = []
        self.limits: list[VirtualLinkRule] = []

    def _add(self, name: str, bandwidth: float = math.inf) -> int:
        # A virtual link has no endpoints, because it does not move a message between nodes.
        self._links.append(Link(name, bandwidth, 0.0))
        return len(self._physical.links) + len(self._links) - 1

    def add_partition(self, fault: Fault) -> tuple[int, ...]:
        """Add an outgoing and an incoming link for each host on one side of a partition."""
        inside = dict.fromkeys(self._physical.host_of(rank) for rank in fault.ranks or ())
        out_of = {host: self._add(f"{self._physical.hosts[host]}.cut.out") for host in inside}
        into = {host: self._add(f"{self._physical.hosts[host]}.cut.in") for host in inside}

        def rule(src: int, dst: int) -> tuple[int, ...]:
            if (src in inside) == (dst in inside):
                return ()
            if src in inside:
                return (out_of[src],)
            return (into[dst],)

        self.partitions.append(rule)
        return (*out_of.values(), *into.values())

    def add_rate_limits(self, index: int, loss: PacketLoss) -> None:
        """Add a link to each lossy route, with the highest rate that TCP reaches between the two hosts."""
        physical = self._physical
        lossy = frozenset(links_matching("links", loss.links, physical))
        between = {}
        for ends, route in all_routes(physical):
            num_lossy = len(lossy.intersection(route))
            if not num_lossy:
                continue
            rate = loss.rate(num_lossy, 2 * physical.latency(route))
            if rate < math.inf:
                between[ends] = (self._add(f"loss{index}.{ends[0]}.{ends[1]}", rate),)
        self.limits.append(lambda src, dst: between.get((src, dst), ()))

    def topology(self, rules: Sequence[VirtualLinkRule]) -> Topology:
        """Return the topology whose routes include the virtual links of `rules`."""
        physical = self._physical
        if not rules:
            return physical

        def between(src: int, dst: int) -> tuple[int, ...]:
            if src == dst:
                return ()
            return tuple(link for rule in rules for link in rule(src, dst))

        def relay_route(host: int, is_upload: bool) -> tuple[int, ...]:  # noqa: FBT001 - the topology's signature
            # A relay in the network is outside each cut.
            relay = RELAY if physical.relay_host is None else physical.relay_host
            ends = (host, relay) if is_upload else (relay, host)
            return (*physical.relay_route(host, is_upload), *between(*ends))

        return replace(
            physical,
            links=(*physical.links, *self._links),
            route=lambda src, dst: (*physical.route(src, dst), *between(src, dst)),
            relay_route=relay_route,
        )
