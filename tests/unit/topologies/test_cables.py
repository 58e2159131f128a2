"""What rows about links mean: which of them are two directions of one cable, and what the links are called."""

from __future__ import annotations

import math

import pytest

import psgdsim
from psgdsim.scenario import from_dict
from psgdsim.topologies import custom
from psgdsim.topologies.cables import LinkRow, pair_into_cables

DOWN, UP = LinkRow("dc", "home", 1e8, 0.01), LinkRow("home", "dc", 1e7, 0.02)


def found(*rows: LinkRow) -> list[list[tuple[str, float]]]:
    """Return name and bandwidth of each link of each cable."""
    return [[(link.name, link.bandwidth) for link in cable.links] for cable in pair_into_cables(rows)]


def test_a_row_each_way_is_one_cable() -> None:
    there, back = pair_into_cables([DOWN, UP])[0].links
    assert (there.src, there.dst, there.bandwidth, there.latency) == DOWN[:4]
    assert (back.src, back.dst, back.bandwidth, back.latency) == UP[:4]


def test_single_row_gives_a_symmetric_cable() -> None:
    assert found(DOWN) == [[("dc->home", 1e8), ("home->dc", 1e8)]]


def test_two_rows_the_same_way_are_two_cables() -> None:
    assert found(DOWN, DOWN) == [
        [("dc->home#1", 1e8), ("home->dc#1", 1e8)],
        [("dc->home#2", 1e8), ("home->dc#2", 1e8)],
    ]


def test_of_many_rows_the_first_each_way_belong_together() -> None:
    rows = [DOWN, DOWN._replace(bandwidth=3e8), UP, UP._replace(bandwidth=3e7), DOWN._replace(bandwidth=5e8)]
    assert [[rate for _, rate in cable] for cable in found(*rows)] == [[1e8, 1e7], [3e8, 3e7], [5e8, 5e8]]


def test_undirected_rows_are_cables_whatever_else_there_is() -> None:
    rows = [row._replace(is_undirected=True) for row in (DOWN, UP)]
    assert [[rate for _, rate in cable] for cable in found(*rows)] == [[1e8, 1e8], [1e7, 1e7]]


def test_one_way_row_creates_no_reverse_link() -> None:
    down, up = (row._replace(is_one_way=True) for row in (DOWN, UP))
    assert found(down) == [[("dc->home", 1e8)]]
    assert found(down, up) == found(DOWN, UP)


def test_directions_that_share_a_bandwidth_are_one_link_written_once_or_twice() -> None:
    there, back = LinkRow("a", "b", 1e6, 0.0, is_shared=True), LinkRow("b", "a", 1e6, 0.0, is_shared=True)
    assert found(there) == found(there, back) == [[("a--b", 1e6)]]
    assert found(there, back._replace(bandwidth=2e6)) == [[("a--b", 1e6)], [("b--a", 2e6)]]


def test_parallel_link_numbering_avoids_name_collisions() -> None:
    row = LinkRow("a", "b", 1e6, 0.0)
    names = [name for cable in found(row, row, row._replace(dst="b#1")) for name, _ in cable]
    assert names == ["a->b#2", "b->a#1", "a->b#3", "b->a#2", "a->b#1", "b#1->a"]


# --- in a scenario --------------------------------------------------------------------------------------------


def rows_as(form: str, folder) -> dict[str, object]:
    rows = [("dc", "home", "100 Mbit/s", "10 ms"), ("home", "dc", "10 Mbit/s", "10 ms")]
    if form == "yaml":
        links = [dict(zip(("src", "dst", "bandwidth", "latency"), row, strict=True)) for row in rows]
        return {"kind": "custom", "hosts": ["dc", "home"], "links": links}
    file = folder / "adsl.edges"
    file.write_text("".join(f"{','.join(row)}\n" for row in rows))
    return {"kind": "custom", "file": str(file)}


@pytest.mark.parametrize("form", ["yaml", "edge list"])
def test_asymmetric_link_has_a_bandwidth_per_direction(tmp_path, tiny, form) -> None:
    scenario = {**tiny, "world_size": 2, "topology": rows_as(form, tmp_path)}
    network = from_dict(scenario).topology.build().build(2)
    assert [network.bandwidth(network.route(*ends)) for ends in ((0, 1), (1, 0))] == [1e8, 1e7]


def cable(bandwidth: float | None, latency: float = 0.001):
    return {"src": "a", "dst": "b", "bandwidth": bandwidth, "latency": latency}


@pytest.mark.parametrize(
    ("slow", "fast"),
    [
        (cable(155e6), cable(1e9)),
        (cable(1e9), cable(None)),
        (cable(1e9, 0.002), cable(1e9)),
        (cable(155e6), cable(1e9, 0.0011)),  # 1 MB: 53 ms against 9 ms
        (cable(1e9, 0.3), cable(1e8, 0.01)),  # 308 ms against 90 ms
    ],
)
def test_messages_take_the_faster_of_parallel_cables(slow, fast) -> None:
    for links in ((slow, fast), (fast, slow)):
        network = custom(hosts=("a", "b"), links=links).build(2)
        for ends in ((0, 1), (1, 0)):
            assert network.bandwidth(network.route(*ends)) == (fast["bandwidth"] or math.inf)
            assert network.latency(network.route(*ends)) == fast["latency"]


def test_parallel_links_are_counted_and_changed_apart(tmp_path, tiny) -> None:
    links = [{**cable(None), "bandwidth": "100 Mbit/s", "latency": latency} for latency in ("10 ms", "20 ms")]
    scenario = {**tiny, "world_size": 2, "topology": {"kind": "custom", "hosts": ["a", "b"], "links": links}}
    result = psgdsim.run(scenario, out=tmp_path / "run")
    table = result.links
    assert list(table["name"]) == ["a->b#1", "b->a#1", "a->b#2", "b->a#2"]
    assert [bool(part) for part in table["utilisation"]] == [bool(nbytes) for nbytes in table["nbytes"]]
    assert [bool(nbytes) for nbytes in table["nbytes"]] == [True, True, False, False]
    assert set(result.summary["links"]) == {"a->b#1", "b->a#1"}

    network = from_dict(scenario).topology.build().build(2)
    assert network.names.matching("a->b") == (0, 2)
    assert network.names.matching("a->b#2") == (2,)
    assert network.names.matching("*->a") == (1, 3)
