"""The location of a real run's multicast relay, and the matching simulation settings.

TCP has no multicast. A relay on a machine with an ordinary link is slower than none, because all copies cross that one
link. So between machines the senders make the copies, unless the user names a relay.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from psgdsim.core.trace import Outcome
from psgdsim.scenario.cluster.hosts import HostsFile
from psgdsim.scenario.schema import Scenario
from psgdsim.topologies.roles import RELAY

COORDINATOR_MACHINE: Final = "the coordinator's machine"


def relay_machine(scenario: Scenario, hosts: HostsFile | None) -> str | None:
    """Return the name of the machine that runs the relay; None if the senders make the copies."""
    real = scenario.real
    if scenario.topology.build().multicast == "unicast":
        return None
    if hosts is not None and hosts.relay is not None:
        return hosts.relay.name
    is_one_machine = hosts is None and real.processes == "local"
    # Emulation gives the relay the links of the scenario, wherever it runs.
    return COORDINATOR_MACHINE if is_one_machine or real.relay == "local" or real.emulate != "none" else None


def relay_warnings(scenario: Scenario, hosts: HostsFile | None, outcome: Outcome) -> Iterator[str]:
    """Yield warnings if a real run between machines copied multicasts differently from its simulation."""
    multicast = scenario.topology.build().multicast
    is_named = scenario.real.relay is not None or (hosts is not None and hosts.relay is not None)
    if is_named and multicast == "unicast":
        yield "the relay that you named was not started: set topology.multicast to relay, instead of unicast"
    has_copies = any(report.relay_nbytes and report.remote_nbytes for report in outcome.reports)
    if not has_copies or scenario.real.emulate != "none":
        return
    if outcome.relay is None:
        naming = "set real.relay: local" if hosts is None else f"give it role: relay in {hosts.source}"
        machine = COORDINATOR_MACHINE if hosts is None else "a machine"
        yield (
            f"the senders copied their multicasts, so a simulation predicts this run with topology.multicast: unicast, "
            f"not {multicast}. If {machine} has a much faster link, {naming}"
        )
    elif multicast != "relay" or not any(RELAY in kind.role for kind in scenario.hosts.kinds):
        yield (
            f"all copies of multicasts crossed the link of the relay on {outcome.relay}, so a simulation predicts this "
            "run with topology.multicast: relay, and with that host in hosts.kinds: {count: 1, role: relay}"
        )
