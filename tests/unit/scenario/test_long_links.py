"""The warning about long routes without TCP."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
from builders.scenarios import sized_scenario, star

import psgdsim
from psgdsim import scenario
from psgdsim.scenario.experiment import build
from psgdsim.scenario.warnings.long_links import long_link_warning, longest_route
from psgdsim.sim.run import run_sim

CONTINENT: dict[str, Any] = sized_scenario(
    "continent", world_size=4, parameters=2**28, max_steps=1,
    topology=star("32 Gbit/s", "22.5 ms"), compute={"kind": "constant", "time": "1 ms"},
)  # fmt: skip


def test_a_run_names_the_rate_of_a_connection_unless_it_has_no_tcp_on_purpose(tmp_path: Path) -> None:
    plain = psgdsim.run(CONTINENT, out=tmp_path / "plain").summary
    [line] = plain["remarks"]
    assert "45 ms, one TCP connection carries 559 Mbit/s, not the route's 32 Gbit/s" in line  # 3 MiB / 45 ms
    assert "network: {tcp: linux}" in line
    meant = psgdsim.run(CONTINENT, overrides=["network.tcp=unlimited"], out=tmp_path / "meant").summary
    assert not meant.get("remarks")
    assert meant["time_s"] == plain["time_s"]


@pytest.mark.parametrize(
    ("override", "is_warned"),
    [
        ("strategy={kind: asgd}", True),
        ("world_size=128", True),
        ("network.tcp=linux", False),
        ("model.parameters=10000", False),
        ("compute.time=1000 s", False),
        ("topology.bandwidth=500 Mbit/s", False),
        ("topology={kind: star, bandwidth: 3200 Gbit/s, latency: 100 us}", False),
    ],
)
def test_long_link_warning_appears_only_if_the_tcp_window_matters(override: str, *, is_warned: bool) -> None:
    experiment = build(scenario.read(CONTINENT, [override]))
    assert bool(long_link_warning(experiment, run_sim(experiment))) == is_warned


@pytest.mark.parametrize(
    ("overrides", "is_warned"),
    [
        ([], True),
        (["network.tcp=unlimited"], False),
        (["compute.time=30 s"], False),
        (["model.parameters=1000"], False),
        (["compute.time=0.1 s", "strategy=all_reduce"], False),
    ],
)
def test_a_run_names_slow_start_if_connections_fall_idle(overrides: list[str], *, is_warned: bool) -> None:
    idle = sized_scenario(
        world_size=2, parameters=250_000, strategy="parameter_server", topology=star("100 Mbit/s", "50 ms"),
        compute={"kind": "constant", "time": "1 s"},
    )  # fmt: skip
    experiment = build(scenario.read(idle, overrides))
    line = long_link_warning(experiment, run_sim(experiment)) or ""
    assert ("slow start would add about 527 ms" in line) if is_warned else not line


def test_one_far_host_is_found_among_many() -> None:
    sites = {
        "kind": "wan",
        "sites": 3,
        "hosts_per_site": [100, 1, 899],
        "bandwidth": "10 Gbit/s",
        "latency": [[None, "40 ms", "0 s"], ["40 ms", None, "40 ms"], ["0 s", "40 ms", None]],
        "local_bandwidth": None,
        "local_latency": "0 s",
    }
    route = longest_route(scenario.read(CONTINENT | {"world_size": 1000, "topology": sites}))
    assert route is not None
    assert (route.bandwidth, route.round_trip) == (1e10, 0.08)
