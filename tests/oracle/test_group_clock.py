"""The group clock against single messages, against the recurrence of a ring, and against closed forms."""

from __future__ import annotations

from dataclasses import replace

import jax
import numpy as np
import pytest
from builders.scenarios import star
from draws.drawn_jobs import STRATEGIES, by_group_clock, by_messages, job

from psgdsim import collectives
from psgdsim.base.arrays.per_rank import EngineNotApplicable
from psgdsim.core.collectives import VECTORS
from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import build
from psgdsim.sim.group_clock.costs import pairs
from psgdsim.sim.group_clock.costs.longest_path import LongestPath, distinct_stay_times
from psgdsim.sim.run import run_sim
from psgdsim.strategies import Strategy, Symmetric

PLAIN = {"network": "star", "hosts": "single", "compute": "random", "tcp": "none", "fault": "none"}


def scenario_of(strategy, num=8, seed=0, **choices):
    return job(seed, num, strategy=strategy, **PLAIN | choices)[1]


def numbers(outcome):
    """Return all results but the split of transfers and waits, and the traffic of links."""
    rows = [[row[name] for name in ("rank", "step", "time", "compute_s", "samples")] for row in outcome.rows]
    views = outcome.membership and [(each.time, each.step, each.members) for each in outcome.membership.changes]
    return jax.tree.leaves([str(outcome.error), outcome.time, outcome.restarts, views, rows])


def sent(outcome):
    return [(report.sent_nbytes, report.payload_nbytes) for report in outcome.reports]


@pytest.mark.parametrize("num_passes", [1, 2])
@pytest.mark.parametrize("num", [2, 5, 16, 37])
def test_the_longest_path_is_the_recurrence(num, num_passes):
    rng = np.random.default_rng(num)
    hops = rng.choice([1.0, 1.5, 7.0], (num, 3), p=[0.7, 0.25, 0.05])
    starts = begins = rng.exponential(num, (num, 3))
    num_phases = num_passes * (num - 1)
    for _ in range(num_phases):
        arrivals = begins + hops
        begins = np.maximum(arrivals, np.roll(arrivals, 1, axis=0))
    paths = [LongestPath(hops, hops, num_phases, kind) for kind in distinct_stay_times(hops)]
    assert np.max([path.arrivals(starts) for path in paths], axis=0) == pytest.approx(arrivals)


@pytest.mark.parametrize("fault", ["none", "restart", "slow"])
@pytest.mark.parametrize(
    ("strategy", "choices"),
    [
        ("ring", {"network": "uneven"}),
        ("chunks", {"network": "two sites", "num": 20}),
        ("buckets", {"hosts": "nvlink"}),
        ("buckets in chunks", {"network": "three sites"}),
        ("double buffer", {}),
        ("fsdp", {"hosts": "loopback"}),
        ("hsdp", {"hosts": "nvlink"}),
        ("8 bits", {}),
    ],
)
def test_without_an_estimate_each_step_of_each_rank_is_that_of_single_messages(strategy, choices, fault):
    scenario = scenario_of(strategy, fault=fault, **choices)
    estimates = []
    quick, plain = by_group_clock(scenario, estimates.append), by_messages(scenario)
    assert (estimates, sent(quick)) == ([], sent(plain))
    assert numbers(quick) == pytest.approx(numbers(plain), rel=1e-6)


@pytest.mark.parametrize("strategy", STRATEGIES)
def test_each_rank_and_each_link_has_the_bytes_of_single_messages(strategy):
    scenario = scenario_of(strategy, network="fat tree", hosts="loopback") | {"max_steps": 2}
    scenario["model"] = {"kind": "sized", "parameters": 1003, "layers": 2}
    quick, plain = by_group_clock(scenario), by_messages(scenario)
    assert sent(quick) == sent(plain)
    assert [link.nbytes for link in quick.links] == [link.nbytes for link in plain.links]
    assert sum(each.nbytes for each in quick.link_bins) == sum(link.nbytes for link in quick.links)


@pytest.mark.parametrize(
    ("strategy", "choices"),
    [
        ("ring", {"hosts": "loopback"}),
        ("ring", {"tcp": "linux", "network": "two sites", "compute": "straggler"}),
        ("ring", {"fault": "change"}),
        ("ring", {"fault": "freeze"}),
        ("chunks", {"tcp": "nccl", "network": "three sites"}),
        ("buckets in chunks", {"tcp": "cm02", "network": "three sites", "hosts": "loopback"}),
        ("hsdp", {}),
        ("8 bits", {"network": "two sites", "compute": "constant"}),
    ],
)
def test_estimates_are_within_two_percent(strategy, choices):
    scenario = scenario_of(strategy, 20, **choices)
    assert by_group_clock(scenario).time == pytest.approx(by_messages(scenario).time, rel=0.02)


@pytest.mark.parametrize("policy", ["fail", "drop", "wait"])
@pytest.mark.parametrize("strategy", ["ring", "hsdp", "islands"])
def test_skipped_steps_restarts_and_views_are_those_of_every_event(strategy, policy):
    scenario = scenario_of(strategy, compute="constant", hosts="nvlink")
    scenario |= {
        "strategy": scenario["strategy"] | {"on_peer_loss": policy},
        "model": {"kind": "sized", "parameters": 1_000_000},
        "faults": [{"kind": "crash", "rank": 0, "at": "12.2 s", "restart_after": "3 s"}],
        "checkpoint": {"every": "11.5 s", "write_rate": "100 MB/s", "read_rate": "50 MB/s"},
        "real": {"startup_time": "0.5 s"},
        "max_steps": 32,
    }
    quick, plain = by_group_clock(scenario), by_messages(scenario, has_shortcuts=True)
    assert "skipping" in quick.ways
    assert sent(quick) == sent(plain)
    assert numbers(quick) == pytest.approx(numbers(plain), rel=1e-6)


@pytest.mark.parametrize("outage", ["8 s", "30 s"])
def test_local_steps_are_skipped_while_a_group_is_lost_or_waits_to_join(outage, monkeypatch):
    scenario = scenario_of("islands", compute="constant", hosts="nvlink")
    scenario |= {
        "strategy": scenario["strategy"] | {"on_peer_loss": "drop", "period": 30},
        "model": {"kind": "sized", "parameters": 1_000_000},
        "faults": [{"kind": "crash", "rank": 0, "at": "5.2 s", "restart_after": outage}],
        "max_steps": 70,
    }
    simulated = []
    monkeypatch.setattr(
        "psgdsim.sim.group_clock.run.GroupClockRun._report_progress", lambda run: simulated.append(run.state()["steps"])
    )
    quick, plain = by_group_clock(scenario), by_messages(scenario, has_shortcuts=True)
    assert not {25, 55} & set(simulated)
    assert sent(quick) == sent(plain)
    assert numbers(quick) == pytest.approx(numbers(plain), rel=1e-6)


@pytest.mark.parametrize(
    "compute",
    [
        {"kind": "exponential", "mean": "1 s"},
        {"kind": "pareto", "scale": "1 s", "shape": 3},
        {"kind": "markov", "fast": "1 s", "slow": "2 s", "to_slow": 0.3, "to_fast": 0.3},
    ],
)
def test_each_rank_draws_its_own_times_for_its_own_batch_and_speed(compute, monkeypatch):
    monkeypatch.setattr("psgdsim.sim.group_clock.gradient_times.DRAW_BLOCK_SIZE", 3)
    uneven = {"batch_size": None, "global_batch_size": 10, "hosts": {"kinds": [{"count": 1, "speed": 0.5}]}}
    scenario = scenario_of("ring", 4) | uneven | {"compute": compute, "codec": {"kind": "cast"}, "codec_rate": "1 GB/s"}
    assert numbers(by_group_clock(scenario)) == pytest.approx(numbers(by_messages(scenario)), rel=1e-6)


@pytest.mark.parametrize(("network", "error"), [("star", 1e-9), ("three sites", 0.02), ("fat tree", 0.1)])
def test_a_sample_of_pairs_has_the_time_of_all(network, error, monkeypatch):
    scenario = scenario_of("direct", 128, network=network) | {"compute": {"kind": "constant", "time": "0 s"}}
    whole = by_group_clock(scenario | {"max_steps": 1}).time
    monkeypatch.setattr(pairs, "MAX_PAIRS", 128 * 32)
    assert by_group_clock(scenario | {"max_steps": 1}).time == pytest.approx(whole, rel=error)


def test_no_sample_stands_for_pairs_with_links_of_their_own(monkeypatch):
    monkeypatch.setattr(pairs, "MAX_PAIRS", 32)
    mesh = {"kind": "full_mesh", "bandwidth": "1 Gbit/s", "latency": "1 ms"}
    with pytest.raises(EngineNotApplicable, match="topology"):
        by_group_clock(scenario_of("direct") | {"topology": mesh})


def test_slow_starts_add_up_behind_any_straggler_of_a_ring():
    scenario = scenario_of("ring", 40) | {
        "network": {"tcp": "linux"},
        "topology": star("10 Gbit/s", "5 ms"),
        "compute": {"kind": "lognormal", "median": "1 s", "sigma": 0.1},
    }
    assert by_group_clock(scenario).time == pytest.approx(by_messages(scenario).time, rel=0.003)


def test_a_ring_of_thousands_takes_the_time_of_its_formula():
    scenario = scenario_of("ring", 2048, compute="straggler") | {"max_steps": 1}
    outcome = by_group_clock(scenario | {"topology": star("10 GB/s", "5 us")})
    assert outcome.time == pytest.approx(1.5 + 2 * 2047 * 5e-6 + outcome.reports[0].sent_nbytes / 1e10, rel=1e-6)


def test_a_program_of_your_own_with_collectives_of_rows_and_columns_at_once():
    async def worker(node, task):
        [vector] = await node.compute(VECTORS, (await node.compute(task.init, 0, None)).params)
        first = node.rank - node.rank % 4
        row, column = range(first, first + 4), range(node.rank % 4, node.world_size, 4)
        await node.gather(
            collectives.broadcast(node, vector, tag="row", ranks=row, root=first + 2),
            collectives.ring_reduce_scatter(node, vector, tag="column", ranks=column),
        )
        await collectives.direct_all_reduce(node, vector, tag="sum", ranks=row)
        await node.checkpoint(1, [])

    experiment = build(from_dict(scenario_of("ring", 36, hosts="nvlink") | {"max_steps": 1}))
    quick, plain = (run_sim(replace(experiment, strategy=Strategy(each))) for each in (Symmetric(worker), worker))
    assert ("group clock" in quick.ways, "group clock" in plain.ways) == (True, False)
    assert (sent(quick), quick.time) == (sent(plain), pytest.approx(plain.time, rel=1e-6))
