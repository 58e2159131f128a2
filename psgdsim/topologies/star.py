"""All hosts on one switch."""

from __future__ import annotations

from psgdsim.base.parts.aliases import RejectedAlias, also_called
from psgdsim.base.units import Bandwidth, Duration
from psgdsim.topologies.base import Link, Multicast, Topology, TopologyPart, register_topology
from psgdsim.topologies.wiring import host_names, link_capacity


@register_topology("star")
@also_called(
    "switch single_switch",
    keys={
        "upload uplink_bandwidth upload_bandwidth": "uplink",
        "downlink download downlink_bandwidth download_bandwidth": RejectedAlias(
            "hosts receive at bandwidth, and workers also send at it unless uplink is set", "bandwidth: $value"
        ),
    },
)
def star(
    bandwidth: Bandwidth | None, latency: Duration, multicast: Multicast = "unicast", uplink: Bandwidth | None = None
) -> TopologyPart:
    """Connect every host to one switch, which itself never limits traffic.

    A host sends and receives at its full rates at the same time. A message that is alone in the network takes latency +
    bits / bandwidth, or latency + bits / uplink from a worker with a lower `uplink`. Messages on the same host's link
    share the bandwidth max-min fairly. The multicast relay is in the switch, unless `hosts.kinds` assigns a relay host.

    Args:
        bandwidth: bandwidth of each host's link, per direction; null for no limit.
        latency: one-way latency between two hosts, half of it on either link.
        multicast: who copies a message to several hosts: `native`, the network; `relay`, one relay; `unicast`, the
            sender.
        uplink: bandwidth from each worker's host to the switch, which is lower on home and mobile links; null for
            `bandwidth`. A host with only servers sends at `bandwidth`.
    """
    rate = link_capacity(bandwidth)
    if uplink == 0:
        raise ValueError("uplink: expected more than 0 bit/s, or null for the same as bandwidth; got 0 bit/s")

    def build(num_hosts: int, num_server_hosts: int = 0) -> Topology:
        hosts = host_names(num_hosts)
        up_rates = [uplink or rate] * (num_hosts - num_server_hosts) + [rate] * num_server_hosts
        up = [Link(f"{host}.up", up_rates[i], latency / 2, host, "switch") for i, host in enumerate(hosts)]
        down = [Link(f"{host}.down", rate, latency / 2, "switch", host) for host in hosts]
        return Topology(
            hosts=hosts,
            links=(*up, *down),
            route=lambda src, dst: () if src == dst else (src, num_hosts + dst),
            multicast=multicast,
            relay_route=lambda host, is_upload: (host,) if is_upload else (num_hosts + host,),
            switches=("switch",),
        )

    return TopologyPart(build, multicast, build_with_servers=None if uplink is None else build)
