"""All hosts on one switch."""

from __future__ import annotations

from psgdsim.base.names import also_called
from psgdsim.base.units import Bandwidth, Duration
from psgdsim.topologies.base import Link, Multicast, Topology, TopologyPart, register_topology
from psgdsim.topologies.wiring import capacity, host_names


@register_topology("star")
@also_called("switch single_switch")
def star(bandwidth: Bandwidth | None, latency: Duration, multicast: Multicast = "unicast") -> TopologyPart:
    """Connect every host to one switch, which itself never limits traffic.

    A host sends and receives at full bandwidth at the same time. A message that is alone in the network takes latency +
    bits / bandwidth; messages on the same host's link share it max-min fairly. The multicast relay is in the switch.

    Args:
        bandwidth: bandwidth of each host's link, per direction; null for no limit.
        latency: one-way latency between two hosts, half of it on either link.
        multicast: who copies a message to several hosts: `native`, the network; `relay`, one relay; `unicast`, the
            sender.
    """
    rate = capacity(bandwidth)

    def build(num_hosts: int) -> Topology:
        hosts = host_names(num_hosts)
        up = [Link(f"{host}.up", rate, latency / 2, host, "switch") for host in hosts]
        down = [Link(f"{host}.down", rate, latency / 2, "switch", host) for host in hosts]
        return Topology(
            hosts=hosts,
            links=(*up, *down),
            route=lambda src, dst: () if src == dst else (src, num_hosts + dst),
            multicast=multicast,
            relay_route=lambda host, is_upload: (host,) if is_upload else (num_hosts + host,),
            switches=("switch",),
        )

    return TopologyPart(build, multicast)
