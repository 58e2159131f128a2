"""Collectives that changes, cuts, freezes and other traffic meet on the group clock, against single messages."""

from __future__ import annotations

import numpy as np
import pytest
from builders.scenarios import star
from draws.drawn_jobs import by_group_clock, by_messages, job

from psgdsim.base.arrays.per_rank import EngineNotApplicable
from psgdsim.base.errors import ScenarioError
from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import build
from psgdsim.sim.clock import VirtualClock
from psgdsim.sim.disturbances.cluster import SimCluster
from psgdsim.sim.group_clock.costs import disturbed
from psgdsim.sim.group_clock.link_states import LinkChangeHistory
from psgdsim.sim.run import run_sim

STAR = star("10 Gbit/s", "5 us")
SAVED = {"checkpoint": {"every": "1 step"}, "real": {"heartbeat_timeout": "2 s"}}


def scenario_of(strategy="ring", num=12, **changes):
    """Return two steps of about 0.3 s, each followed by 0.44 s of messages."""
    plain = {"network": "star", "hosts": "single", "tcp": "none", "fault": "none"}
    compute = {"kind": "lognormal", "median": "0.3 s", "sigma": 0.1}
    return job(0, num, strategy=strategy, **plain)[1] | {"topology": STAR, "compute": compute, "max_steps": 2} | changes


def periodic(links, period, low=0.2):
    return {"kind": "periodic", "links": links, "period": period, "low": low}


def background(size="1 MB", rate="4 Gbit/s", **more):
    return {"kind": "background", "from": "host1", "to": "host5", "size": size, "rate": rate, **more}


def total(outcome):
    return sum(report.sent_nbytes for report in outcome.reports)


DISTURBANCES = {
    "periodic": {"changes": [periodic("*", "130 ms")]},
    "two periodic": {"changes": [periodic("host1.*", "170 ms"), periodic("host7.up", "290 ms")]},
    "latency": {"changes": [{"kind": "latency_trace", "rows": [["0.5 s", "*", "20 ms"]]}]},
    "down": {"changes": [{"kind": "link_down", "links": "host1.up", "at": "0.5 s", "for": "0.4 s", "every": "0.7 s"}]},
    "cut of links": {"faults": [{"kind": "cut", "links": "host1.*", "at_step": 1, "for": "1.4 s"}]},
    "partition": {"faults": [{"kind": "cut", "ranks": [2, 3], "at": "0.5 s", "for": "0.8 s"}]},
    "freeze": {"faults": [{"kind": "freeze", "rank": 2, "at": "0.45 s", "for": "0.8 s"}]},
    "background": {"changes": [background("5 MB")]},
}


@pytest.mark.parametrize("strategy", ["ring", "chunks", "fsdp"])
@pytest.mark.parametrize("name", DISTURBANCES)
def test_a_disturbed_ring_has_the_time_of_its_messages(strategy, name):
    scenario = scenario_of(strategy, **DISTURBANCES[name])
    estimates = []
    quick, plain = by_group_clock(scenario, estimates.append), by_messages(scenario)
    assert plain.time > 1.1 * by_group_clock(scenario_of(strategy)).time
    assert (quick.time, total(quick)) == (pytest.approx(plain.time, rel=0.02), total(plain))
    assert estimates or quick.time == pytest.approx(plain.time, rel=1e-6)


@pytest.mark.parametrize("name", ["periodic", "partition", "freeze"])
def test_a_disturbed_all_to_all_has_the_time_of_its_messages(name):
    scenario = scenario_of("direct", 8, **DISTURBANCES[name])
    assert by_group_clock(scenario).time == pytest.approx(by_messages(scenario).time, rel=0.02)


@pytest.mark.parametrize("name", ["two periodic", "freeze"])
def test_blocks_of_neighbours_stand_for_a_large_ring(name, monkeypatch):
    scenario = scenario_of(num=200, **DISTURBANCES[name])
    in_blocks = by_group_clock(scenario).time
    monkeypatch.setattr(disturbed, "MAX_BLOCKS", 200)
    assert in_blocks == pytest.approx(by_group_clock(scenario).time, rel=0.02)


@pytest.mark.parametrize("links", ["*", "host3.*"])
def test_jitter_adds_up_along_a_ring_as_that_of_its_messages(links):
    scenario = scenario_of(num=24, changes=[{"kind": "jitter", "links": links, "mean": "3 ms"}])
    assert by_group_clock(scenario).time == pytest.approx(by_messages(scenario).time, rel=0.04)


@pytest.mark.parametrize("strategy", ["ring", "chunks", "direct"])
@pytest.mark.parametrize("parameters", [30_000, 3_000_000])
def test_packet_loss_delays_small_messages_and_limits_the_rate_of_large_ones(strategy, parameters):
    changes = {
        "model": {"kind": "sized", "parameters": parameters},
        "topology": STAR | {"latency": "5 ms"},
        "compute": {"kind": "constant", "time": "0.1 s"},
        "changes": [{"kind": "loss", "probability": 0.001}],
        "max_steps": 4,
    }
    scenario = scenario_of(strategy, 8, **changes)
    assert by_group_clock(scenario).time == pytest.approx(by_messages(scenario).time, rel=0.08)


def test_steps_with_jitter_differ_and_are_not_skipped():
    steady = {"compute": {"kind": "constant", "time": "1 s"}, "max_steps": 12, "trace": "off"}
    outcome = by_group_clock(scenario_of("chunks", changes=[{"kind": "jitter", "mean": "3 ms"}], **steady))
    assert len(set(np.diff([row["time"] for row in outcome.reports[0].rows]).round(9))) == 11


def test_background_traffic_counts_on_its_links_until_it_ends():
    outcome = by_group_clock(scenario_of(changes=[background(at="0.2 s", until="1.2 s")]))
    nbytes = {link.name: link.nbytes for link in outcome.links}
    assert nbytes["host1.up"] - outcome.reports[1].sent_nbytes == pytest.approx(4e9 / 8, rel=1e-6)
    assert nbytes["host2.up"] == outcome.reports[2].sent_nbytes


@pytest.mark.parametrize("strategy", ["ring", "chunks", "hsdp", "direct"])
def test_disturbances_outside_collectives_do_not_change_the_time(strategy):
    idle = {
        "changes": [background(at="9 h"), {"kind": "link_down", "links": "*", "at": "10 ms", "for": "10 ms"}],
        "faults": [{"kind": "cut", "ranks": [3], "at": "9 h"}, {"kind": "freeze", "rank": 2, "at": "9 h"}],
    }
    early = {"changes": idle["changes"][:1], "faults": idle["faults"]}  # shards are gathered from the start
    calm = by_group_clock(scenario_of(strategy)).time
    assert by_group_clock(scenario_of(strategy, **early if strategy == "hsdp" else idle)).time == calm


@pytest.mark.parametrize(
    ("changes", "key"),
    [
        ({"faults": [{"kind": "cut", "ranks": [3], "at": "0.5 s"}]}, "faults.0"),
        ({"changes": [{"kind": "bandwidth_trace", "rows": [["0.5 s", "host1.up", "0 bit/s"]]}]}, "changes"),
        ({"faults": [{"kind": "cut", "links": "*", "at": f"{at} s", "for": "6 s"} for at in (0.5, 6)]}, "faults.1"),
    ],
)
def test_links_that_stay_down_until_ranks_lose_each_other_need_every_program(changes, key):
    with pytest.raises(EngineNotApplicable, match=rf"{key} \(links are down for longer"):
        by_group_clock(scenario_of(**changes))


def test_a_lasting_freeze_in_the_last_ring_restarts_the_run():
    scenario = scenario_of(faults=[{"kind": "freeze", "rank": 2, "at": "1.3 s", "for": "5 s"}], **SAVED)
    quick, plain = by_group_clock(scenario), by_messages(scenario)
    assert (len(quick.restarts), quick.time) == (1, pytest.approx(plain.time, rel=1e-6))
    assert total(quick) == total(plain)


def test_a_crash_at_a_step_keeps_later_ranks_from_their_own():
    faults = [{"kind": "crash", "rank": rank, "at_step": 2, "restart_after": "1 s"} for rank in (1, 5, 9)]
    scenario = scenario_of("double buffer", faults=faults, max_steps=3, **SAVED | {"checkpoint": {"every": "9 steps"}})
    quick, plain = by_group_clock(scenario), by_messages(scenario)
    assert (len(quick.restarts), quick.time) == (3, pytest.approx(plain.time, rel=1e-6))


@pytest.mark.parametrize(
    ("network", "error"),
    [
        ({"model": "fifo"}, 1e-6),
        ({"message_overhead": {"cpu": "1 ms"}}, 0.005),
        ({"message_overhead": {"cpu": "1 ms"}, "tcp": "linux"}, 0.005),
    ],
)
def test_fifo_and_cpu_overhead_are_modelled_for_ring_but_not_all_to_all(network, error):
    scenario = scenario_of(network=network)
    assert by_group_clock(scenario).time == pytest.approx(by_messages(scenario).time, rel=error)
    with pytest.raises(EngineNotApplicable, match=r"network\.m"):
        by_group_clock(scenario_of("direct", network=network))
    with pytest.raises(ScenarioError, match="expected neither model: fifo"):
        run_sim(build(from_dict(scenario_of("chunks", 40, network=network))))


def test_the_states_of_the_links_are_those_of_the_network():
    rows = [["0.1 s", "host*.up", "3 Gbit/s"], ["0.4 s", "host1.*", "0 bit/s"], ["0.6 s", "*", "1 Gbit/s"]]
    changes = [
        periodic("host1.*", "130 ms") | {"shape": "sine"},
        {"kind": "bandwidth_trace", "rows": rows, "repeat": "0.7 s"},
        {"kind": "bandwidth_trace", "rows": [["0.3 s", "host2.up", "7 Gbit/s"]]},
        *DISTURBANCES["latency"]["changes"],
        *DISTURBANCES["down"]["changes"],
    ]
    experiment = build(from_dict(scenario_of(changes=changes)))
    env = VirtualClock()
    cluster = SimCluster(experiment, env, [], lambda *_: None, lambda: None)
    cluster.start()
    states = LinkChangeHistory(experiment, cluster.physical, 4)
    for time in np.linspace(0.0007, 2, 60):
        while env.peek() <= time:
            env.step()
        state = states.interval_at(time).state
        assert (list(state.bandwidth), list(state.latency)) == (cluster.network.bandwidths, cluster.network.latencies)


def test_the_timeline_has_the_changes_and_cuts_up_to_the_end():
    faults = [*DISTURBANCES["partition"]["faults"], {"kind": "cut", "links": "host1.*", "at": "1.7 s", "for": "5 ms"}]
    scenario = scenario_of(changes=[periodic("host1.*", "1 s")], faults=faults, trace=None)
    quick, plain = by_group_clock(scenario), by_messages(scenario)

    def names(outcome):
        of_rank = [event for event in outcome.reports[2].events if event.kind == "fault"]
        return sorted((event.name, round(event.start, 6)) for event in [*outcome.network_events, *of_rank])

    assert names(quick) == names(plain)
    assert max(event.end for event in quick.network_events) <= quick.time
