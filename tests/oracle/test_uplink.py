"""A star's `uplink` against closed forms, and against a change that slows the same links."""

import pytest
from builders.scenarios import star

import psgdsim
from psgdsim import scenario
from psgdsim.base.errors import ScenarioError
from psgdsim.report.fidelity.job import unknowns
from psgdsim.report.run_setup import network_name
from psgdsim.scenario.experiment import placed_topology

EVEN = star("80 Mbit/s", "1 ms", multicast="relay")
SLOW = EVEN | {"uplink": "8 Mbit/s"}
SIZED = {"model": {"kind": "sized", "num_params": 3_000_000}, "data": {"kind": "none"}}
SERVER = {"kind": "parameter_server"}


@pytest.mark.parametrize(
    ("hosts", "rates"),
    [
        ({}, [8, 8, 8, 80, 80]),
        ({"ranks_per_host": 2}, [8, 8, 80, 80]),
        ({"ranks_per_host": 2, "loopback": {"bandwidth": "1 GB/s", "per_rank": True}}, [8, 8, 80, 80]),
        ({"servers": "beside"}, [8, 8, 8]),
    ],
)
def test_only_hosts_with_workers_send_slowly(tiny, hosts, rates):
    resolved = scenario.read(tiny | {"topology": SLOW, "hosts": hosts, "strategy": SERVER | {"servers": 2}})
    links = placed_topology(resolved).build(resolved.num_ranks).links
    assert [link.bandwidth / 1e6 for link in links if link.name.endswith(".up")] == rates
    assert {link.bandwidth for link in links if link.name.endswith(".down")} == {80e6}


@pytest.mark.parametrize(
    ("strategy", "seconds"),
    [
        ({"kind": "all_reduce", "algorithm": "ring"}, 4 * 4),
        ({"kind": "all_reduce", "algorithm": "broadcast"}, 12 + 2 * 1.2),
        (SERVER, 12 + 3 * 1.2),
    ],
)
def test_a_step_takes_its_closed_form(tiny, tmp_path, strategy, seconds):
    """A gradient takes 12 s on a worker's uplink, and 1.2 s on any other link."""
    topology = SLOW | {"latency": "0 s", "multicast": "unicast" if strategy is SERVER else "relay"}
    settings = {"topology": topology, "strategy": strategy, "compute": "0 s", "max_steps": 1}
    run = psgdsim.run(tiny | SIZED | settings, out=tmp_path / "run", quiet=True)
    assert run.summary["time_s"] == pytest.approx(seconds, rel=1e-4)


@pytest.mark.parametrize(
    "settings",
    [
        {"strategy": {"kind": "coded_shuffle", "redundancy": 2}},
        {"strategy": {"kind": "gradient_coding", "stragglers": 1}},
        {"strategy": SERVER | {"sync": "async"}},
        {"strategy": {"kind": "all_reduce", "algorithm": "direct"}, **SIZED},
        {"strategy": {"kind": "all_reduce"}, "world_size": 70, **SIZED},
    ],
)
def test_uplink_setting_equals_a_bandwidth_trace_on_worker_uplinks(tiny, tmp_path, settings):
    tiny |= settings
    rows = [["0 s", f"host{host}.up", SLOW["uplink"]] for host in range(tiny["world_size"])]
    changes = [{"kind": "bandwidth_trace", "rows": rows}]
    changed = psgdsim.run(tiny | {"topology": EVEN, "changes": changes}, out=tmp_path / "changed", quiet=True)
    slow = psgdsim.run(tiny | {"topology": SLOW}, out=tmp_path / "slow", quiet=True)
    assert slow.summary["time_s"] == pytest.approx(changed.summary["time_s"], rel=1e-9)


def test_the_summary_names_an_uplink_only_if_it_is_set():
    assert network_name(SLOW) == "star, 80 Mbit/s, uplink 8 Mbit/s, latency 1 ms"
    assert network_name(EVEN | {"uplink": None}) == "star, 80 Mbit/s, latency 1 ms"


def test_a_fit_scales_both_rates(tiny):
    unknown = unknowns.bandwidth(scenario.read(tiny | {"topology": SLOW}))
    assert unknown.overrides(1 / 2e6) == ["topology.uplink=2 Mbit/s", "topology.bandwidth=20 Mbit/s"]


def test_upload_is_another_name(tiny):
    assert scenario.read(tiny | {"topology": EVEN | {"upload": "8 Mbit/s"}}).topology.parameters["uplink"] == 8e6


@pytest.mark.parametrize(
    ("keys", "message"),
    [
        ({"uplink": "0 bit/s"}, "uplink: expected more than 0 bit/s, or null for the same as bandwidth"),
        ({"download": "9 Mbit/s"}, "bandwidth: 9 Mbit/s"),
        ({"kind": "ring", "uplink": "1 Mbit/s"}, "a star has a separate rate"),
    ],
)
def test_wrong_rates_are_refused(tiny, keys, message):
    with pytest.raises(ScenarioError, match=message):
        scenario.read(tiny | {"topology": EVEN | keys})
