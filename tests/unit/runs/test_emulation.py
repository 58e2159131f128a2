"""The parts of emulation, in a time that the test makes pass."""

import pytest
from builders.scenarios import star

from psgdsim import scenario
from psgdsim.base.errors import ScenarioError
from psgdsim.real.control.emulation import (
    CodingStarted,
    ComputeCancelled,
    ComputeStarted,
    FaultStepStarted,
    FrameArrived,
    SendStarted,
    WorkDone,
)
from psgdsim.real.launchers import namespaces
from psgdsim.real.worker.lag import LagMonitor
from psgdsim.runs.emulation import kernel_links, limits
from psgdsim.runs.emulation.cluster import SimulatedCluster
from psgdsim.scenario.experiment import build, placed_topology

ROUND = {
    "model": {"kind": "quadratic", "dim": 2},
    "data": {"kind": "none"},
    "topology": star("8 kbit/s", "500 ms", multicast="native"),
    "compute": {"kind": "constant", "time": "2 s"},
}
"""1000 bytes take a second, and 8 rows two."""


@pytest.fixture
def told(tiny):
    """What ranks are told, given what they say; both as (time, rank, notice)."""

    def told(said, *overrides):
        cluster, found = SimulatedCluster(build(scenario.from_dict(tiny | ROUND, overrides))), []
        cluster.start(lambda rank, notice, due: found.append((round(due, 6), rank, notice)))
        for at, rank, notice in said:
            cluster.receive(rank, notice, at)
        cluster.advance(100.0)
        return found

    return told


def test_senders_share_the_link_of_their_receiver(told):
    found = told([(0, 0, SendStarted(0, (2,), 2000)), (1, 1, SendStarted(0, (2,), 2000))])
    assert found == [(3.5, 2, FrameArrived(0)), (3.5, 0, WorkDone(0)), (4.5, 2, FrameArrived(1)), (4.5, 1, WorkDone(0))]


def test_a_small_frame_does_not_free_the_large_one_before_it(told):
    found = told([(0, 0, SendStarted(0, (1,), 3000)), (0, 0, SendStarted(1, (1,), 1000))])
    assert [due for due, _, notice in found if notice == FrameArrived(0)] == [4.5, 4.5]


@pytest.mark.parametrize(("multicast", "sent", "arrived"), [("native", 1.5, 1.5), ("relay", 1.25, 2.5)])
def test_a_multicast_costs_what_the_topology_says(told, multicast, sent, arrived):
    found = told([(0, 0, SendStarted(0, (1, 2), 1000, is_group=True))], f"topology.multicast={multicast}")
    assert set(found) == {(sent, 0, WorkDone(0)), *((arrived, rank, FrameArrived(0, is_group=True)) for rank in (1, 2))}


@pytest.mark.parametrize(
    ("work", "setting", "due"),
    [
        (ComputeStarted(0, 16), "seed=1", 5.0),
        (ComputeStarted(0, 8, share=0.25), "seed=1", 1.5),
        (ComputeStarted(0, 8), "hosts.kinds=[{count: 1, speed: 0.5}]", 5.0),
        (ComputeStarted(0, 8), "faults=[{kind: slow, rank: 0, at: 2 s, factor: 4}]", 6.0),
        (CodingStarted(0, 3000), "codec_rate=1 kB/s", 4.0),
        (SendStarted(0, (1,), 1000), "changes=[{kind: bandwidth_trace, rows: [[2 s, host0.up, 2 kbit/s]]}]", 4.0),
        (SendStarted(0, (1,), 1000), "faults=[{kind: cut, ranks: [1], at: 2 s, for: 3 s}]", 5.5),
    ],
)
def test_work_that_begins_after_a_second_ends_as_the_scenario_says(told, work, setting, due):
    assert told([(1, 0, work)], setting)[-1] == (due, 0, WorkDone(0))


def test_a_computation_that_is_given_up_frees_the_processor(told):
    assert told([(0, 0, ComputeStarted(0, 8)), (1, 0, ComputeCancelled()), (1, 0, ComputeStarted(1, 8))]) == [
        (3.0, 0, WorkDone(1))
    ]


def test_crash_drops_in_flight_messages(told):
    said = [(0, 0, SendStarted(0, (1,), 1000)), (1, 1, FaultStepStarted(3)), (1, 1, SendStarted(0, (0,), 1))]
    found = told(said, "faults=[{kind: crash, rank: 1, at_step: 3, restart_after: 4 s}]")
    assert [(due, rank, type(each).__name__) for due, rank, each in found] == [
        (1, 1, "CrashRank"),
        (1, 0, "WorkDone"),
        (5, 1, "RestartRank"),
    ]
    assert "it crashed at 1 s" in found[1][2].loss


def test_long_cut_disconnects_ranks_on_both_sides(told):
    found = told([], "faults=[{kind: cut, ranks: [2], at: 1 s}]")
    assert {(due, rank, each.peer) for due, rank, each in found} == {(11, 0, 2), (11, 1, 2), (11, 2, 0), (11, 2, 1)}


def test_lag_warning_is_given_once_and_overlapping_delays_count_once():
    said = []
    lag = LagMonitor(said.append)
    for _ in range(10):
        lag.record_delay("messages", 0.3, 4.0)
    assert said == []
    lag.record_delay("gradients", 0.4, 5.0)
    lag.record_delay("gradients", 0.9, 6.0)
    assert said == ["late for 0.70 s of the first 5.00 s, most of all with gradients"]


def test_packets_cross_the_links_of_their_route_and_then_the_delay_line(tiny):
    topology = placed_topology(scenario.from_dict(tiny)).build(2)
    routes = kernel_links.process_routes(topology, 2)
    assert routes == {(0, 1): (0, 3), (1, 0): (1, 2), (0, 2): (0,), (2, 0): (2,), (1, 2): (1,), (2, 1): (3,)}
    devices = [command.split()[-3] for command in kernel_links.routing_commands(topology, {(0, 1): routes[0, 1]})]
    assert devices == ["rank0", "in0", "out0", "in3", "out3", "delay"]


@pytest.mark.parametrize(
    ("setting", "message"),
    [
        ("real.processes=manual", "real.emulate: expected processes that the run starts on this machine"),
        ("faults=[{kind: crash, rank: 1, at: 1 s, restart_after: 1 s}]", "faults.0: in real mode only workers of"),
        ("changes=[{kind: jitter, mean: 1 ms}]", "changes.0: .* got 'jitter': use real.emulate=user"),
        ("world_size=65", "world_size: expected at most 64 ranks"),
        ("seed=1", "real.emulate: kernel needs root: use real.emulate=user"),
    ],
)
def test_unsupported_kernel_emulation_settings_are_refused(tiny, monkeypatch, setting, message):
    monkeypatch.setattr(namespaces, "missing_requirement", lambda: "root")
    with pytest.raises(ScenarioError, match=message):
        limits.check(scenario.from_dict(tiny, ["real.emulate=kernel", setting]), has_hosts=False)


def test_a_resumed_run_hears_only_of_the_faults_that_still_last(tiny):
    tiny["faults"] = [
        {"kind": "crash", "rank": 0, "at": "1 s", "restart_after": "1 s"},
        {"kind": "crash", "rank": 1, "at": "4 s", "restart_after": "3 s"},
        {"kind": "cut", "ranks": [2], "at": "1 s", "for": "2 s"},
    ]
    cluster, found = SimulatedCluster(build(scenario.from_dict({**tiny, "real": {"heartbeat_timeout": "1 s"}}))), []
    cluster.start(lambda rank, notice, due: found.append((rank, type(notice).__name__)), at=5.0)
    cluster.advance(10.0)
    assert (found, cluster.cluster.transport.lost_peers(2)) == ([(1, "CrashRank"), (1, "RestartRank")], {})
