"""A network written out link by link, in the scenario or in a file."""

from __future__ import annotations

import functools
from typing import Annotated

from pydantic import Field

from psgdsim.base.errors import format_value
from psgdsim.base.units import Bandwidth, Duration
from psgdsim.topologies.base import Multicast, Topology, TopologyPart, register_topology
from psgdsim.topologies.cables import LinkRow
from psgdsim.topologies.graph import Cable, NetworkGraph, suggest_name
from psgdsim.topologies.names import NodeName
from psgdsim.topologies.network_file import NetworkDescription, read_network
from psgdsim.topologies.wiring import link_capacity
from psgdsim.topologies.written import LinkDefaults, make_link_row


@register_topology("custom")
def custom(
    hosts: tuple[NodeName, ...] = (),
    links: tuple[Cable, ...] = (),
    switches: tuple[NodeName, ...] = (),
    multicast: Multicast = "unicast",
    file: Annotated[str, Field(min_length=1, max_length=4096)] | None = None,
    bandwidth: Annotated[Bandwidth, Field(gt=0)] | None = None,
    latency: Duration | None = None,
) -> TopologyPart:
    """Connect named hosts and switches by a list of links, in the scenario or in a file.

    A link listed once has the same bandwidth and latency in both directions. Listed once from a to b and once from b to
    a, it is one cable with separate values for each direction. Listed twice from a to b, it is two cables, whose names
    end in `#1` and `#2`.

    Messages take the route with the fewest links; ties go to the route that a message of 1 MB crosses first, and then
    to the route whose links are listed first. Hosts forward messages of others if that is the shortest route. Ranks are
    placed on the hosts in the listed order. The multicast relay is in the switch nearest to all
    hosts, or in the nearest host if there is no switch.

    A file has at most 8 MiB, 100,000 nodes and 100,000 links, and is one of these:

    - GraphML (`.graphml`): nodes are hosts, or switches if their attribute `role` is `switch`. Edges may have the
      attributes `bandwidth` and `latency`, texts with units, and `duplex`. Other attributes are ignored, misspelt ones
      are errors. In a directed graph an edge is one direction of a link; without an edge for the other direction there
      is none.
    - An edge list (`.edges`, `.edgelist`, `.csv`, `.tsv`, `.txt`): a table with the columns `src`, `dst`, `bandwidth`,
      `latency` and, if both directions share the bandwidth, `duplex` with the value `shared`; or what networkx writes.
      Any other column is an error, except for notes. Hosts are ordered by their first occurrence.

    Args:
        hosts: names of the hosts. With a file: those that get the first ranks, in this order.
        links: a list of `{src, dst, bandwidth, latency, duplex}`; `duplex` is `full` (default) or `shared`.
        switches: names of the switches. With a file: names or patterns, such as `leaf*`, of the nodes that are
            switches.
        multicast: who copies a message to several hosts: `native`, the network; `relay`, one relay; `unicast`, the
            sender.
        file: a GraphML file or an edge list, instead of links; relative to the working directory.
        bandwidth: default for links without a bandwidth; null for no limit.
        latency: default for links without a latency.
    """
    network = _load_network(hosts, links, switches, file, LinkDefaults(bandwidth, latency))
    graph = NetworkGraph((*network.hosts, *network.switches), network.rows, network.source)
    graph.check_connected(network.hosts)
    build = functools.partial(_build_topology, network, graph, multicast)
    return TopologyPart(build, multicast, len(network.hosts), has_written_names=True)


def _load_network(
    hosts: tuple[str, ...],
    links: tuple[Cable, ...],
    switches: tuple[str, ...],
    file: str | None,
    defaults: LinkDefaults,
) -> NetworkDescription:
    if file is not None:
        if links:
            raise ValueError("file: expected either a file or hosts and links; got a file and links")
        return _with_hosts_first(read_network(file, switches, defaults), hosts)
    if not hosts:
        raise ValueError("expected hosts and links, or a file (GraphML or an edge list); got neither")
    return NetworkDescription(
        hosts, switches, tuple(_cable_to_row(f"links: number {i}", cable, defaults) for i, cable in enumerate(links))
    )


def _with_hosts_first(network: NetworkDescription, hosts: tuple[str, ...]) -> NetworkDescription:
    """Return the network with `hosts` moved to the front of the host list."""
    others = {*network.hosts}
    for name in hosts:
        if name not in others:
            why = "it is listed twice" if name in network.hosts else suggest_name(name, network.hosts)
            raise ValueError(f"hosts: expected different hosts of the file; got {format_value(name)}; {why}")
        others.remove(name)
    return network._replace(hosts=(*hosts, *(name for name in network.hosts if name in others)))


def _cable_to_row(place: str, cable: Cable, defaults: LinkDefaults) -> LinkRow:
    values = {**cable, "duplex": cable.get("duplex") == "shared"}
    if "bandwidth" in cable:
        values["bandwidth"] = link_capacity(cable["bandwidth"], f"{place}: bandwidth")
    return make_link_row(place, (cable["src"], cable["dst"]), values, defaults)


def _build_topology(network: NetworkDescription, graph: NetworkGraph, multicast: Multicast, num_hosts: int) -> Topology:
    hosts = network.hosts
    if num_hosts > len(hosts):
        raise ValueError(f"hosts: expected at least {num_hosts}, one per rank; got {len(hosts)}")
    relay = functools.cache(lambda: graph.centre(network.switches or hosts, hosts))

    def relay_route(host: int, is_upload: bool) -> tuple[int, ...]:  # noqa: FBT001 - the contract
        return graph.route(hosts[host], relay()) if is_upload else graph.route(relay(), hosts[host])

    return Topology(
        hosts=hosts,
        links=tuple(graph.links),
        route=lambda src, dst: graph.route(hosts[src], hosts[dst]),
        multicast=multicast,
        relay_route=relay_route,
        switches=network.switches,
    )
