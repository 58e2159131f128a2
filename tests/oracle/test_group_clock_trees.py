"""The prices of trees, recursive doubling and leaders against single messages."""

from __future__ import annotations

from dataclasses import replace

import pytest
from draws.drawn_jobs import by_group_clock, by_messages, job

from psgdsim import collectives
from psgdsim.base.arrays.per_rank import EngineNotApplicable
from psgdsim.core.collectives import VECTORS
from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import build
from psgdsim.sim import forecast
from psgdsim.sim.group_clock.costs import trees
from psgdsim.sim.group_clock.run import GroupClockRun
from psgdsim.sim.run import run_sim
from psgdsim.strategies import Strategy, Symmetric

PLAIN = {"strategy": "ring", "network": "star", "hosts": "single", "compute": "random", "tcp": "none", "fault": "none"}
ALGORITHMS = {
    "tree": {"algorithm": "tree"},
    "doubling": {"algorithm": "recursive_doubling"},
    "halving": {"algorithm": "halving_doubling"},
    "pipelined": {"algorithm": "pipelined_tree", "segments": 3},
    "leaders": {"algorithm": "leaders", "group_size": 3},
    "many leaders": {"algorithm": "leaders", "group_size": 4},
}


@pytest.fixture(params=ALGORITHMS)
def algorithm(request, monkeypatch):
    if request.param == "many leaders":
        monkeypatch.setattr(trees, "FEW_LEADERS", 1)
        monkeypatch.setattr(trees, "FEW_MESSAGES", 0)
    return request.param


def scenario_of(algorithm, num, **choices):
    scenario = job(0, num, **PLAIN | choices)[1]
    return scenario | {"strategy": scenario["strategy"] | ALGORITHMS[algorithm], "max_steps": 2}


def sent(outcome):
    return [(report.sent_nbytes, report.payload_nbytes) for report in outcome.reports]


def times(outcome):
    return [row["time"] for row in outcome.rows]


@pytest.mark.parametrize("num", [4, 7, 13])
def test_each_rank_and_each_link_has_the_bytes_of_single_messages(algorithm, num):
    scenario = scenario_of(algorithm, num, network="fat tree") | {"model": {"kind": "sized", "parameters": 1003}}
    quick, plain = by_group_clock(scenario), by_messages(scenario)
    assert sent(quick) == sent(plain)
    assert [link.nbytes for link in quick.links] == [link.nbytes for link in plain.links]


def test_without_shared_links_each_step_of_each_rank_is_exact(algorithm):
    scenario = scenario_of(algorithm, 11, network="uneven") | {"network": {"model": "ideal"}}
    estimates = []
    quick, plain = by_group_clock(scenario, estimates.append), by_messages(scenario)
    assert (estimates, times(quick)) == ([], pytest.approx(times(plain), rel=1e-6))


@pytest.mark.parametrize("compute", ["constant", "random"])
def test_on_a_star_only_messages_that_meet_are_estimates(algorithm, compute):
    scenario = scenario_of(algorithm, 16, compute=compute)
    estimates = []
    quick, plain = by_group_clock(scenario, estimates.append), by_messages(scenario)
    if algorithm != "leaders":  # its last group is smaller, and so is early
        assert bool(estimates) == (compute == "random" or algorithm == "pipelined")
    assert times(quick) == pytest.approx(times(plain), rel=0.02 if estimates else 1e-6)


def test_a_collective_that_begins_before_the_last_one_has_ended_is_an_estimate():
    scenario = scenario_of("tree", 6) | {"compute": {"kind": "constant", "time": "0 s"}}
    estimates = []
    by_group_clock(scenario, estimates.append)
    assert estimates


@pytest.mark.parametrize(
    "choices",
    [
        {"network": "two sites", "compute": "straggler"},
        {"network": "fat tree", "hosts": "loopback"},
        {"network": "three sites", "tcp": "linux"},
        {"strategy": "hsdp", "hosts": "nvlink", "compute": "constant"},
    ],
    ids=lambda choices: " ".join(choices.values()),
)
def test_estimates_are_within_two_percent(algorithm, choices):
    scenario = scenario_of(algorithm, 20, **choices) | {"max_steps": 1}
    quick, plain = by_group_clock(scenario), by_messages(scenario)
    assert (sent(quick), quick.time) == (sent(plain), pytest.approx(plain.time, rel=0.02))


@pytest.mark.parametrize("policy", ["drop", "fail"])
def test_a_lost_rank_leaves_the_time_and_bytes_of_single_messages(algorithm, policy):
    scenario = scenario_of(algorithm, 8, compute="constant") | {"checkpoint": {"every": "1 step"}}
    scenario["strategy"] |= {"on_peer_loss": policy}
    scenario["faults"] = [{"kind": "crash", "rank": 2, "at": "1.01 s", "restart_after": "100 s"}]
    quick, plain = by_group_clock(scenario), by_messages(scenario)
    assert (sent(quick), quick.time) == (sent(plain), pytest.approx(plain.time, rel=0.02))


@pytest.mark.parametrize(
    "changes",
    [
        {"changes": [{"kind": "periodic", "links": "*", "period": "70 ms", "low": 0.2}]},
        {"faults": [{"kind": "cut", "ranks": [4], "at": "1.2 s", "for": "0.8 s"}]},
        {"faults": [{"kind": "freeze", "rank": 4, "at": "1.1 s", "for": "2 s"}]},
        {"changes": [{"kind": "background", "from": "host0", "to": "host5", "size": "5 MB", "rate": "5 Gbit/s"}]},
    ],
    ids=["periodic", "cut", "freeze", "background"],
)
def test_disturbed_rounds_have_the_time_of_their_messages(algorithm, changes):
    scenario = scenario_of(algorithm, 12, compute="constant") | changes | {"max_steps": 1}
    scenario["topology"] |= {"bandwidth": "10 Gbit/s"}
    plain = by_messages(scenario).time
    assert by_group_clock(scenario).time == pytest.approx(plain, rel=0.06 if algorithm == "many leaders" else 0.03)
    assert by_group_clock(scenario | {"changes": [], "faults": []}).time < 0.9 * plain


def test_the_ring_of_many_leaders_slows_the_reduction_of_a_late_one(monkeypatch):
    monkeypatch.setattr(trees, "FEW_MESSAGES", 0)
    scenario = scenario_of("many leaders", 72, compute="straggler") | {"max_steps": 1}
    scenario["compute"] = scenario["compute"] | {"delay": "0.1 s", "ranks": [3]}
    assert by_group_clock(scenario).time == pytest.approx(by_messages(scenario).time, rel=0.01)


def test_recursive_doublings_that_overlap_need_single_messages():
    with pytest.raises(EngineNotApplicable, match=r"strategy\.algorithm"):
        by_group_clock(scenario_of("doubling", 36, network="three sites"))


def test_columns_sum_parts_of_unequal_lengths():
    async def worker(node, task):
        [vector] = await node.compute(VECTORS, (await node.compute(task.init, 0, None)).params)
        first = node.rank - node.rank % 4
        part = await collectives.ring_reduce_scatter(node, vector, tag="row", ranks=range(first, first + 4))
        column = range(node.rank % 4, node.world_size, 4)
        await collectives.halving_doubling_all_reduce(node, part, tag="halving", ranks=column)
        await collectives.leader_all_reduce(node, part, tag="leaders", ranks=column, group_size=2)
        await node.checkpoint(1, [])

    scenario = scenario_of("tree", 20) | {"model": {"kind": "sized", "parameters": 1003}, "max_steps": 1}
    experiment = build(from_dict(scenario))
    quick = GroupClockRun(replace(experiment, strategy=Strategy(Symmetric(worker))), on_estimate=lambda _: None).run()
    plain = run_sim(replace(experiment, strategy=Strategy(worker)))
    assert (sent(quick), quick.time) == (sent(plain), pytest.approx(plain.time, rel=0.02))


def test_a_tree_of_thousands_takes_the_time_of_its_formula():
    star = {"kind": "star", "bandwidth": "10 GB/s", "latency": "5 us"}
    outcome = by_group_clock(scenario_of("tree", 2048, compute="constant") | {"topology": star, "max_steps": 1})
    assert outcome.time == pytest.approx(1 + 22 * (5e-6 + outcome.reports[1].sent_nbytes / 1e10), rel=1e-6)


@pytest.mark.parametrize(
    ("name", "number"),
    [
        ("tree", "10,000"),
        ("doubling", "40,000"),
        ("halving", "80,000"),
        ("pipelined", "80,000"),
        ("leaders", "100,000"),
    ],
)
def test_the_forecast_counts_the_messages(name, number, monkeypatch):
    monkeypatch.setattr(forecast, "SLOW_RUN_SECONDS", 0.0)
    scenario = scenario_of(name, 64) | {"max_steps": 100, "trace": "full"}
    line = forecast.slow_run_notice(build(from_dict(scenario)), "trace: full")
    assert line.startswith(f"because of trace: full, this run simulates some {number} single messages")
