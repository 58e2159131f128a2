"""The network that a scenario's messages meet: the preset of TCP, and the links on which a server takes turns."""

from __future__ import annotations

from itertools import permutations
from typing import Final

from psgdsim.core.network_model import NetworkModel
from psgdsim.scenario.building.ring_chunks import ring_library
from psgdsim.scenario.schema import Scenario
from psgdsim.scenario.script import script_backend
from psgdsim.strategies.base import Strategy
from psgdsim.topologies.base import Topology, TopologyPart

MIN_WAN_LATENCY: Final = 0.5e-3
"""A route with less is within a data centre [s]."""

MAX_SAMPLED_RANKS: Final = 16
"""The routes to this many ranks stand for all."""


def simulated_network(scenario: Scenario, strategy: Strategy, topology: TopologyPart) -> NetworkModel:
    """Return the scenario's `network`, with the preset of TCP that applies to this strategy."""
    network = scenario.network
    if network.tcp == "auto":
        return network.model_copy(update={"tcp": _preset_of_carrier(scenario, strategy, topology)})
    if network.tcp == "gloo" and _sends_single_messages(scenario, strategy):  # Gloo pauses only in collectives
        return network.model_copy(update={"tcp": "linux"})
    return network


def _preset_of_carrier(scenario: Scenario, strategy: Strategy, topology: TopologyPart) -> str:
    if scenario.network.model != "fluid":
        return "none"
    carrier = _carrier(scenario, strategy)
    if carrier == "nccl" and not leaves_site(topology.build(scenario.num_ranks), scenario.num_ranks):
        return "none"  # RDMA
    return "warm" if carrier == "tcp" else carrier


def _carrier(scenario: Scenario, strategy: Strategy) -> str:
    """Return what carries the messages: psgdsim's own `tcp`, `gloo` or `nccl`."""
    if scenario.script is not None:
        return script_backend(scenario)
    return "tcp" if _sends_single_messages(scenario, strategy) else ring_library(scenario) or "tcp"


def _sends_single_messages(scenario: Scenario, strategy: Strategy) -> bool:
    """Return whether a strategy has a server or gossips, and so uses no collectives."""
    spec = scenario.strategy
    is_built_in = spec.part.is_built_in and scenario.script is None  # a script's strategy is only a stand-in
    is_gossip = is_built_in and not strategy.models.is_replicated and "algorithm" not in spec.parameters
    return bool(strategy.num_servers) or is_gossip


def _sampled_hosts(topology: Topology, num_ranks: int) -> set[int]:
    ranks = (i * (num_ranks - 1) // (MAX_SAMPLED_RANKS - 1) for i in range(MAX_SAMPLED_RANKS))
    return set(map(topology.host_of, ranks))


def leaves_site(topology: Topology, num_ranks: int) -> bool:
    """Return whether some ranks are further apart than within a data centre."""
    hosts = _sampled_hosts(topology, num_ranks)
    return any(topology.latency(topology.route(src, dst)) >= MIN_WAN_LATENCY for src in hosts for dst in hosts)


def window_limit(topology: Topology, num_ranks: int, window: float) -> float | None:
    """Return the lowest rate at which a window [byte] holds a route below its bandwidth [bit/s]; None if none."""
    routes = [topology.route(*pair) for pair in permutations(_sampled_hosts(topology, num_ranks), 2)]
    rates = [(8 * window / (2 * topology.latency(route)), route) for route in routes if topology.latency(route)]
    return min((rate for rate, route in rates if rate < topology.bandwidth(route)), default=None)


def reply_links(topology: Topology, server: int, world_size: int) -> tuple[int, ...]:
    """Return the links that all of a server's messages to workers on other hosts cross."""
    network = topology.by_host
    home = network.host_of(server)
    routes = [set(network.route(home, host)) for host in _sampled_hosts(network, world_size) - {home}]
    return tuple(sorted(set.intersection(*routes))) if routes else ()
