"""The location of a real run's multicast relay, and the matching simulation settings.

TCP has no multicast. A relay on a machine with an ordinary link is slower than none, because all copies cross that one
link. So between machines the senders make the copies, unless the user names a relay.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from psgdsim.base.errors import ScenarioError
from psgdsim.core.trace import Outcome
from psgdsim.scenario.cluster.hosts import HostsFile
from psgdsim.scenario.schema import Scenario
from psgdsim.topologies.roles import RELAY

COORDINATOR_MACHINE: Final = "the coordinator's machine"

LOOPBACK_NAMES: Final = ("127.0.0.1", "::1", "localhost")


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


def check_multicast(scenario: Scenario, hosts: HostsFile | None) -> None:
    """Raise `ScenarioError` if a real run between machines would copy multicasts otherwise than its simulation."""
    real = scenario.real
    multicast = scenario.topology.build().multicast
    if hosts is None:
        is_on_machines = real.processes == "manual" and real.host not in LOOPBACK_NAMES
    else:
        is_on_machines = len({host.name for host in hosts.hosts}) > 1
    if multicast == "unicast" or real.emulate != "none" or not is_on_machines:
        return
    has_relay = relay_machine(scenario, hosts) is not None
    if multicast == "relay" and has_relay:
        return
    naming = "set real.relay: local" if hosts is None else f"give a machine role: relay in {hosts.source}"
    raise ScenarioError(
        f"topology.multicast: expected {'relay' if has_relay else 'unicast'} on these machines, because TCP has no "
        f"multicast; got {multicast}." + ("" if has_relay else f" For a relay on a much faster link, {naming}")
    )


def relay_warnings(scenario: Scenario, hosts: HostsFile | None, outcome: Outcome) -> Iterator[str]:
    """Yield a warning if a relay was named in vain, or if the scenario does not know its link."""
    multicast = scenario.topology.build().multicast
    is_named = scenario.real.relay is not None or (hosts is not None and hosts.relay is not None)
    if is_named and multicast == "unicast":
        yield "the relay that you named was not started: set topology.multicast to relay, instead of unicast"
    has_copies = any(report.relay_nbytes and report.remote_nbytes for report in outcome.reports)
    has_link = any(RELAY in kind.role for kind in scenario.hosts.kinds)
    if outcome.relay is not None and has_copies and not has_link and scenario.real.emulate == "none":
        yield (
            f"all copies of multicasts crossed the link of the relay on {outcome.relay}, so a simulation predicts this "
            "run with that host in hosts.kinds: {count: 1, role: relay}"
        )
