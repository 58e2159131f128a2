"""Hosts with links of their own, a relay on a host, and bursts, against times worked out by hand."""

import pytest
from builders.scenarios import sized_scenario, star

import psgdsim
from psgdsim import scenario
from psgdsim.errors import ScenarioError
from psgdsim.report.explain.limits import main_bottleneck
from psgdsim.scenario.cluster.hosts import load_hosts
from psgdsim.scenario.cluster.placement import place_ranks

GRADIENT = 10**6
"""It takes a second on the usual link [byte]."""

BASE = sized_scenario(
    "links", world_size=4, max_steps=1,
    model={"kind": "sized", "parameters": GRADIENT // 4, "layers": 1},
    strategy={"kind": "all_reduce", "algorithm": "broadcast"}, topology=star("1 MB/s", "0 s"),
    without=["data", "optimizer"],
)  # fmt: skip
SERVER = "strategy={kind: parameter_server}"
RELAY = "topology.multicast=relay"
FAST = "uplink: 12 MB/s, downlink: 12 MB/s"


@pytest.mark.parametrize(
    ("kinds", "changes", "seconds"),
    [
        ("{count: 1, uplink: 0.5 MB/s}", [], 6),
        ("{count: 1, downlink: 0.25 MB/s}", [], 12),
        ("{count: 4}, {count: 1, uplink: 0.5 MB/s}", [], 3),
        ("{count: 4}, {count: 1, uplink: 0.5 MB/s}", [SERVER], 4 + 8),
        ("{count: 1, uplink: 0.5 MB/s}", ["strategy.algorithm=ring"], 3),
        ("{count: 1, uplink: 0.5 MB/s}", ["strategy.algorithm=ring", "world_size=65"], 4 * 64 / 65),
        (f"{{count: 1, role: server, {FAST}}}, {{count: null, uplink: 0.5 MB/s}}", [SERVER], 2 + 1),
        ("", [RELAY], 1 + 3),
        ("{count: 1, role: relay}", [RELAY], 4 + 12),
        ("{count: 1, role: relay}", [RELAY, "world_size=65"], 65 + 65 * 64),
        (f"{{count: 1, role: relay, {FAST}}}", [RELAY], 1 + 3),
        ("{count: 1, role: [worker, relay]}", [RELAY], 3 + 6),  # its own copies leave while the others upload
    ],
)
def test_a_step_takes_the_time_of_its_slowest_link(kinds, changes, seconds, tmp_path):
    run = psgdsim.run(BASE, overrides=[f"hosts.kinds=[{kinds}]", *changes], out=tmp_path)
    assert run.summary["time_s"] == pytest.approx(seconds, rel=0.01)


@pytest.mark.parametrize("trace", ["full", "steps"])
@pytest.mark.parametrize(("links", "binds"), [("speed: 1", True), ("uplink: 1 GB/s, downlink: 1 GB/s", False)])
def test_a_relay_counts_its_copies_and_is_named_if_it_binds(links, binds, trace, tmp_path):
    changes = [RELAY, f"hosts.kinds=[{{count: 1, role: relay, {links}}}]", f"trace={trace}"]
    run = psgdsim.run(BASE, overrides=changes, out=tmp_path)
    counts = [run.summary["bytes"][key] / GRADIENT for key in ("total", "relay_total", "link_total")]
    assert counts == pytest.approx([4, 12, 16], rel=1e-3)
    assert "with the copies of multicasts that the relay made" in " ".join(str(run).split())
    _, limit = main_bottleneck(run)
    assert (limit.what == "copies of the relay on host4") == binds
    assert ("topology.multicast=unicast" in limit.advice) == binds


@pytest.mark.parametrize(("burst", "gap"), [("null", 0), ("250 kB", 0.25), ("2 MB", 1)])
def test_with_bursts_the_first_worker_uploads_while_the_others_download(burst, gap, tmp_path):
    run = psgdsim.run(BASE, overrides=[SERVER, "max_steps=2", f"network.burst={burst}"], out=tmp_path)
    assert sorted(run.steps["time"][(run.steps["step"] == 1) & (run.steps["rank"] < 4)]) == pytest.approx(
        [8 - 3 * gap, 8 - 2 * gap, 8 - gap, 8], rel=1e-3
    )
    assert run.summary["time_s"] == pytest.approx(16 - 3 * gap, rel=1e-3)


@pytest.mark.parametrize("algorithm", ["ring", "broadcast"])
@pytest.mark.parametrize("burst", ["100 kB", "2 MB"])
def test_bursts_leave_no_link_idle(algorithm, burst, tmp_path):
    changes = [f"strategy.algorithm={algorithm}", "topology.latency=10 ms"]
    plain = psgdsim.run(BASE, overrides=changes, out=tmp_path / "plain")
    found = psgdsim.run(BASE, overrides=[*changes, f"network.burst={burst}"], out=tmp_path / "bursts")
    assert found.summary["time_s"] == pytest.approx(plain.summary["time_s"])
    assert found.links["nbytes"] == pytest.approx(plain.links["nbytes"])


@pytest.mark.parametrize(("buffer", "step"), [("null", 3 + 2), ("500 kB", 3 + 2), ("2 MB", 3)])
def test_with_a_send_buffer_a_slow_worker_computes_while_it_uploads(buffer, step, tmp_path):
    kinds = "hosts.kinds=[{count: 1, uplink: 0.5 MB/s}, {count: 1, speed: 30}]"
    changes = [kinds, "world_size=2", "max_steps=40", "topology.bandwidth=null", "compute={kind: constant, time: 3 s}"]
    run = psgdsim.run(BASE, overrides=[*changes, f"network.send_buffer={buffer}"], out=tmp_path)
    assert run.summary["time_s"] == pytest.approx(5 + 39 * step, rel=1e-3)
    assert "pauses" not in [bound.what for bound in run.explain().bounds]


def test_a_crash_empties_a_send_buffer(tmp_path):
    crash = "faults=[{kind: crash, rank: 1, at: 1 s, restart_after: 1 s}]"
    changes = [crash, "strategy.on_peer_loss=wait", "max_steps=3", "network.send_buffer=2 MB"]
    run = psgdsim.run(BASE, overrides=changes, out=tmp_path)
    assert run.summary["lost_workers"] == [{"ranks": [1], "after_round": 0, "missed_rounds": 0, "is_back": True}]


def test_the_overhead_of_a_computation_does_not_grow_with_its_samples(tmp_path):
    compute = "compute={kind: lognormal, median: 1 s, sigma: 1e-9, overhead: 2 s, rows: 1}"
    run = psgdsim.run(BASE, overrides=[compute, "batch_size=5", "world_size=1"], out=tmp_path)
    assert run.summary["time_s"] == pytest.approx(2 + 5)


@pytest.mark.parametrize("num_servers", [1, 2, 3])
@pytest.mark.parametrize("world_size", [1, 2, 3, 4])
def test_kinds_place_ranks_as_a_hosts_file_does(world_size, num_servers, tmp_path):
    machines = {"a": ("relay", 1), "b": ("worker", 2), "c": ("server", 1), "d": ("worker", 1), "e": ("worker", 3)}
    (tmp_path / "hosts").write_text("".join(f"{name}:{num} role={role}\n" for name, (role, num) in machines.items()))
    kinds = [{"count": 1, "role": role, "ranks": num, "speed": ord(name)} for name, (role, num) in machines.items()]
    changes = [f"world_size={world_size}", SERVER, f"strategy.servers={num_servers}"]
    found = scenario.from_dict(BASE | {"hosts": {"kinds": kinds}}, changes)
    layout = found.hosts.layout(found.num_ranks, num_servers)
    expected = [*"bbdeee"[: world_size + num_servers - 1], "c"]
    assert [host.name for host in place_ranks(found, load_hosts(tmp_path / "hosts"))] == expected
    assert [chr(int(layout.kinds[host].speed)) for host in layout.homes] == expected


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        (["hosts.kinds=[{count: 2, role: relay}]"], "expected the role relay on one host"),
        (["hosts.kinds=[{count: null}, {count: 1}]"], "count: null only in the last kind of workers"),
        (["hosts.kinds=[{count: 1, role: boss}]"], "expected worker, server, relay"),
        (["hosts.kinds=[{count: 1, role: [worker, server]}]"], "expected worker or server; got both"),
        (["hosts.kinds=[{count: 1, uplink: 1 MB/s}]", "topology.kind=shared_medium"], "one full-duplex cable"),
        (["network={model: fifo, burst: 1 kB}"], "burst: expected null with model fifo"),
    ],
)
def test_contradictions_are_refused(changes, message):
    with pytest.raises(ScenarioError, match=message):
        scenario.from_dict(BASE, changes)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("a\nb role=relay\nc role=server, relay\n", "hosts:3.*expected one relay; got 'b' and 'c'"),
        ("a role=server\n", "expected a host for workers"),
        ("a role=boss\n", "hosts:1.*expected worker, server, relay"),
        ("- a\n- {name: b, role: server, ranks: [0]}\n", "expected the role worker beside"),
    ],
)
def test_a_hosts_file_with_impossible_roles_is_refused(text, message, tmp_path):
    (tmp_path / "hosts").write_text(text)
    with pytest.raises(ScenarioError, match=message):
        load_hosts(tmp_path / "hosts")


def test_a_link_with_thousands_of_large_messages_counts_every_byte(tmp_path):
    kinds = "{count: 8}, {count: null, uplink: 0.2 Gb/s, downlink: 0.2 Gb/s}, {count: 1, role: relay, uplink: 2.5 Gb/s}"
    changes = ["world_size=65", "model.parameters=25000000", "topology.bandwidth=1 Gb/s", "topology.latency=1 ms"]
    counts = psgdsim.run(BASE, overrides=[RELAY, f"hosts.kinds=[{kinds}]", *changes], out=tmp_path).summary["bytes"]
    assert counts["link_total"] == 65 * counts["total"]
