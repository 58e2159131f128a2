"""All hosts on one wire, or in one radio cell."""

from __future__ import annotations

from psgdsim.base.parts.aliases import also_called
from psgdsim.base.units import Bandwidth, Duration
from psgdsim.topologies.base import Link, Multicast, Topology, TopologyPart, register_topology
from psgdsim.topologies.wiring import host_names, link_capacity

_MEDIUM = "medium"


@register_topology("shared_medium")
@also_called("bus")
def shared_medium(bandwidth: Bandwidth | None, latency: Duration, multicast: Multicast = "native") -> TopologyPart:
    """Put all hosts on one half-duplex medium, such as a bus or a radio channel.

    All messages share the bandwidth max-min fairly, regardless of the sender. A native multicast is one transmission
    that all receivers hear. The multicast relay is a station on the medium, so the relay's copies use the medium, too.

    Args:
        bandwidth: bandwidth of the medium, for all directions together; null for no limit.
        latency: one-way latency between two hosts.
        multicast: who copies a message to several hosts: `native`, the network; `relay`, one relay; `unicast`, the
            sender.
    """
    medium = Link(_MEDIUM, link_capacity(bandwidth), latency, _MEDIUM, _MEDIUM)

    def build(num_hosts: int) -> Topology:
        return Topology(
            hosts=host_names(num_hosts),
            links=(medium,),
            route=lambda src, dst: () if src == dst else (0,),
            multicast=multicast,
            relay_route=lambda _host, _is_upload: (0,),
            switches=(_MEDIUM,),
        )

    return TopologyPart(build, multicast)
