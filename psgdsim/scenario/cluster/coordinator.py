"""The distance between the workers and the coordinator."""

from __future__ import annotations

from psgdsim.scenario.schema import Scenario
from psgdsim.topologies.base import Topology


def vote_latencies(scenario: Scenario, topology: Topology) -> list[tuple[float, float]]:
    """Return each worker's latency to the coordinator and back, as a pair [s]."""
    if (latency := scenario.real.coordinator_latency) is not None:
        return [(latency, latency)] * scenario.world_size
    home, hosts = topology.host_of(0), map(topology.host_of, range(scenario.world_size))
    return [(topology.latency(topology.route(at, home)), topology.latency(topology.route(home, at))) for at in hosts]
