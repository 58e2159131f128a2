"""The preset `gloo` for strategies without collectives: Gloo pauses in an all-reduce, but not in a send."""

from __future__ import annotations

from typing import Final

from psgdsim.base.output.diagnostics import Diagnostic
from psgdsim.core.network_model import NetworkModel
from psgdsim.scenario.schema import Scenario
from psgdsim.strategies.base import Strategy

PLAIN_SENDS: Final = Diagnostic(
    "plain-sends",
    "network.tcp: gloo is simulated as linux, because Gloo pauses only in collectives, and this strategy sends single "
    "messages",
)


def simulated_network(scenario: Scenario, strategy: Strategy) -> NetworkModel:
    """Return the scenario's `network`, with `linux` in place of `gloo` for servers and gossip."""
    spec = scenario.strategy
    is_built_in = spec.part.is_built_in and scenario.script is None  # a script's strategy is only a stand-in
    is_gossip = is_built_in and not strategy.models.is_replicated and "algorithm" not in spec.parameters
    if scenario.network.tcp == "gloo" and (strategy.num_servers or is_gossip):
        return scenario.network.model_copy(update={"tcp": "linux"})
    return scenario.network


def network_notes(scenario: Scenario, strategy: Strategy) -> list[Diagnostic]:
    """Return `PLAIN_SENDS` if it applies."""
    return [] if simulated_network(scenario, strategy) == scenario.network else [PLAIN_SENDS]
