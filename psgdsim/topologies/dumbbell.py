"""Two stars joined by one cable."""

from __future__ import annotations

from psgdsim.base.units import Bandwidth, Duration
from psgdsim.topologies.base import Multicast, Topology, TopologyPart, register_topology
from psgdsim.topologies.wiring import NodePath, TopologyBuilder, host_names, link_capacity


@register_topology("dumbbell")
def dumbbell(
    bandwidth: Bandwidth | None,
    latency: Duration,
    bottleneck_bandwidth: Bandwidth | None,
    bottleneck_latency: Duration = 0.0,
    multicast: Multicast = "unicast",
) -> TopologyPart:
    """Connect two switches by a bottleneck link, with half of the hosts on each side.

    The first hosts are on the left; if the number of hosts is odd, the left side has one more. The multicast relay is
    in the left switch.

    Args:
        bandwidth: bandwidth of each host's link, per direction; null for no limit.
        latency: one-way latency of each host's link.
        bottleneck_bandwidth: bandwidth of the bottleneck, per direction; null for no limit.
        bottleneck_latency: one-way latency of the bottleneck.
        multicast: who copies a message to several hosts: `native`, the network; `relay`, one relay; `unicast`, the
            sender.
    """
    rate, bottleneck = link_capacity(bandwidth), link_capacity(bottleneck_bandwidth, "bottleneck_bandwidth")

    def build(num_hosts: int) -> Topology:
        hosts = host_names(num_hosts)
        sides = ["left" if 2 * i < num_hosts else "right" for i in range(num_hosts)]
        wiring = TopologyBuilder()
        for host, side in zip(hosts, sides, strict=True):
            wiring.add_cable(host, side, rate, latency)
        wiring.add_cable("left", "right", bottleneck, bottleneck_latency)

        def path(src: int, dst: int) -> NodePath:
            return (hosts[src], *dict.fromkeys((sides[src], sides[dst])), hosts[dst])

        def relay_path(host: int) -> NodePath:
            return (hosts[host], *dict.fromkeys((sides[host], "left")))

        return wiring.build(hosts, ("left", "right"), path, multicast, relay_path)

    return TopologyPart(build, multicast)
