"""Networks in files: GraphML and edge lists mean what the same network in YAML means."""

from __future__ import annotations

import re
import subprocess
import sys
from itertools import permutations
from pathlib import Path

import networkx as nx
import pytest
from builders.network_files import HOSTS, IN_YAML, LINKS, as_graphml, edge_list, graphml, write
from builders.scenarios import small_scenario

from psgdsim.base.errors import ScenarioError
from psgdsim.scenario import dump, from_dict, load, loads
from psgdsim.scenario.experiment import build
from psgdsim.sim.network.flows import simulate_flows
from psgdsim.topologies import custom
from psgdsim.topologies.network_file import read_network


@pytest.mark.parametrize("encoding", ["cp1252", "utf-16"])
def test_files_as_windows_saves_them(encoding, tmp_path):
    link = {"bandwidth": "1 Gbit/s", "latency": "50 µs"}
    texts = {
        "n.csv": "Köln;Genève;1 Gbit/s;50 µs\n",
        "n.graphml": graphml([("Köln", None), ("Genève", None)], [("Köln", "Genève", link)]),
    }
    for name, text in texts.items():
        network = read_network(write(tmp_path / name, text.encode(encoding)))
        assert (network.hosts, network.rows[0].latency) == (("Köln", "Genève"), pytest.approx(50e-6))


@pytest.fixture(params=["network.graphml", "network.edges"])
def in_file(request, tmp_path):
    """Return the spec of the network `IN_YAML`, in a file."""
    if request.param.endswith(".graphml"):
        return {"kind": "custom", "file": write(tmp_path / request.param, as_graphml(LINKS))}
    path = write(tmp_path / request.param, "# two racks\n\n" + edge_list(LINKS))
    return {"kind": "custom", "file": path, "switches": ["leaf?", "spine0", "spine*"]}


def built(spec):
    return from_dict(scenario(spec)).topology.build().build(4)


def scenario(topology, **changes):
    base = small_scenario(
        "files", world_size=4, batch_size=1, max_steps=1,
        model={"kind": "quadratic", "dim": 2}, data={"kind": "none"},
        strategy={"kind": "all_reduce", "algorithm": "ring"}, topology=topology,
    )  # fmt: skip
    return base | changes


# --- what a file means ----------------------------------------------------------------------------------------


def test_a_file_means_the_same_network_as_yaml(in_file):
    expected, found = built({**IN_YAML, "multicast": "relay"}), built({**in_file, "multicast": "relay"})
    assert (found.hosts, found.switches) == (expected.hosts, expected.switches)
    assert found.links == expected.links
    for src, dst in permutations(range(4), 2):
        assert found.route(src, dst) == expected.route(src, dst)
        assert found.relay_route(src, True) == expected.relay_route(src, True)


def test_flows_take_as_long_in_a_file_as_in_yaml(in_file):
    flows = [(src, dst, 1_000_000, 0.001 * i) for i, (src, dst) in enumerate(permutations(HOSTS, 2))]
    assert list(simulate_flows(in_file, flows)) == list(simulate_flows(IN_YAML, flows))
    ends = simulate_flows(in_file, [("h0", "h1", 1_250_000, 0.0), ("h0", "h2", 1_250_000, 0.0)])
    # h2 has 100 Mbit/s, which leaves 900 Mbit/s of h0's 1 Gbit/s; h1's second link has less latency than its first.
    assert list(ends) == pytest.approx([0.00007 + 1 / 90, 0.00007 + 0.1])


def test_what_networkx_writes_is_read(tmp_path):
    graph = nx.Graph()
    graph.add_node("s", role="switch", x=1.5)
    for host in ("a", "b"):
        graph.add_edge(host, "s", bandwidth="1 Gbit/s", latency="50 us", duplex="full", weight=3, label="cable")
    nx.write_graphml(graph, tmp_path / "n.graphml")
    nx.write_edgelist(graph, tmp_path / "n.edges", delimiter=",", data=["bandwidth", "latency", "duplex"])
    links = [{"src": src, "dst": "s", "bandwidth": 1e9, "latency": 50e-6} for src in ("a", "b")]
    expected = custom(hosts=("a", "b"), links=tuple(links), switches=("s",)).build(2)
    for part in (custom(file=str(tmp_path / "n.graphml")), custom(file=str(tmp_path / "n.edges"), switches=("s",))):
        topology = part.build(2)
        assert (topology.hosts, topology.switches) == (("a", "b"), ("s",))
        assert {frozenset((link.src, link.dst)) for link in topology.links} == {frozenset("as"), frozenset("bs")}
        assert simulate_flows(topology, [("a", "b", 125_000, 0.0)]) == simulate_flows(
            expected, [("a", "b", 125_000, 0.0)]
        )


def test_defaults_of_graphml_hold_where_nothing_else_is_said(tmp_path):
    defaults = {"kind": ("node", "role", "switch"), "rate": ("edge", "bandwidth", "8 Mbit/s")}
    keys = "".join(
        f'<key id="{key}" for="{of}" attr.name="{name}" attr.type="string"><default>{value}</default></key>'
        for key, (of, name, value) in defaults.items()
    )
    edges = [("a", "s", {"latency": "0 s"}), ("b", "s", {"latency": "0 s", "bandwidth": "4 Mbit/s"})]
    text = graphml([("a", "host"), ("s", None), ("b", "host")], edges, keys=keys)
    topology = custom(file=write(tmp_path / "n.graphml", text)).build(2)
    assert (topology.hosts, topology.switches) == (("a", "b"), ("s",))
    assert [link.bandwidth for link in topology.links] == [8e6, 8e6, 4e6, 4e6]


def test_parallel_links_stay_apart(tmp_path):
    slow, fast = ({"bandwidth": "1 Mbit/s", "latency": latency} for latency in ("2 ms", "1 ms"))
    text = graphml([("a", None), ("b", None)], [("a", "b", slow), ("b", "a", fast)])
    topology = custom(file=write(tmp_path / "n.graphml", text)).build(2)
    assert [(link.name, link.latency) for link in topology.links] == [
        ("a->b#1", 0.002), ("b->a#1", 0.002), ("b->a#2", 0.001), ("a->b#2", 0.001),
    ]  # fmt: skip
    assert (topology.route(0, 1), topology.route(1, 0)) == ((3,), (2,))


def test_comments_whitespace_and_byte_order_mark_are_ignored(tmp_path):
    text = "\ufeff# a comment, with a comma\n\n  a , b , 1 Mbit/s , 1 ms , shared  # and another\n"
    topology = custom(file=write(tmp_path / "n.CSV", text)).build(2)
    assert [(link.name, link.bandwidth, link.latency) for link in topology.links] == [("a--b", 1e6, 0.001)]


ROWS = [("core", "a", "1 Gbit/s", "1 ms"), ("core", "b, new", "2.5 Gbit/s", "0 s")]
PLAIN = "".join(f'{src},"{dst}",{rate},{latency}\n' for src, dst, rate, latency in ROWS)


@pytest.mark.parametrize(
    ("name", "content"),
    [
        ("n.csv", PLAIN),
        ("n.csv", "Links of the old building\n\nLatency,To,Bandwidth,From,Notes\n"
         '1 ms,a,1 Gbit/s,core,\n0 s,"b, new",2.5 Gbit/s,core,the fast one\n,,,,\n'),
        ("n.csv", 'src;dst;Bandwidth (Gbit/s);latency_ms\ncore;a;1;1\ncore;"b, new";2,5;0\n'),
        ("n.csv", "core;a;1 Gbit/s;1 ms\ncore;b, new;2,5 Gbit/s;0 ms\n"),
        ("n.tsv", "core\ta\t1 Gbit/s\t1 ms\ncore\tb, new\t2.5 Gbit/s\t0 s\n".encode("utf-16")),
        ("n.txt", '"source" "target" "capacity" "delay"\n"1" "core" "a" "1 Gbit/s" "1 ms"\n'
         '"2" "core" "b, new" "2.5 Gbit/s" "0 s"\n'),
        ("n.edgelist", "# nx\ncore;a;{'weight': 1, 'bandwidth': '1 Gbit/s', 'latency': '1 ms'}\n"
         "core;b, new;{'latency': '0 s', 'bandwidth': '2.5 Gbit/s'}\n"),
    ],
    ids=["plain", "title and other columns", "units in the header", "semicolons", "UTF-16", "R", "networkx"],
)  # fmt: skip
def test_edge_lists_as_people_save_them(tmp_path, name, content):
    topology = custom(file=write(tmp_path / name, content), switches=("core",)).build(2)
    assert topology.hosts == ("a", "b, new")
    assert [(link.name, link.bandwidth, link.latency) for link in topology.links[::2]] == [
        ("core->a", 1e9, 0.001), ("core->b, new", 2.5e9, 0.0),
    ]  # fmt: skip


def test_missing_link_attributes_use_the_topology_defaults(tmp_path):
    text = """<?xml version="1.0" encoding="utf-8"?>
<graphml xmlns="http://graphml.graphdrawing.org/xmlns">
  <key attr.name="label" attr.type="string" for="node" id="d0" />
  <key attr.name="Latency" attr.type="string" for="edge" id="d1" />
  <graph edgedefault="undirected">
    <node id="0"><data key="d0">North</data></node>
    <node id="1"><data key="d0">South</data></node>
    <edge source="0" target="1"><data key="d1">5 ms</data></edge>
    <edge source="0" target="1"/>
  </graph>
</graphml>"""
    for content in (text, text.encode("utf-16")):
        part = custom(file=write(tmp_path / "n.graphml", content), bandwidth=1e9, latency=0.001)
        assert [(link.bandwidth, link.latency) for link in part.build(2).links[::2]] == [(1e9, 0.005), (1e9, 0.001)]
    written = custom(hosts=("0", "1"), links=({"src": "0", "dst": "1"},), bandwidth=1e9, latency=0.001)
    assert written.build(2).links[0].bandwidth == 1e9


def test_a_directed_graph_has_directed_links(tmp_path):
    graph = nx.DiGraph()
    graph.add_edge("dc", "home", bandwidth="100 Mbit/s", latency="10 ms")
    graph.add_edge("home", "dc", bandwidth="10 Mbit/s", latency="20 ms")
    nx.write_graphml(graph, tmp_path / "n.graphml")
    nx.write_edgelist(graph, tmp_path / "n.edgelist")
    for name in ("n.graphml", "n.edgelist"):
        links = custom(file=str(tmp_path / name)).build(2).links
        assert [(link.name, link.bandwidth, link.latency) for link in links] == [
            ("dc->home", 1e8, 0.01), ("home->dc", 1e7, 0.02),
        ]  # fmt: skip


def test_links_may_lead_round_a_ring_one_way(tmp_path):
    graph = nx.DiGraph([("a", "b"), ("b", "c"), ("c", "a")])
    nx.write_graphml(graph, tmp_path / "n.graphml")
    topology = custom(file=str(tmp_path / "n.graphml"), bandwidth=1e9, latency=0.001).build(3)
    assert [link.name for link in topology.links] == ["a->b", "b->c", "c->a"]
    assert (topology.route(0, 1), topology.route(1, 0)) == ((0,), (1, 2))


def test_a_name_is_one_name_however_its_letters_are_written(tmp_path):
    path = write(tmp_path / "n.edges", "Zu\u0308rich,Bern,1 Gbit/s,0 s\n")
    assert custom(file=path, switches=("Z\u00fcrich",)).build(1).switches == ("Z\u00fcrich",)


# --- in a scenario --------------------------------------------------------------------------------------------


def test_a_relative_path_is_looked_for_in_the_working_directory(tmp_path, monkeypatch):
    (tmp_path / "elsewhere").mkdir()
    write(tmp_path / "n.edges", edge_list(LINKS))
    monkeypatch.chdir(tmp_path)
    spec = {"kind": "custom", "file": "n.edges", "switches": ["leaf*", "spine*"]}
    read = from_dict(scenario(spec))
    assert "file: n.edges\n" in dump(read)
    assert loads(dump(read)) == read
    monkeypatch.chdir(tmp_path / "elsewhere")
    with pytest.raises(ScenarioError, match=r"topology\.file: n\.edges: cannot be read: No such file"):
        from_dict(scenario(spec))


def test_a_scenario_needs_no_more_hosts_than_the_file_has(in_file):
    with pytest.raises(ScenarioError, match=r"topology: expected room for 5 hosts .*; there is room for 4"):
        from_dict(scenario(in_file, world_size=5))


def test_a_file_that_is_gone_when_the_run_begins_is_one_clear_error(tmp_path):
    path = write(tmp_path / "n.edges", edge_list(LINKS))
    read = from_dict(scenario({"kind": "custom", "file": path, "switches": ["leaf*", "spine*"]}))
    Path(path).unlink()
    with pytest.raises(ScenarioError, match=r"topology\.file: .*n\.edges: cannot be read"):
        build(read)


def test_a_mistake_in_a_file_is_shown_at_the_key_in_the_scenario(tmp_path):
    path = write(tmp_path / "n.edges", "a,b,1 GBPS,0 s\n")
    text = dump(from_dict(scenario(IN_YAML)))
    head, tail = re.split(r"topology:\n(?:  .*\n)*", text)
    file = tmp_path / "s.yaml"
    file.write_text(f"{head}topology: {{kind: custom, file: {path}}}\n{tail}")
    with pytest.raises(ScenarioError) as error:
        load(file)
    assert re.match(rf"{file}:\d+:\d+: topology\.file: {path}:1: bandwidth: expected", str(error.value))


def test_networkx_is_imported_only_where_a_file_is_read(tmp_path):
    path = write(tmp_path / "n.graphml", as_graphml(LINKS))
    code = (
        "import sys; from psgdsim.topologies import custom\n"
        f"custom(hosts=('a',)); before = 'networkx' in sys.modules\n"
        f"custom(file={path!r}); print(before, 'networkx' in sys.modules)"
    )
    ended = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert ended.stdout.split() == ["False", "True"]


@pytest.mark.parametrize("seed", range(20))
def test_one_way_links_give_the_shortest_routes(tmp_path, seed):
    graph = nx.gnm_random_graph(8, seed, seed=seed, directed=True)
    nx.add_cycle(graph, range(6))  # the other two switches may be dead ends, or out of reach
    nodes = [(f"n{i}", "host" if i < 4 else "switch") for i in graph]
    edges = [(f"n{src}", f"n{dst}", {"bandwidth": "1 Gbit/s", "latency": "1 ms"}) for src, dst in graph.edges]
    file = write(tmp_path / "directed.graphml", graphml(nodes, edges, 'edgedefault="directed"'))
    topology = built({"kind": "custom", "file": file})
    for src, dst in permutations(range(4), 2):
        links = [topology.links[link] for link in topology.route(src, dst)]
        assert [f"n{src}", *(link.dst for link in links)] == [*(link.src for link in links), f"n{dst}"]
        assert len(links) == nx.shortest_path_length(graph, src, dst)
