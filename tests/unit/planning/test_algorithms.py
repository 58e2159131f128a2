"""The sites of a network, and the algorithms and islands that a plan gives them."""

from __future__ import annotations

from pathlib import Path

import pytest

from psgdsim import scenario
from psgdsim.core.metrics.base import Criterion
from psgdsim.planning.algorithms import choose_exchanges
from psgdsim.planning.axis import Axis, read_axis
from psgdsim.planning.candidates import Candidates
from psgdsim.planning.methods import Variant
from psgdsim.planning.sites import sites_of
from psgdsim.planning.trials import Runs, Trials
from psgdsim.scenario.experiment import build

NEAR = {"bandwidth": "10 Gbit/s", "latency": "10 us"}
FAR = {"bandwidth": "100 Mbit/s", "latency": "20 ms"}
STAR = {"kind": "star", **NEAR}
DUMBBELL = {"kind": "dumbbell", **NEAR, "bottleneck_bandwidth": "100 Mbit/s"}
WAN = {"kind": "wan", "sites": [*"abc"], **FAR, "local_bandwidth": "10 Gbit/s", "local_latency": "10 us"}
LINE = [{"src": a, "dst": b, **(FAR if a == "c" else NEAR)} for a, b in zip("abcdefg", "bcdefgh", strict=True)]


@pytest.mark.parametrize(
    ("topology", "per_host", "sizes"),
    [
        (STAR, 1, ()),
        ({"kind": "ring", **NEAR}, 1, ()),
        (STAR, 4, (4, 4)),
        (DUMBBELL, 1, (4, 4)),
        (DUMBBELL, 2, (4, 4)),
        (WAN | {"hosts_per_site": [2, 4, 2]}, 1, (2, 4, 2)),
        ({"kind": "tree", "fan_out": 4, "levels": 2, **NEAR}, 1, (4, 4)),
        ({"kind": "custom", "hosts": [*"abcdefgh"], "links": LINE}, 1, (3, 5)),
    ],
)
def test_the_sites_of_a_network(topology, per_host, sizes, tiny):
    settings = tiny | {"world_size": 8, "topology": topology, "hosts": {"ranks_per_host": per_host}}
    assert sites_of(scenario.read(settings)) == sizes


def test_an_island_grows_with_its_site(tiny):
    base = scenario.read(settings := tiny | {"world_size": 4, "topology": DUMBBELL})
    found = Candidates(settings, {}, base, build(base, is_timed=False), read_axis("world_size", "4,6"))
    assert {(each.method, each.replicas) for each in found.variants if each.replicas} == {("DiLoCo per site", (2, 3))}


def exchanges_of(settings):
    settings |= {"world_size": 6, "topology": DUMBBELL, "timed_as": {"parameters": 10**6, "dtype": "float32"}}
    settings |= {"compute": {"kind": "constant", "time": "1 ms"}}
    axis = read_axis("topology.bottleneck_latency", "1 us,10 s")
    trials = Trials(settings, {}, axis, Runs(Path(), list), Criterion("test_loss", "min"), 10)
    return choose_exchanges(trials, Variant("own"))


def test_each_value_gets_its_fastest_algorithm(tiny):
    narrow, long = exchanges_of(tiny | {"strategy": {"kind": "all_reduce"}})
    # At best, 32 Mbit cross the bottleneck once in each direction; or all wait for it only once.
    assert (narrow.name, narrow.seconds) == ("hierarchical in groups of 3", pytest.approx(0.32, rel=0.03))
    assert 10 < long.seconds < 13


@pytest.mark.parametrize(
    ("keys", "codec", "name"), [({"algorithm": "ring"}, "identity", "ring"), ({}, "top_k", "broadcast")]
)
def test_an_algorithm_stays_if_it_is_written_or_another_would_change_the_method(keys, codec, name, tiny):
    found = exchanges_of(tiny | {"strategy": {"kind": "all_reduce", **keys}, "codec": {"kind": codec}})
    assert [(each.name, each.setting) for each in found] == [(name, {})] * 2


def test_no_algorithm_for_powers_of_two_is_chosen_if_workers_may_be_dropped(tiny):
    tiny |= {"world_size": 4, "topology": STAR | {"bandwidth": "1 kbit/s"}}  # fewer messages have fewer headers
    tiny |= {"model": {"kind": "quadratic", "dim": 8}, "data": {"kind": "none"}, "batch_size": 1}
    tiny["strategy"] = {"kind": "all_reduce", "on_peer_loss": "drop"}
    for faults in ([], [{"kind": "crash", "rank": 1, "at": "1 s"}]):
        trials = Trials(tiny | {"faults": faults}, {}, Axis(), Runs(Path(), list), Criterion("test_loss", "min"), 10)
        assert choose_exchanges(trials, Variant("own"))[0].name.endswith("doubling") == (not faults)
