"""The sites of a network, and the algorithms and islands that a plan gives them."""

from __future__ import annotations

import networkx as nx
import pytest

from psgdsim import scenario
from psgdsim.base.errors import ScenarioError
from psgdsim.core.metrics.base import MetricCriterion
from psgdsim.planning.algorithms import algorithm_name, choose_exchanges
from psgdsim.planning.axis import PlanAxis, read_axis
from psgdsim.planning.candidates import PlanVariants
from psgdsim.planning.methods import MethodVariant
from psgdsim.planning.networks import site_notes
from psgdsim.planning.search import MethodSearch
from psgdsim.planning.sites import site_sizes
from psgdsim.planning.trials import PlanRunStore, TrialRunner
from psgdsim.scenario.experiment import build
from psgdsim.sim.step_time import SteadyStep, StepTimer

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
    assert site_sizes(scenario.read(settings)) == sizes
    assert "warning" not in "".join(site_notes(scenario.read(settings)))


@pytest.mark.parametrize("per_host", [1, 2])
def test_scattered_sites_get_the_line_that_orders_their_hosts(per_host, tiny, tmp_path):
    graph = nx.connected_caveman_graph(3, 4)
    nx.set_edge_attributes(graph, {(a, b): NEAR if a // 4 == b // 4 else FAR for a, b in graph.edges})
    nx.write_edgelist(graph, file := tmp_path / "caves.edges")
    tiny |= {"world_size": 12 * per_host, "batch_size": 1, "hosts": {"ranks_per_host": per_host}}
    tiny["topology"] = {"kind": "custom", "file": str(file)}
    [warning] = site_notes(scenario.read(tiny))
    ordered = scenario.read(tiny, ["topology." + warning.partition("; in topology, write ")[2].replace(": ", "=")])
    assert [*site_notes(ordered)] == [f"the network has 3 sites of {4 * per_host} workers"]
    for hosts, why in (("['3', '3']", "got '3'; it is listed twice"), ("[x]", "got 'x'")):
        with pytest.raises(ScenarioError, match=f"hosts: expected different hosts of the file; {why}"):
            scenario.read(tiny, [f"topology.hosts={hosts}"])


def test_a_site_of_one_worker_is_named(tiny):
    [line] = site_notes(scenario.read(tiny | {"world_size": 7, "topology": WAN | {"hosts_per_site": [3, 3, 1]}}))
    assert line.startswith("the network has 3 sites of 3, 3, 1 workers; islands must be equal")


def test_an_island_grows_with_its_site(tiny):
    base = scenario.read(settings := tiny | {"world_size": 4, "topology": DUMBBELL})
    found = PlanVariants(settings, {}, base, build(base, is_timed=False), read_axis("world_size", "4,6"))
    assert {(each.method, each.replicas) for each in found.variants if each.replicas} == {("DiLoCo per site", (2, 3))}


def trials_of(settings, axis, folder):
    return TrialRunner(settings, {}, axis, PlanRunStore(folder, list), MetricCriterion("test_loss", "min"), 10)


def on_two_sites(settings, folder):
    settings |= {"world_size": 6, "topology": DUMBBELL, "timed_as": {"parameters": 10**6, "dtype": "float32"}}
    settings |= {"compute": {"kind": "constant", "time": "1 ms"}}
    return trials_of(settings, read_axis("topology.bottleneck_latency", "1 us,10 s"), folder)


@pytest.fixture
def exchanges_of(tmp_path):
    return lambda settings: choose_exchanges(on_two_sites(settings, tmp_path), MethodVariant("own"))


def test_each_value_gets_its_fastest_algorithm_and_is_timed_once(tiny, exchanges_of, tmp_path, monkeypatch):
    narrow, long = exchanges_of(tiny | {"strategy": {"kind": "all_reduce"}})
    # At best, 32 Mbit cross the bottleneck once in each direction; or all wait for it only once.
    assert (narrow.name, narrow.seconds) == ("hierarchical in groups of 3", pytest.approx(0.32, rel=0.03))
    assert 10 < long.seconds < 13
    # A ring of six sends 10/6 of the model over each link.
    assert (narrow.library_algorithm, narrow.library_delay) == ("ring", pytest.approx(0.32 * 4 / 6, rel=0.05))
    monkeypatch.setattr(StepTimer, "__call__", lambda *_: SteadyStep(1.0, 1.0))
    assert exchanges_of(tiny | {"strategy": {"kind": "all_reduce"}}) == [narrow, long]
    (tmp_path / "step_times.json").write_text('{"0.1')
    assert exchanges_of(tiny | {"strategy": {"kind": "all_reduce"}})[0].seconds == 1


def test_after_the_budget_only_algorithms_that_have_won_are_timed(tiny, tmp_path, monkeypatch):
    timed = set()

    def timer(_, own):
        timed.add((own.strategy.kind, algorithm_name(own)))
        return SteadyStep(1.0 if algorithm_name(own) == "direct" else 2.0, 1.0)

    monkeypatch.setattr(StepTimer, "__call__", timer)
    variants = [MethodVariant(kind, setting={"strategy": f"{{kind: {kind}}}"}) for kind in ("all_reduce", "diloco")]
    MethodSearch(trials_of(tiny, PlanAxis(), tmp_path), 10, "time", lambda: True).choose_algorithms(variants)
    assert {algorithm for kind, algorithm in timed if kind == "diloco"} == {"direct", "ring", "tree", "pipelined_tree"}


def test_a_library_has_a_ring_of_islands_not_of_their_ranks(tiny, tmp_path):
    tiny |= {"world_size": 6, "topology": WAN | {"hosts_per_site": 2, "latency": "1 s"}}
    tiny["strategy"] = {"kind": "diloco", "period": 2, "replicas": 2}
    [found] = choose_exchanges(trials_of(tiny, PlanAxis(), tmp_path), MethodVariant("own"), ["broadcast"])
    # Three islands need four phases per round, and a broadcast one.
    assert found.library_algorithm == "hierarchical in groups of 2"
    assert found.library_delay == pytest.approx(3 / 2, rel=0.01)


def test_power_sgd_keeps_its_two_sums(tiny, tmp_path):
    tiny |= {"world_size": 2, "topology": STAR | {"latency": "1 s"}}
    tiny |= {"strategy": {"kind": "all_reduce"}, "codec": {"kind": "power_sgd"}}
    [found] = choose_exchanges(
        trials_of(tiny, PlanAxis(), tmp_path), MethodVariant("own"), ["broadcast", "recursive_doubling"]
    )
    assert (found.name, found.seconds) == ("recursive_doubling", pytest.approx(2, rel=0.05))


# 800 kB need five more round trips from a window of 14 kB, which are added to a step of 1.16 s.
# A connection that is never idle needs them only at first.
@pytest.mark.parametrize(
    ("keys", "codec", "name"), [({"algorithm": "ring"}, "identity", "ring"), ({}, "top_k", "broadcast")]
)
def test_an_algorithm_stays_if_it_is_written_or_another_would_change_the_method(keys, codec, name, tiny, exchanges_of):
    found = exchanges_of(tiny | {"strategy": {"kind": "all_reduce", **keys}, "codec": {"kind": codec}})
    assert [(each.name, each.setting) for each in found] == [(name, {})] * 2


def test_no_algorithm_for_powers_of_two_is_chosen_if_workers_may_be_dropped(tiny, tmp_path):
    tiny |= {"world_size": 4, "topology": STAR | {"bandwidth": "1 kbit/s"}}  # fewer messages have fewer headers
    tiny |= {"model": {"kind": "quadratic", "dim": 8}, "data": {"kind": "none"}, "batch_size": 1}
    tiny["strategy"] = {"kind": "all_reduce", "on_peer_loss": "drop"}
    for faults in ([], [{"kind": "crash", "rank": 1, "at": "1 s"}]):
        trials = trials_of(tiny | {"faults": faults}, PlanAxis(), tmp_path)
        assert choose_exchanges(trials, MethodVariant("own"))[0].name.endswith("doubling") == (not faults)
