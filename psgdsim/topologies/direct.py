"""Direct networks without switches: ring, full mesh and torus. Intermediate hosts forward messages."""

from __future__ import annotations

import math
from collections.abc import Sequence
from itertools import combinations
from typing import Annotated, Final

from pydantic import Field

from psgdsim.base.parts.aliases import RejectedAlias, also_called
from psgdsim.base.units import Bandwidth, Duration
from psgdsim.topologies.base import Multicast, Topology, TopologyPart, register_topology
from psgdsim.topologies.wiring import NodePath, TopologyBuilder, check_count, host_names, link_capacity, pick_ecmp_route

Extent = Annotated[int, Field(ge=1, le=100_000)]

MAX_MESH_HOSTS: Final = 2000
"""The maximum number of hosts in a full mesh: 4 million links, which need 1 to 2 GB."""


@register_topology("ring")
def ring(bandwidth: Bandwidth | None, latency: Duration, multicast: Multicast = "unicast") -> TopologyPart:
    """Connect each host to the next, and the last to the first.

    Messages take the shorter way round; if both are equal, a hash of source and destination decides. The multicast
    relay is beside host 0.

    Args:
        bandwidth: bandwidth of each link, per direction; null for no limit.
        latency: one-way latency of each link.
        multicast: who copies a message to several hosts: `native`, the network; `relay`, one relay; `unicast`, the
            sender.
    """
    rate = link_capacity(bandwidth)
    return TopologyPart(lambda num_hosts: _build_torus((num_hosts,), rate, latency, multicast, ()), multicast)


@register_topology("torus")
@also_called(
    keys={"shape": "dims", "rows cols columns": RejectedAlias("list the hosts along each dimension", "dims: [2, 4]")}
)
def torus(
    dims: Annotated[Sequence[Extent], Field(min_length=1, max_length=8)],
    bandwidth: Bandwidth | None,
    latency: Duration,
    multicast: Multicast = "unicast",
) -> TopologyPart:
    """Connect the hosts in a grid whose rows are closed to rings, as in many supercomputers.

    Host i has the coordinates of i in row-major order. Messages travel along the first dimension, then along the
    second, and so on (dimension-order routing; Dally and Towles, "Principles and Practices of Interconnection
    Networks", 2004, chapter 8), each time the shorter way round; if both are equal, a hash of source and destination
    decides. The multicast relay is beside host 0.

    Args:
        dims: hosts along each dimension; [4, 4] has room for 16.
        bandwidth: bandwidth of each link, per direction; null for no limit.
        latency: one-way latency of each link.
        multicast: who copies a message to several hosts: `native`, the network; `relay`, one relay; `unicast`, the
            sender.
    """
    sizes, rate = tuple(dims), link_capacity(bandwidth)
    num_hosts = check_count(math.prod(sizes), "dims")
    return TopologyPart(lambda _num_hosts: _build_torus(sizes, rate, latency, multicast, sizes), multicast, num_hosts)


@register_topology("full_mesh")
@also_called("fully_connected complete all_to_all")
def full_mesh(bandwidth: Bandwidth | None, latency: Duration, multicast: Multicast = "unicast") -> TopologyPart:
    """Connect every pair of hosts by a link of its own, for at most 2,000 hosts.

    The multicast relay is beside host 0.

    Args:
        bandwidth: bandwidth of each link, per direction; null for no limit.
        latency: one-way latency of each link.
        multicast: who copies a message to several hosts: `native`, the network; `relay`, one relay; `unicast`, the
            sender.
    """
    rate = link_capacity(bandwidth)

    def build(num_hosts: int) -> Topology:
        hosts = host_names(num_hosts)
        wiring = TopologyBuilder()
        for a, b in combinations(hosts, 2):
            wiring.add_cable(a, b, rate, latency)

        def path(src: int, dst: int) -> NodePath:
            return (hosts[src], hosts[dst])

        return wiring.build(hosts, (), path, multicast, lambda host: path(host, 0) if host else hosts[:1])

    return TopologyPart(build, multicast, limit=MAX_MESH_HOSTS)


def _build_torus(
    sizes: tuple[int, ...], rate: float, latency: float, multicast: Multicast, grid: tuple[int, ...]
) -> Topology:
    """Return a torus with the given sizes."""
    hosts = host_names(math.prod(sizes))
    strides = tuple(math.prod(sizes[axis + 1 :]) for axis in range(len(sizes)))
    wiring = TopologyBuilder()
    for host in range(len(hosts)):
        for size, stride in zip(sizes, strides, strict=True):
            if size > 1:
                wiring.add_cable(hosts[host], hosts[_neighbour_host(host, size, stride, 1)], rate, latency)

    def path(src: int, dst: int) -> NodePath:
        names, host = [hosts[src]], src
        for axis, (size, stride) in enumerate(zip(sizes, strides, strict=True)):
            ahead = (dst // stride - src // stride) % size
            is_backward = 2 * ahead > size or (2 * ahead == size and pick_ecmp_route(2, src, dst, axis) == 1)
            for _ in range(size - ahead if is_backward else ahead):
                host = _neighbour_host(host, size, stride, -1 if is_backward else 1)
                names.append(hosts[host])
        return names

    return wiring.build(hosts, (), path, multicast, lambda host: path(host, 0), grid)


def _neighbour_host(host: int, size: int, stride: int, step: int) -> int:
    """Return the host one step away along the dimension of this size and stride."""
    coordinate = host // stride % size
    return host + ((coordinate + step) % size - coordinate) * stride
