"""Arrival times of a set of flows that is known in advance."""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping
from functools import partial
from typing import Any

import numpy as np
from pydantic import ValidationError

from psgdsim.base.errors import PsgdsimError, format_value, name_hint
from psgdsim.core.network_model import TcpModel, tcp_model
from psgdsim.scenario.reading.diagnostics import convert_errors, scenario_error
from psgdsim.scenario.spec import read_spec
from psgdsim.scenario.yaml.document import YamlDocument
from psgdsim.sim.clock import VirtualClock
from psgdsim.sim.network.carriers import FluidCarrier
from psgdsim.sim.network.flow_table import Flow
from psgdsim.sim.network.link_stats import LinkOccupancy
from psgdsim.sim.network.max_min import Floats
from psgdsim.sim.network.paths import PathFactory
from psgdsim.sim.network.slow_start import SlowStart
from psgdsim.topologies.base import Topology, TopologyPart, topologies

FlowSpec = tuple[str, str, float, float]
"""`(src, dst, nbytes, start_time)`: hosts by name, bytes, seconds."""


def simulate_flows(
    topology: Topology | TopologyPart | Mapping[str, Any],
    flows: Iterable[FlowSpec],
    tcp: str | Mapping[str, Any] | TcpModel | None = "none",
    *,
    num_hosts: int | None = None,
) -> Floats:
    """Return the arrival times of flows that share a network max-min fairly.

    Args:
        topology: a network; or a part or its spec as in YAML, such as `{"kind": "custom", "hosts": [...], "switches":
            [...], "links": [{"src": ..., "dst": ..., "bandwidth": "1 Gbit/s", "latency": "50 us"}, ...]}`.
        flows: for each `(src, dst, nbytes, start_time)`, hosts by name, in bytes and seconds.
        tcp: TCP's corrections: `none`, `linux`, `cm02`, `lv08` or the settings of a `TcpModel`.
        num_hosts: the number of hosts, for a topology of any size; by default all hosts that the topology names.

    Returns:
        The time [s] at which each flow has arrived, in the order of `flows`.

    Raises:
        PsgdsimError: a host is unknown, a size or time is negative or not finite, or the spec is invalid.

    Example:
        >>> links = [{"src": "a", "dst": "b", "bandwidth": "8 kbit/s", "latency": "100 ms"}]
        >>> network = {"kind": "custom", "hosts": ["a", "b"], "links": links}
        >>> simulate_flows(network, [("a", "b", 1000, 0.0), ("a", "b", 500, 0.0)])
        array([1.6, 1.1])
    """
    network = _build_topology(topology, num_hosts)
    entries = _entry_times(network, flows, _parse_tcp(tcp))
    ends = np.full(len(entries), math.inf)
    bandwidths = [link.bandwidth for link in network.links]
    env = VirtualClock()
    carrier = FluidCarrier(
        env, bandwidths, (), lambda flow: ends.put(flow.owner, env.now), LinkOccupancy(len(bandwidths))
    )
    for time, flow in entries:
        env.call_at(time, partial(carrier.start, flow))
    env.run_until_idle()
    return ends


def _entry_times(network: Topology, flows: Iterable[FlowSpec], tcp: TcpModel | None) -> list[tuple[float, Flow]]:
    """Validate the flows and return the time at which each flow enters the network, after the latency."""
    bandwidth = [link.bandwidth for link in network.links]
    paths = PathFactory(bandwidth, [link.latency for link in network.links], tcp, network)
    hosts = {name: i for i, name in enumerate(network.hosts)}
    arrivals = []
    for i, (src, dst, nbytes, start) in enumerate(flows):
        for name in (src, dst):
            if name not in hosts:
                raise PsgdsimError(f"flow {i}: no host is called {format_value(name)}; {name_hint(name, hosts)}")
        if not (0 <= nbytes < math.inf and 0 <= start < math.inf):
            raise PsgdsimError(
                f"flow {i}: expected a size [byte] and a start [s] of at least 0; got {format_value(nbytes)} and "
                f"{format_value(start)}"
            )
        path = paths.between(network, hosts[src], hosts[dst])
        slow_start = SlowStart.for_tcp(tcp, bandwidth)  # each flow is a connection of its own
        nbits = 8.0 * nbytes
        wait = 0.0
        if slow_start is not None:
            wait = slow_start.extra_delay(path, nbits, start)
        arrivals.append((start + path.delay + wait, Flow(path._replace(delay=0.0), nbits, owner=i)))
    return arrivals


def _parse_tcp(tcp: str | Mapping[str, Any] | TcpModel | None) -> TcpModel | None:
    try:
        return tcp_model(tcp)
    except ValidationError as error:
        problems = [f"{'.'.join(map(str, detail['loc']))}: {detail['msg']}" for detail in error.errors()]
        raise PsgdsimError("; ".join(problems)) from None


def _build_topology(topology: Topology | TopologyPart | Mapping[str, Any], num_hosts: int | None) -> Topology:
    """Return the network that a spec or a part describes."""
    if isinstance(topology, Topology):
        return topology
    if isinstance(topology, Mapping):
        topology = _parse_topology(topology)
    if num_hosts is None:
        num_hosts = topology.max_hosts
    if num_hosts is None:
        raise PsgdsimError("num_hosts: required, because this topology has room for any number of hosts")
    return topology.build(num_hosts)


def _parse_topology(spec: Mapping[str, Any]) -> TopologyPart:
    try:
        part: TopologyPart = read_spec(topologies, spec).build()
    except ValidationError as error:
        data = {"topology": spec}
        details = [{**detail, "loc": ("topology", *detail["loc"])} for detail in error.errors()]
        raise scenario_error(convert_errors(details, data), YamlDocument(data=data)) from None  # type: ignore[arg-type]
    return part
