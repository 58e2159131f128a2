"""The topology interface: hosts and switches joined by directed links, with a route between any two hosts."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import cached_property
from typing import Literal

from psgdsim.base.parts.registry import PartRegistry
from psgdsim.topologies.link_names import LinkNames
from psgdsim.topologies.other_names import NAMES

Multicast = Literal["native", "relay", "unicast"]
"""How one payload reaches several ranks.

- `native`: the network copies the payload in transit, so each link of the tree carries one copy.
- `relay`: the whole payload is uploaded once; a relay, in the network or on a host of `hosts.kinds`, sends the copies.
- `unicast`: the sender sends a copy to each receiver, all at the same time.
"""


@dataclass(frozen=True, slots=True)
class Link:
    """One direction of a cable, or a medium that both directions share.

    Args:
        name: the name in reports.
        bandwidth: the capacity [bit/s]; infinite if there is no limit.
        latency: the one-way propagation delay [s].
        src: the source host or switch; for a shared medium, the medium's name.
        dst: the destination host or switch; for a shared medium, the medium's name.
    """

    name: str
    bandwidth: float
    latency: float
    src: str = ""
    dst: str = ""


def _default_host_of(rank: int) -> int:
    return rank


@dataclass(frozen=True)
class Topology:
    """A network. Rank i runs on host i unless `host_of` says otherwise.

    Args:
        hosts: the names of the hosts.
        links: all links, which routes refer to by index.
        route: `(src, dst)` hosts by index -> the links that a message crosses, in order; from a host to itself the
            loopback links, or none.
        multicast: how one payload reaches several hosts.
        relay_route: `(host, is_upload)` -> the links between a host and the relay; needed for `relay`.
        switches: the names of the switches.
        grid: the dimensions of the grid of hosts, in row-major order; empty if there is no grid.
        host_of: rank -> host index.
        speeds: the relative compute speed of each host; empty if all have speed 1.
        between_hosts: if ranks have dedicated links, the network without the per-rank links. Routes then differ between
            the ranks of a host, so `hosts` repeats the host's name for each rank, and `host_of` gives that index.
        twins: pairs of a switch and the name of its ECMP group, the switches among which a hash chooses a route.
        relay_host: the host that runs the relay, by index; None if the relay is in the network.
    """

    hosts: tuple[str, ...]
    links: tuple[Link, ...]
    route: Callable[[int, int], tuple[int, ...]]
    multicast: Multicast
    relay_route: Callable[[int, bool], tuple[int, ...]]
    switches: tuple[str, ...] = ()
    grid: tuple[int, ...] = ()
    host_of: Callable[[int], int] = _default_host_of
    speeds: tuple[float, ...] = ()
    between_hosts: Topology | None = None
    twins: tuple[tuple[str, str], ...] = ()
    relay_host: int | None = None

    @property
    def by_host(self) -> Topology:
        """The network in which each host appears once, and `host_of` is equal for all ranks of a host."""
        return self.between_hosts or self

    @cached_property
    def names(self) -> LinkNames:
        """The index of links by name."""
        return LinkNames(link.name for link in self.links)

    def speed(self, rank: int) -> float:
        """Return the relative compute speed of a rank."""
        return self.speeds[self.host_of(rank)] if self.speeds else 1.0

    def tree(self, src: int, dsts: Iterable[int]) -> tuple[int, ...]:
        """Return the links that a native multicast crosses, each once.

        The result is the union of the routes, except that each host or switch is entered only once. The payload is
        copied where the routes diverge, and equal-cost routes cause no duplicates.
        """
        crossed: dict[int, None] = {}
        reached: set[str] = set()
        for dst in dsts:
            route = self.route(src, dst)
            entered = self.entered(src, route)
            known = max((i for i, name in enumerate(entered, start=1) if name in reached), default=0)
            crossed.update(dict.fromkeys(route[known:]))
            reached.update(name for name in entered[known:] if name)
        return tuple(crossed)

    def entered(self, src: int, route: Iterable[int]) -> list[str]:
        """Return the node that each link of a route enters: a host, a switch, a medium, or "" if the link names none.

        Args:
            src: the host where the route begins, by index.
            route: links by index.
        """
        names, name = [], self.hosts[src]
        for link in (self.links[index] for index in route):
            name = link.src if link.dst == name else link.dst
            names.append(name)
        return names

    def latency(self, route: Iterable[int]) -> float:
        """Return the latency of a route [s]."""
        return sum(self.links[link].latency for link in route)

    def bandwidth(self, route: Iterable[int]) -> float:
        """Return the bottleneck bandwidth of a route [bit/s]; infinite without a limit."""
        return min((self.links[link].bandwidth for link in route), default=math.inf)


def route_between_hosts(topology: Topology, src: int, dst: int) -> tuple[int, ...]:
    """Return the links between two hosts, of which one may be -1 for the relay."""
    return topology.relay_route(max(src, dst), dst < 0) if min(src, dst) < 0 else topology.route(src, dst)


def route_between_ranks(topology: Topology, src: int, dst: int) -> tuple[int, ...]:
    """Return the links between two ranks, of which one may be -1 for the relay."""
    return route_between_hosts(topology, *(rank if rank < 0 else topology.host_of(rank) for rank in (src, dst)))


@dataclass(frozen=True)
class TopologyPart:
    """The result of a topology factory; builds a `Topology` once the number of hosts is known.

    Args:
        build: number of hosts -> the network.
        multicast: as in `Topology`.
        max_hosts: the maximum number of hosts, or None for any number.
        limit: if `max_hosts` is None, the largest number of hosts that may be built; None if the topology's size grows
            only linearly with the hosts.
        has_written_names: whether the user wrote the names of hosts and switches; a run warns if two are almost alike.
        build_with_servers: `(num_hosts, num_server_hosts)` -> the network whose last hosts run only servers; None if
            such hosts have the same links as in `build`.
    """

    build: Callable[[int], Topology]
    multicast: Multicast
    max_hosts: int | None = None
    limit: int | None = None
    has_written_names: bool = False
    build_with_servers: Callable[[int, int], Topology] | None = None


topologies = PartRegistry("topology", product=TopologyPart, names=NAMES)
register_topology = topologies.register
