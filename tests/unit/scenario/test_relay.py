"""scenario.cluster.relay: between machines, a real run refuses a multicast that it cannot do."""

from __future__ import annotations

import pytest
from builders.scenarios import small_scenario, star

from psgdsim import scenario
from psgdsim.errors import ScenarioError
from psgdsim.scenario.cluster.hosts import load_hosts
from psgdsim.scenario.cluster.relay import check_multicast

WORKERS = "- a\n- b\n- c\n"
WITH_RELAY = WORKERS + "- {name: d, role: relay}\n"


@pytest.mark.parametrize(
    ("multicast", "hosts", "expected"),
    [
        ("unicast", WORKERS, None),
        ("relay", WITH_RELAY, None),
        ("native", None, None),
        ("native", WORKERS, "expected unicast on these machines, .* got native. For a relay .* role: relay"),
        ("relay", WORKERS, "expected unicast on these machines, .* got relay"),
        ("native", WITH_RELAY, "expected relay on these machines, .* got native.$"),
    ],
)
def test_machines_need_a_multicast_that_tcp_can_do(multicast, hosts, expected, tmp_path):
    resolved = scenario.read(small_scenario(topology=star("1 Gbit/s", "1 ms", multicast=multicast)))
    (tmp_path / "hosts.yaml").write_text(hosts or "")
    machines = hosts and load_hosts(tmp_path / "hosts.yaml")
    if expected is None:
        assert check_multicast(resolved, machines) is None
    else:
        with pytest.raises(ScenarioError, match=f"topology.multicast: {expected}"):
            check_multicast(resolved, machines)
