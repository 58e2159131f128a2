"""Data-centre networks with many equal-cost routes between two hosts: leaf-spine and fat-tree."""

from __future__ import annotations

from dataclasses import replace
from typing import Annotated

from pydantic import Field

from psgdsim.base.parts.aliases import also_called
from psgdsim.base.units import Bandwidth, Duration
from psgdsim.topologies.base import Multicast, Topology, TopologyPart, register_topology
from psgdsim.topologies.wiring import NodePath, TopologyBuilder, check_count, host_names, link_capacity, pick_ecmp_route

Count = Annotated[int, Field(ge=1, le=10_000)]
Oversubscription = Annotated[float, Field(ge=1, le=1000)]


@register_topology("leaf_spine")
@also_called("spine_leaf")
def leaf_spine(
    leaves: Count,
    spines: Count,
    hosts_per_leaf: Count,
    bandwidth: Bandwidth | None,
    latency: Duration,
    oversubscription: Oversubscription = 1.0,
    multicast: Multicast = "unicast",
) -> TopologyPart:
    """Connect every leaf switch, which has the hosts, to every spine switch.

    A hash of source and destination selects the spine for a message between two leaves (ECMP). The multicast relay is
    in the first spine.

    Args:
        leaves: number of leaf switches.
        spines: number of spine switches.
        hosts_per_leaf: hosts on each leaf.
        bandwidth: bandwidth of each host's link, per direction; null for no limit.
        latency: one-way latency of each link.
        oversubscription: ratio of the bandwidth of a leaf's hosts to that of its links to the spines.
        multicast: who copies a message to several hosts: `native`, the network; `relay`, one relay; `unicast`, the
            sender.
    """
    rate, num_hosts = link_capacity(bandwidth), check_count(leaves * hosts_per_leaf, "hosts_per_leaf")
    check_count(leaves * spines, "spines", "links between switches")
    uplink = rate * hosts_per_leaf / (spines * oversubscription)
    rates = (rate, uplink)
    shape = (leaves, spines, hosts_per_leaf)
    return TopologyPart(lambda _num_hosts: _build_leaf_spine(shape, rates, latency, multicast), multicast, num_hosts)


def _build_leaf_spine(
    shape: tuple[int, int, int], rates: tuple[float, float], latency: float, multicast: Multicast
) -> Topology:
    """Build the network; `rates` are the bandwidths of host links and of links between switches."""
    num_leaves, num_spines, per_leaf = shape
    hosts = host_names(num_leaves * per_leaf)
    leaves, spines = [f"leaf{i}" for i in range(num_leaves)], [f"spine{i}" for i in range(num_spines)]
    wiring = TopologyBuilder()
    for i, host in enumerate(hosts):
        wiring.add_cable(host, leaves[i // per_leaf], rates[0], latency)
    for leaf in leaves:
        for spine in spines:
            wiring.add_cable(leaf, spine, rates[1], latency)

    def path(src: int, dst: int) -> NodePath:
        up, down = src // per_leaf, dst // per_leaf
        if up == down:
            return (hosts[src], leaves[up], hosts[dst])
        return (hosts[src], leaves[up], spines[pick_ecmp_route(num_spines, src, dst)], leaves[down], hosts[dst])

    def relay_path(host: int) -> NodePath:
        return (hosts[host], leaves[host // per_leaf], spines[0])

    topology = wiring.build(hosts, (*spines, *leaves), path, multicast, relay_path)
    return replace(topology, twins=tuple((spine, "spine") for spine in spines))


@register_topology("fat_tree")
def fat_tree(
    k: Annotated[int, Field(ge=2, le=72, multiple_of=2)],
    bandwidth: Bandwidth | None,
    latency: Duration,
    oversubscription: Oversubscription = 1.0,
    multicast: Multicast = "unicast",
) -> TopologyPart:
    """Build a three-level fat-tree of switches with k ports (Al-Fares, Loukissas and Vahdat, SIGCOMM 2008).

    There are k pods with k/2 edge and k/2 aggregation switches each, and (k/2)^2 core switches. Messages turn at the
    lowest common level; a hash of source and destination selects one of the equal routes (ECMP). The multicast relay is
    in the first core switch.

    Args:
        k: ports of each switch, an even number; there is room for k^3 / 4 hosts.
        bandwidth: bandwidth of each host's link, per direction; null for no limit.
        latency: one-way latency of each link.
        oversubscription: how many times slower the links between switches are than those of hosts; 1 for full bisection
            bandwidth.
        multicast: who copies a message to several hosts: `native`, the network; `relay`, one relay; `unicast`, the
            sender.
    """
    rate = link_capacity(bandwidth)
    rates = (rate, rate / oversubscription)
    return TopologyPart(lambda _num_hosts: _build_fat_tree(k // 2, rates, latency, multicast), multicast, k**3 // 4)


def _build_fat_tree(half: int, rates: tuple[float, float], latency: float, multicast: Multicast) -> Topology:
    """Return the fat-tree of switches with `2 * half` ports; `rates` as in `_build_leaf_spine`."""
    pod = half * half
    hosts = host_names(2 * half * pod)
    edges, aggregations = ([f"{kind}{i}" for i in range(2 * pod)] for kind in ("edge", "aggregation"))
    cores = [f"core{i}" for i in range(pod)]
    wiring = TopologyBuilder()
    for i, host in enumerate(hosts):
        wiring.add_cable(host, edges[i // half], rates[0], latency)
    for i in range(2 * pod):
        for lane in range(half):
            wiring.add_cable(edges[i], aggregations[i // half * half + lane], rates[1], latency)
        for j in range(half):
            wiring.add_cable(aggregations[i], cores[i % half * half + j], rates[1], latency)

    def path_up(host: int, lane: int) -> NodePath:
        """Return the path from a host to its pod's aggregation switch with index `lane`."""
        return (hosts[host], edges[host // half], aggregations[host // pod * half + lane])

    def path(src: int, dst: int) -> NodePath:
        if src // half == dst // half:
            return (hosts[src], edges[src // half], hosts[dst])
        lane = pick_ecmp_route(half, src, dst)
        if src // pod == dst // pod:
            return (*path_up(src, lane), *reversed(path_up(dst, lane)[:2]))
        core = cores[lane * half + pick_ecmp_route(half, src, dst, 1)]
        return (*path_up(src, lane), core, *reversed(path_up(dst, lane)))

    topology = wiring.build(
        hosts, (*cores, *aggregations, *edges), path, multicast, lambda host: (*path_up(host, 0), cores[0])
    )
    pod_groups = [(switch, f"pod{i // half}") for i, switch in enumerate(aggregations)]
    return replace(topology, twins=(*pod_groups, *((core, "core") for core in cores)))
