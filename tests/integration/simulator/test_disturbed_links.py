"""The records and the explanation of links that are down, slow, shared, or held back by TCP."""

from __future__ import annotations

import pytest
from builders.scenarios import sized_scenario, star

import psgdsim
from psgdsim.core.delay_causes import RANDOM_DELAYS
from psgdsim.report.explain.tcp_limits import TCP_WINDOW

RING = sized_scenario(
    "links", world_size=36, max_steps=1,
    model={"kind": "sized", "parameters": 400_000, "layers": 2}, topology=star("5 Mbit/s", "50 us"),
    compute={"kind": "constant", "time": "1 s"}, without=["data", "optimizer"],
)  # fmt: skip
TREE = {"strategy": {"kind": "all_reduce", "algorithm": "tree"}}
SHARDS = {"strategy": {"kind": "all_reduce", "shard": {"group": 6, "stage": 3}}}
GOSSIP = {"strategy": {"kind": "d_psgd"}, "execution": "estimated"}
BACKGROUND = {"changes": [{"kind": "background", "from": "host0", "to": "host33", "rate": "1 Mbit/s", "size": "20 kB"}]}


def fault(kind, **target):
    return {"faults": [{"kind": kind, "at": "2 s", "for": "3 s", **target}]}


def downlink(rate):
    rows = [["2 s", "host33.down", rate], ["5 s", "host33.down", "5 Mbit/s"]]
    return {"changes": [{"kind": "bandwidth_trace", "rows": rows}]}


@pytest.mark.parametrize(
    ("keys", "rate"),
    [
        pytest.param(fault("cut", links="host33.down"), 0, id="cut"),
        pytest.param(fault("cut", ranks=[33]) | TREE, 0, id="partition"),
        pytest.param(fault("cut", ranks=[33]) | BACKGROUND, 0, id="background"),
        pytest.param(downlink("0 bit/s") | SHARDS, 0, id="shards"),
        pytest.param(downlink("0 bit/s") | GOSSIP, 0, id="gossip"),
        pytest.param(downlink("1 Mbit/s"), 1e6, id="slow ring"),
        pytest.param(downlink("1 Mbit/s") | GOSSIP, 1e6, id="slow gossip"),
    ],
)
def test_a_link_on_the_group_clock_carries_what_its_bandwidth_allows(keys, rate, tmp_path):
    run = psgdsim.run(RING | keys, out=tmp_path)
    assert "group clock" in run.summary["ways"]
    series = run.link_series
    is_link = series["name"] == "host33.down"
    is_disturbed = is_link & (series["start"] >= 2) & (series["end"] <= 5)
    rates = 8 * series["nbytes"] / (series["end"] - series["start"])
    assert rates[is_disturbed].mean() == pytest.approx(rate, rel=0.02)
    assert rates.max() <= 5.005e6
    assert series["nbytes"][is_link].sum() == pytest.approx(
        run.links["nbytes"][run.links["name"] == "host33.down"], abs=1
    )


@pytest.mark.parametrize(
    "keys",
    [
        {"faults": [{"kind": "slow", "rank": 3, "at": "0 s", "factor": 30}]},
        {"changes": [BACKGROUND["changes"][0] | {"rate": "3 Mbit/s"}]},
    ],
    ids=["early members", "background"],
)
def test_a_shared_link_is_never_more_than_full(keys, tmp_path):
    crowded = {
        "world_size": 68,
        "hosts": {"ranks_per_host": 2},
        "strategy": {"kind": "all_reduce", "algorithm": "broadcast"},
    }
    run = psgdsim.run(RING | crowded | keys, out=tmp_path)
    assert "group clock" in run.summary["ways"]
    series = run.link_series
    rates = 8 * series["nbytes"] / (series["end"] - series["start"])
    assert rates[series["name"] == "host33.down"].max() == pytest.approx(5e6, rel=0.001)


@pytest.mark.parametrize("end", [25.0, 24.9])
def test_the_last_bin_of_an_outage_has_only_what_fits_after_it(end, tmp_path):
    rows = [["5 s", "host3.*", "100 Mbit/s"], ["20 s", "host3.*", "0 bit/s"], [f"{end} s", "host3.*", "1 Gbit/s"]]
    keys = {
        "world_size": 64,
        "max_steps": 5,
        "model": {"kind": "sized", "parameters": 25_000_000},
        "strategy": {"kind": "all_reduce", "algorithm": "halving_doubling"},
        "topology": star("1 Gbit/s", "1 ms"),
        "compute": {"kind": "constant", "time": "300 ms"},
        "changes": [{"kind": "bandwidth_trace", "rows": rows}],
    }
    series = psgdsim.run(RING | keys, out=tmp_path).link_series
    is_down = (series["name"] == "host3.up") & (series["start"] >= 20) & (series["start"] < end)
    assert 8 * series["nbytes"][is_down].sum() <= 1.001e9 * (series["end"][is_down].max() - end)


def test_an_estimated_ring_repeats_the_slow_start_after_delays(tmp_path):
    keys = {
        "world_size": 33,
        "model": {"kind": "sized", "parameters": 10_000_000},
        "topology": star("100 Mbit/s", "50 ms"),
        "network": {"tcp": "nccl"},
        "changes": [{"kind": "jitter", "mean": "90 ms"}],
    }
    estimate = psgdsim.run(RING | keys, out=tmp_path / "estimate").summary
    exact = psgdsim.run(RING | keys | {"execution": "exact"}, out=tmp_path / "exact").summary
    assert "group clock" in estimate["ways"]
    assert estimate["time_s"] == pytest.approx(exact["time_s"], rel=0.07)


def test_a_ring_sends_nothing_while_it_waits_for_a_frozen_member(tmp_path):
    series = psgdsim.run(RING | fault("freeze", rank=33), out=tmp_path).link_series
    is_frozen = (series["name"] == "host33.up") & (series["start"] >= 2) & (series["end"] <= 5)
    assert series["utilisation"][is_frozen].max() < 0.03


def seconds_by_cause(run):
    explanation = psgdsim.explain(run)
    return {bound.what: bound.part * explanation.seconds for bound in explanation.bounds}


LONG_LINKS = RING | {"world_size": 4, "topology": star("1 Gbit/s", "40 ms")}
LOSS = {"changes": [{"kind": "loss", "probability": 1e-3}]}
LINUX = {"network": {"tcp": "linux"}}


def multicast(kind):
    topology = LONG_LINKS["topology"] | {"multicast": kind}
    return {"strategy": {"kind": "all_reduce", "algorithm": "broadcast"}, "topology": topology}


@pytest.mark.parametrize(("limit", "cause"), [(LOSS, RANDOM_DELAYS), (LINUX, TCP_WINDOW)], ids=["loss", "window"])
@pytest.mark.parametrize(
    "keys",
    [
        pytest.param({}, id="ring"),
        pytest.param({"world_size": 1, "strategy": {"kind": "parameter_server", "sync": "async"}}, id="async"),
        pytest.param({"world_size": 34} | TREE, id="whole tree"),
        *(pytest.param(multicast(kind), id=kind) for kind in ("unicast", "relay", "native")),
    ],
)
def test_explain_gives_tcp_the_time_that_it_adds(keys, limit, cause, tmp_path):
    free = psgdsim.run(LONG_LINKS | keys, out=tmp_path / "free")
    limited = psgdsim.run(LONG_LINKS | keys | limit, out=tmp_path / "limited")
    added = limited.summary["time_s"] - free.summary["time_s"]
    found = seconds_by_cause(limited)
    round_trips = found["latency of messages"] - seconds_by_cause(free)["latency of messages"]
    assert found[cause] + round_trips == pytest.approx(added, rel=0.05)
    assert found[cause] > round_trips


@pytest.mark.parametrize("keys", [{}, downlink("1 Mbit/s"), TREE], ids=["ring", "slowed", "tree"])
def test_tcp_is_not_blamed_for_a_full_link(keys, tmp_path):
    assert TCP_WINDOW not in seconds_by_cause(psgdsim.run(RING | keys | LINUX, out=tmp_path))


def test_the_advice_for_tcp_helps_where_more_bandwidth_does_not(tmp_path):
    run = psgdsim.run(LONG_LINKS | LINUX | {"model": {"kind": "sized", "parameters": 50_000_000}}, out=tmp_path)
    assert "network.tcp=nccl" in psgdsim.explain(run).limit.advice
    assert psgdsim.what_if(run, "network.tcp=nccl").seconds < 0.6 * run.summary["time_s"]
    assert psgdsim.what_if(run, "topology.bandwidth=10 Gbit/s").seconds > 0.99 * run.summary["time_s"]


@pytest.mark.parametrize("execution", ["estimated", "exact"])
def test_loss_on_one_long_link_blames_neither_the_window_nor_other_links(execution, tmp_path):
    link = {"bandwidth": "100 Gbit/s", "latency": "5 us", "dst": "switch"}
    links = [link | {"src": f"h{i}"} for i in range(1, 34)]
    links.append(link | {"src": "h0", "bandwidth": "1 Gbit/s", "latency": "100 ms"})
    keys = {
        "world_size": 34,
        "model": {"kind": "sized", "parameters": 500_000_000},
        "topology": {"kind": "custom", "hosts": [f"h{i}" for i in range(34)], "switches": ["switch"], "links": links},
        "changes": [{"kind": "loss", "probability": 1e-6, "links": "h0->switch"}],
        "execution": execution,
    }
    run = psgdsim.run(RING | LINUX | keys, out=tmp_path)
    on_links = {name: seconds for name, seconds in seconds_by_cause(run).items() if name.startswith("link")}
    assert all("h0" in name and "alike" not in name for name in on_links)
    assert sum(on_links.values()) == pytest.approx(run.links["utilisation"].max() * run.summary["time_s"], rel=0.1)
    assert psgdsim.explain(run).limit.what == RANDOM_DELAYS


@pytest.mark.parametrize("world_size", [2, 34], ids=["messages", "group clock"])
def test_each_parallel_connection_has_the_rate_of_mathis(world_size, tmp_path):
    keys = {"world_size": world_size, "model": {"kind": "sized", "parameters": 10**9}}
    keys |= {"changes": [{"kind": "loss", "probability": 1e-3, "links": "*.up"}]}
    run = psgdsim.run(LONG_LINKS | keys | {"network": {"tcp": {"window": "3 MiB", "streams": 4}}}, out=tmp_path)
    rate = 4 * 1460 / 0.08 * (1.5 / 1e-3) ** 0.5
    assert run.summary["time_s"] == pytest.approx(2 * (1 - 1 / world_size) * 4e9 / rate, rel=0.01)
    assert psgdsim.explain(run).bounds[0].what == RANDOM_DELAYS


@pytest.mark.parametrize(
    ("written", "segment"), [({}, 8960), ({"segment": "1460 B"}, 1460)], ids=["default", "written"]
)
def test_jumbo_frames_raise_the_default_segment_in_the_rate_of_mathis(written, segment, tmp_path):
    keys = {"world_size": 2, "model": {"kind": "sized", "parameters": 10**9}, "network": {"tcp": {"mtu": 9000}}}
    run = psgdsim.run(LONG_LINKS | keys | {"changes": [LOSS["changes"][0] | {"links": "*.up"} | written]}, out=tmp_path)
    assert run.summary["time_s"] == pytest.approx(4e9 / (segment / 0.08 * (1.5 / 1e-3) ** 0.5), rel=0.01)


@pytest.mark.parametrize(
    ("strategy", "world_size", "has_pauses"),
    [
        ({"kind": "all_reduce"}, 2, True),
        ({"kind": "parameter_server"}, 34, False),
        ({"kind": "parameter_server", "sync": "async"}, 2, False),
        ({"kind": "d_psgd"}, 3, False),
    ],
    ids=["ring", "server", "asynchronous", "gossip"],
)
def test_gloo_pauses_only_in_collectives(strategy, world_size, has_pauses, tmp_path):
    keys = {"world_size": world_size, "strategy": strategy, "model": {"kind": "sized", "parameters": 50_000_000}}
    keys |= {"topology": star("20 Gbit/s", "5 ms")}
    linux, gloo = (
        psgdsim.run(RING | keys | {"network": {"tcp": name}}, out=tmp_path / name) for name in ("linux", "gloo")
    )
    assert gloo.summary.get("assumed", {}).get("tcp") == (None if has_pauses else "linux")
    assert (gloo.summary["time_s"] > linux.summary["time_s"]) == has_pauses
    assert (seconds_by_cause(gloo) != seconds_by_cause(linux)) == has_pauses


@pytest.mark.parametrize("world_size", [2, 34], ids=["messages", "group clock"])
def test_the_rate_of_mathis_is_that_of_the_payload(world_size, tmp_path):
    keys = {"world_size": world_size, "model": {"kind": "sized", "parameters": 10**9}}
    keys |= {"changes": [LOSS["changes"][0] | {"links": "*.up"}], "network": {"tcp": {"mtu": 1500}}}
    run = psgdsim.run(LONG_LINKS | keys, out=tmp_path)
    rate = 1460 / 0.08 * (1.5 / 1e-3) ** 0.5
    assert run.summary["time_s"] == pytest.approx(2 * (1 - 1 / world_size) * 4e9 / rate, rel=0.01)
    assert psgdsim.explain(run).bounds[0].what == RANDOM_DELAYS


@pytest.mark.parametrize("network", [{}, LINUX], ids=["no tcp", "linux"])
def test_parallel_connections_are_advised_against_loss(network, tmp_path):
    run = psgdsim.run(LONG_LINKS | LOSS | network, out=tmp_path)
    assert "network.tcp=nccl" in psgdsim.explain(run).limit.advice
    assert psgdsim.what_if(run, "network.tcp=nccl").seconds < 0.7 * run.summary["time_s"]


def test_an_outage_that_is_over_is_not_blamed_in_the_next_step(tmp_path):
    faults = [*fault("cut", links="host5.up", at="5.5 s")["faults"], *fault("cut", ranks=[9], at="12 s")["faults"]]
    found = seconds_by_cause(psgdsim.run(RING | {"max_steps": 2, "faults": faults}, out=tmp_path))
    assert (found["outage of link host5.up"], found["network partition"]) == pytest.approx((3, 3), abs=0.1)


def test_an_outage_after_the_first_steps_of_sized_is_explained(tmp_path):
    run = psgdsim.run(RING | {"max_steps": 20} | fault("cut", links="host5.up", at="92 s"), out=tmp_path)
    assert seconds_by_cause(run)["outage of link host5.up"] == pytest.approx(3, abs=0.1)
