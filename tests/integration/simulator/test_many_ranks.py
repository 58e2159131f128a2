"""Runs of many ranks without values: which take the group clock, what they say, and what the tools make of them."""

from __future__ import annotations

import signal
from typing import get_args

import pytest
from builders.scenarios import sized_scenario
from draws.drawn_jobs import by_messages
from harness.stopped_runs import even_if_stopped

import psgdsim
from psgdsim import collectives
from psgdsim.base.errors import PsgdsimError, RankFailed
from psgdsim.report import plot_timeline
from psgdsim.report.explain.timeline import read_timeline
from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import build
from psgdsim.sim import fast_paths
from psgdsim.sim.forecast import slow_run_notice
from psgdsim.sim.run import run_sim
from psgdsim.strategies.common.averaging import AllReduceAlgorithm
from psgdsim.testing.programs import sized, time_program
from psgdsim.topologies import star

JOB = sized_scenario(
    "many", world_size=40, max_steps=3,
    model={"kind": "sized", "parameters": 120_000_000, "layers": 2},
    topology={"kind": "star", "bandwidth": "100 Gbit/s", "latency": "5 us"},
    compute={"kind": "lognormal", "median": "1 s", "sigma": 0.05},
)  # fmt: skip
TWO_SITES = JOB["topology"] | {"kind": "dumbbell", "bottleneck_bandwidth": "5 Gbit/s", "bottleneck_latency": "5 ms"}
LOOPBACK = {"hosts": {"ranks_per_host": 8, "loopback": {"bandwidth": "10 GB/s", "per_rank": False}}}
HSDP = {"strategy": {"kind": "all_reduce", "shard": {"group": 4}}}
TRAINED = {"model": {"kind": "quadratic", "dim": 100}}


@pytest.fixture(autouse=True)
def _in_a_new_folder(monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)


def run(out="run", **changes):
    return psgdsim.run(JOB | changes, out=out, quiet=True)


@pytest.mark.parametrize(
    "changes",
    [
        {"strategy": {"kind": "all_reduce", "bucket_size": "25 MiB"}},
        {"strategy": {"kind": "all_reduce", "double_buffer": True}},
        {"strategy": {"kind": "streaming_diloco", "period": 2, "fragments": 2, "delay": 1}},
        {"codec": {"kind": "block_quantize"}},
        {"network": {"tcp": "linux"}},
        {"changes": [{"kind": "bandwidth_trace", "rows": [["1.1 s", "host3.up", "10 Gbit/s"]]}]},
        {"topology": {"kind": "star", "bandwidth": None, "latency": "0 s"}} | HSDP,
        LOOPBACK,
    ],
)
def test_ordinary_keys_keep_the_group_clock(changes):
    assert run(**changes).summary["ways"] == ["no values", "group clock"]


@pytest.mark.parametrize("algorithm", get_args(AllReduceAlgorithm))
def test_every_all_reduce_algorithm_matches_its_per_message_time(algorithm):
    settings = {"hierarchical": {"group_size": 4}, "leaders": {"group_size": 4}, "pipelined_tree": {"segments": 1}}
    strategy = {"kind": "all_reduce", "algorithm": algorithm, **settings.get(algorithm, {})}
    scenario = JOB | {"world_size": 20, "max_steps": 1, "strategy": strategy}
    assert run_sim(build(from_dict(scenario))).time == pytest.approx(by_messages(scenario).time, rel=1e-6)


def test_estimates_are_named_and_neither_small_nor_exact_runs_have_any():
    assert "are estimates" in run(**HSDP, max_steps=1).summary["remarks"][-1]
    for i, changes in enumerate([{"execution": "exact"}, {"world_size": 20}]):
        summary = run(str(i), **HSDP, **changes, max_steps=1).summary
        assert (summary["ways"], summary.get("remarks")) == (["no values"], None)


@pytest.mark.parametrize("world_size", [8, 40])
@pytest.mark.parametrize("fault", [{"kind": "crash", "rank": 3}, {"kind": "cut", "ranks": [3]}])
def test_a_fault_that_never_happens_changes_nothing_for_chunks_behind_a_straggler(world_size, fault):
    changes = {
        "world_size": world_size,
        "strategy": {"kind": "all_reduce", "channels": 2, "chunk": "1 MiB"},
        "topology": TWO_SITES,
        "compute": {"kind": "fixed_slow_set", "time": "1 s", "delay": "1 s", "ranks": [0]},
    }
    idle = run("idle", **changes, faults=[fault | {"at": "9 h"}], checkpoint={"every": "100 steps"})
    assert idle.summary["time_s"] == pytest.approx(run(**changes).summary["time_s"], rel=1e-9)


@pytest.mark.parametrize("world_size", [3, 40])
def test_timeline_is_truncated_after_the_first_steps_with_a_log_notice(world_size):
    result = run(world_size=world_size, max_steps=30)
    events, is_cut, *_ = read_timeline(result.folder)
    assert (max(event.step for event in events[0]), is_cut) == (12, True)
    assert "the timeline has the first" in (result.folder / "log.txt").read_text(encoding="utf-8")
    assert len(result.steps["step"]) == 30 * world_size


def test_explain_finds_the_link_between_two_sites_and_what_if_agrees_with_a_run():
    result = run(topology=TWO_SITES)
    largest = str(result.explain()).splitlines()[2]
    assert "left->right" in largest or "right->left" in largest
    assert "pauses" not in str(result.explain())
    faster = run("faster", topology=TWO_SITES | {"bottleneck_bandwidth": "50 Gbit/s"})
    assert psgdsim.what_if(result, "topology.bottleneck_bandwidth=50 Gbit/s").seconds == faster.summary["time_s"]


@pytest.mark.parametrize(("parameters", "cause"), [(120_000_000, "link"), (100, "latency")])
def test_explain_tells_the_transfers_of_a_tree_from_its_latencies(parameters, cause):
    changes = {"model": {"kind": "sized", "parameters": parameters}, "compute": {"kind": "constant", "time": "1 us"}}
    largest = run(strategy={"kind": "all_reduce", "algorithm": "tree"}, **changes).explain().bounds[0]
    assert cause in largest.what
    assert largest.part > 0.8


def test_explain_blames_none_of_equal_links():
    assert "alike" in str(run(compute={"kind": "constant", "time": "1 ms"}, max_steps=12).explain()).splitlines()[2]


def test_a_stopped_run_resumes_and_a_finished_one_is_extended():
    def interrupt(_time, step, *_):
        if step == 2:
            signal.raise_signal(signal.SIGTERM)

    saved = {"checkpoint": {"every": "2 steps"}}
    stopped = even_if_stopped(psgdsim.run, JOB | saved, out="stopped", progress=interrupt)
    assert (stopped.summary["status"], stopped.summary["steps"]) == ("stopped", 2)
    extended = psgdsim.resume(psgdsim.resume(stopped), overrides={"max_steps": 5})
    assert list(extended.steps["time"]) == list(run(**saved, max_steps=5).steps["time"])


@pytest.mark.parametrize("saved", [None, {"every": "1 step"}])
def test_a_rank_that_never_returns_ends_the_run_with_its_name(saved):
    with pytest.raises(RankFailed, match=r"rank 7.*crashed at 1\.5 s"):
        run(faults=[{"kind": "crash", "rank": 7, "at": "1.5 s"}], checkpoint=saved)


@pytest.mark.parametrize(
    ("changes", "key"),
    [
        ({"trace": "full"}, "trace: full"),
        ({"network": {"model": "fifo"}}, "network.model"),
        (TRAINED | {"network": {"tcp": "linux"}}, "network.tcp"),
        (TRAINED | LOOPBACK, "hosts.loopback"),
    ],
)
def test_a_run_of_single_messages_names_their_key_and_number(changes, key):
    experiment = build(from_dict(JOB | {"world_size": 128, "max_steps": 100} | changes))
    line = slow_run_notice(experiment, fast_paths.GROUP_CLOCK.blocking_key(experiment))
    assert line.startswith(f"because of {key}, this run simulates some 3,000,000 single messages")  # 100 x 128 x 254
    assert line.endswith(" min")


def test_a_broadcast_by_native_multicast_is_named_as_slow():
    broadcast = {"strategy": {"kind": "all_reduce", "algorithm": "broadcast"}, "world_size": 128, "max_steps": 300}
    native = {"topology": {"kind": "star", "bandwidth": "1 Gbit/s", "latency": "1 ms", "multicast": "native"}}
    line = slow_run_notice(build(from_dict(JOB | TRAINED | broadcast | native)), "")
    assert line.startswith("because of topology.multicast, this run simulates")


def test_the_forecast_comes_before_the_first_step_and_only_in_slow_runs(monkeypatch):
    assert slow_run_notice(build(from_dict(JOB | TRAINED | {"world_size": 128, "max_steps": 100})), "") is None
    monkeypatch.setattr("psgdsim.sim.forecast.SLOW_RUN_SECONDS", 0.0)
    said = []
    redundant = JOB | {"strategy": {"kind": "all_reduce", "algorithm": "tree", "redundancy": 2}, "max_steps": 1}
    psgdsim.run(redundant, out="run", announce=said.append, progress=lambda *_: said.append("a step"))
    assert said[said.index("a step") - 1].startswith("because of strategy")


def test_long_run_with_random_step_times_logs_its_forecast_once(monkeypatch):
    monkeypatch.setattr("psgdsim.sim.group_clock.run.NOTICE_DELAY", 0.0)
    monkeypatch.setattr("psgdsim.sim.group_clock.run.LONG_RUN_MINUTES", 0)
    log = (run(max_steps=None, max_time="5 s").folder / "log.txt").read_text(encoding="utf-8")
    assert log.count("because of compute, no step repeats another; this run takes about") == 1


def test_the_tools_show_a_lost_group_among_many():
    elastic = HSDP["strategy"] | {"on_peer_loss": "drop"}
    result = run(world_size=1200, strategy=elastic, faults=[{"kind": "crash", "rank": 9, "at": "0.1 s"}])
    assert "1,196 on average" in str(result)
    assert "1,192 workers train on average instead of 1,196" in str(psgdsim.what_if(result, "strategy.shard.group=8"))
    bars = [path.get_extents() for each in plot_timeline(result).collections for path in each.get_paths()]
    assert [(round(bar.y0), round(bar.y1)) for bar in bars] == [(0, 1199), (0, 7), (12, 1199)]
    assert not any("pauses" in bound.what for bound in result.explain().bounds if bound.part > 0.01)


def test_a_tree_in_place_of_a_vector_gets_advice():
    with pytest.raises(PsgdsimError, match=r"expected one vector; got a dict.*RAVEL"):
        time_program(lambda node: collectives.ring_reduce_scatter(node, {"w": sized(8)}, tag="sum"), 3, star(1e9, 0.0))
