"""The keys of the clock that a scenario sets, but that have no effect given the other keys."""

from __future__ import annotations

from collections.abc import Iterator

from psgdsim.base.output.diagnostics import Diagnostic, no_effect
from psgdsim.scenario.schema import Scenario
from psgdsim.topologies.placement import Loopback
from psgdsim.topologies.roles import RELAY


def idle_key_warnings(scenario: Scenario) -> Iterator[Diagnostic]:
    """Yield a warning for each such key; not an error, because one description of machines serves all methods."""
    strategy, hosts, has_servers = scenario.strategy, scenario.hosts, scenario.num_servers > 0
    yield from _ring_key_warnings(scenario)
    yield from _proximal_warnings(scenario)
    if not has_servers:
        is_of_machines = bool(hosts.kinds)  # as in a calibration, which serves all strategies
        is_set = {
            "server_rate": isinstance(scenario.server_rate, float) and not is_of_machines,
            "hosts.servers": hosts.servers != "own",
        }
        yield from (no_effect(key, f"with {strategy.kind}, which has no server") for key in is_set if is_set[key])
    shares_hosts = hosts.ranks_per_host > 1 or (has_servers and hosts.servers == "beside")
    shares_hosts |= any((kind.ranks or 1) > 1 for kind in hosts.kinds)
    states_link = not hosts.link_within.is_free and hosts.link_within != Loopback()
    if states_link and not shares_hosts:
        yield no_effect("hosts.loopback", "with one rank per host: set hosts.ranks_per_host")
    if hosts.kinds:
        yield from _host_kind_warnings(scenario)


def _proximal_warnings(scenario: Scenario) -> Iterator[Diagnostic]:
    """Warn of a proximal term in rounds of one step; not an error, because a sweep over the steps may begin at 1."""
    keys = scenario.strategy.parameters
    steps = keys.get("local_steps") or (keys.get("local_epochs") if keys.get("full_batch") else None)
    if keys.get("proximal") and steps == 1:
        yield no_effect("strategy.proximal", "with one local step, which begins at the server's model")


def _host_kind_warnings(scenario: Scenario) -> Iterator[Diagnostic]:
    hosts, topology = scenario.hosts, scenario.topology
    multicast = topology.build().multicast
    if multicast != "relay" and any(RELAY in kind.role for kind in hosts.kinds):
        yield Diagnostic(
            "no-effect",
            f"hosts.kinds: the role relay has no effect with topology.multicast: {multicast}; set that to relay",
            "hosts.kinds",
        )
    used = hosts.layout(scenario.num_ranks, scenario.num_servers, multicast).kinds
    has_bandwidth = topology.kind == "star" and topology.parameters["bandwidth"] is not None
    if has_bandwidth and len(used) > 1 and all(kind.uplink and kind.downlink for kind in used):
        yield Diagnostic(
            "no-effect",
            "topology.bandwidth has no effect, because hosts.kinds has the uplink and the downlink of each host",
            "topology.bandwidth",
        )


def _ring_key_warnings(scenario: Scenario) -> Iterator[Diagnostic]:
    """Warn about ring keys where no ring is used. With `shard`, any algorithm accepts the keys for the groups."""
    parameters, shard = scenario.strategy.parameters, scenario.strategy.build().models.shard
    if shard is None or shard.group_size(scenario.world_size) > 1 or parameters.get("replicas", 1) > 1:
        return
    if (algorithm := parameters.get("algorithm", "ring")) != "ring":
        keys = [key for key in ("chunk", "channels") if parameters.get(key) is not None]
        yield from (no_effect(f"strategy.{key}", f"with algorithm {algorithm} and groups of one rank") for key in keys)
