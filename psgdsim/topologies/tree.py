"""Hosts at the leaves of a tree of switches."""

from __future__ import annotations

from typing import Annotated

from pydantic import Field

from psgdsim.base.units import Bandwidth, Duration
from psgdsim.topologies.base import Multicast, Topology, TopologyPart, register_topology
from psgdsim.topologies.wiring import NodePath, TopologyBuilder, check_count, host_names, link_capacity


@register_topology("tree")
def tree(
    fan_out: Annotated[int, Field(ge=2, le=1000)],
    levels: Annotated[int, Field(ge=1, le=16)],
    bandwidth: Bandwidth | None,
    latency: Duration,
    multicast: Multicast = "unicast",
) -> TopologyPart:
    """Put the hosts at the leaves of a tree of switches.

    All links are equal, so bandwidth per host decreases towards the root. The multicast relay is in the root.

    Args:
        fan_out: switches or hosts below each switch.
        levels: levels of switches; there is room for fan_out^levels hosts.
        bandwidth: bandwidth of each link, per direction; null for no limit.
        latency: one-way latency of each link.
        multicast: who copies a message to several hosts: `native`, the network; `relay`, one relay; `unicast`, the
            sender.
    """
    rate, num_hosts = link_capacity(bandwidth), check_count(fan_out**levels, "levels")
    return TopologyPart(lambda _num_hosts: _build_tree(fan_out, levels, rate, latency, multicast), multicast, num_hosts)


def _build_tree(fan_out: int, levels: int, rate: float, latency: float, multicast: Multicast) -> Topology:
    """Return the tree with all its hosts."""
    hosts = host_names(fan_out**levels)
    names = [["root"], *([f"switch{level}.{i}" for i in range(fan_out**level)] for level in range(1, levels))]
    wiring = TopologyBuilder()
    for upper, lower in zip(names, [*names[1:], hosts], strict=True):
        for i, child in enumerate(lower):
            wiring.add_cable(upper[i // fan_out], child, rate, latency)

    def ancestors(host: int) -> list[str]:
        """Return the switches from a host up to the root."""
        return [names[level][host // fan_out ** (levels - level)] for level in reversed(range(levels))]

    def path(src: int, dst: int) -> NodePath:
        up, down = ancestors(src), ancestors(dst)
        turn = next(i for i in range(levels) if up[i] == down[i])
        return (hosts[src], *up[: turn + 1], *reversed(down[:turn]), hosts[dst])

    switches = tuple(name for level in names for name in level)
    return wiring.build(hosts, switches, path, multicast, lambda host: (hosts[host], *ancestors(host)))
