"""Simulated runs that restart from checkpoints, and what votes, start-ups and overlapping faults cost."""

from __future__ import annotations

import signal

import pytest
from builders.churn import scenario, spec, views
from builders.scenarios import star
from harness.stopped_runs import even_if_stopped
from matplotlib.figure import Figure

import psgdsim
from psgdsim.base.errors import RankFailed
from psgdsim.report import plot_timeline
from psgdsim.report.explain import explain
from psgdsim.runs.sweeps.table import SweepRecord, summary_row
from psgdsim.sim.recovery import restart_policy
from psgdsim.testing.training import run_scenario

FAIL = {"kind": "all_reduce"}
CLOCK = {
    "topology": star(None, "0 s"),
    "compute": {"kind": "constant", "time": "1 s"},
}
SAVED = {"checkpoint": {"every": "4 steps"}}
LONG_WAITS = {"real": {"join_timeout": "1 d"}}
FREQUENT_CRASHES = {"kind": "crash", "mtbf": "1 s", "restart_after": "0 s"}
STATE_NBYTES = 4 * (6 + 6 + 2)  # parameters, momentum, the step and the learning rate


def crash(rank, at, length=None):
    return {"kind": "crash", "rank": rank, "at": f"{at} s", "restart_after": length and f"{length} s"}


def all_crash(at, *lengths):
    return [crash(rank, at, length) for rank, length in enumerate(lengths)]


def run(tmp_path, strategy, name="run", **changes):
    return psgdsim.run(scenario(strategy, **CLOCK | SAVED | changes), out=tmp_path / name)


@pytest.mark.parametrize(
    ("strategy", "changes"),
    [
        (FAIL, {"codec": {"kind": "error_feedback", "codec": {"kind": "top_k", "k": 2}}}),
        ({"kind": "diloco", "period": 3}, {"timed_as": {"parameters": 1000, "layers": 2}}),
        ({"kind": "parameter_server"}, {}),
        (spec("sgp"), {}),
    ],
    ids=["error feedback", "in mid-round, timed as another model", "with a server", "elastic, with shares in flight"],
)
def test_a_restart_repeats_the_lost_steps_with_the_same_bits(strategy, changes):
    faults = all_crash(6.5, 2, 2, 2, 2) if "on_peer_loss" in strategy else [crash(1, 6.5, 2)]
    got, calm = (run_scenario(scenario(strategy, faults=each, **CLOCK, **SAVED, **changes)) for each in (faults, []))
    assert [each.digest for each in got.reports] == [each.digest for each in calm.reports]
    assert got.restarts == [(6.5, 4, 2, 2.5, 2.0)]
    assert got.time == calm.time + 4.5
    assert [row | {"time": 0} for row in got.evals] == [row | {"time": 0} for row in calm.evals]
    assert [(row["step"], row["samples"]) for row in got.rows] == [(row["step"], row["samples"]) for row in calm.rows]


def test_writing_reading_and_starting_take_their_times(tmp_path):
    saved = {"every": "4 steps", "write_rate": f"{STATE_NBYTES} B/s", "read_rate": f"{STATE_NBYTES // 2} B/s"}
    result = run(tmp_path, FAIL, faults=[crash(1, 9.5, 3)], checkpoint=saved, real={"startup_time": "20 s"})
    summary, end = result.summary, 9.5 + 3 + 20 + 2 + 12 + 2  # the crash cuts short the checkpoint of step 8
    assert summary["restarts"] == [{"time": 9.5, "after_step": 4, "lost_steps": 3, "lost_s": 4.5, "wait_s": 25}]
    assert (summary["time_s"], summary["efficiency"]) == (end, pytest.approx(16 / end))
    assert (summary["lost_steps"], summary["samples"], summary["committed_samples"]) == (3, 256, 256)
    own = result.steps["rank"] == 0
    assert (result.steps["compute_s"] + result.steps["wait_s"])[own].sum() == end
    parts = {bound.what: bound.part * end for bound in explain(result.folder).bounds}
    assert parts["writing checkpoints"] == pytest.approx(3)
    assert parts["recovery from lost workers, and joins"] == pytest.approx(25)


def test_equal_states_of_two_codecs_are_both_written(tmp_path):
    saved = {"checkpoint": {"every": "2 steps", "write_rate": "24 B/s"}, "max_steps": 3, "faults": []}
    strategy = {"kind": "local_sgd", "period": 4}
    plain = run(tmp_path, strategy, "plain", **saved)
    coded = run(tmp_path, strategy, "coded", codec={"kind": "ef21", "codec": {"kind": "identity"}}, **saved)
    # The codecs of models and of gradients still have their initial states, of 6 parameters each.
    assert coded.summary["time_s"] - plain.summary["time_s"] == pytest.approx(2)


@pytest.mark.parametrize(("dtype", "per_parameter"), [("float32", 4 + 8), ("bfloat16", 2 + 4 + 8)])
@pytest.mark.parametrize("shard", [None, {"stage": 3}], ids=["whole", "sharded"])
def test_a_checkpoint_has_the_size_of_the_parameters_and_the_optimizer_in_memory(dtype, per_parameter, shard, tmp_path):
    """ZeRO (arXiv 1910.02054, section 3.1) counts 12 bytes per parameter for Adam in mixed precision."""
    large = {
        "model": {"kind": "sized", "parameters": 8_000_000_000, "dtype": dtype, "layers": 4},
        "optimizer": {"kind": "adamw", "learning_rate": 0.001},
        "checkpoint": {"every": "4 steps", "write_rate": "1 GB/s"},
    }
    summary = run(tmp_path, FAIL | {"shard": shard}, **large, world_size=4, max_steps=6, faults=[]).summary
    memory, pause = summary["device_memory"], summary["time_s"] - 6
    assert pause == pytest.approx(8 * per_parameter / (4 if shard else 1))
    assert pause == pytest.approx((memory["parameters"] + memory["optimizer"]) / 1e9)


def test_a_lasting_cut_ends_a_pause_without_a_limit_and_is_named():
    faults = [{"kind": "cut", "links": "host1.*", "at": "4.5 s"}, crash(0, 1.5, 1)]
    slow = {"topology": star("1 Gbit/s", "1 ms"), "faults": faults}
    with pytest.raises(RankFailed, match=r"cut of host1.*paused for 1800 s"):
        run_scenario(scenario(FAIL | {"on_peer_loss": "wait"}, **CLOCK | SAVED | slow))


def test_a_cut_after_the_final_model_does_not_fail_the_run():
    slow = {
        "topology": star("1 Gbit/s", "1 ms"),
        "compute": {"kind": "fixed_slow_set", "time": "1 s", "delay": "100 s", "ranks": [1]},
    }
    settings = scenario({"kind": "parameter_server", "sync": "async"}, **slow, faults=[])
    calm = run_scenario(settings)
    late = run_scenario(settings | {"faults": [{"kind": "cut", "links": "host1.*", "at": f"{calm.time + 1} s"}]})
    assert (late.time, late.reports[-1].digest) == (calm.time, calm.reports[-1].digest)


def test_the_summary_says_why_a_run_could_not_restart(tmp_path):
    settings = scenario(FAIL, **CLOCK | SAVED, faults=[crash(1, 5.5)])
    error = psgdsim.run(settings, out=tmp_path / "run", check=False).summary["error"]
    assert error["notes"][0] == "the run cannot restart, because too few workers come back: not rank 1"


def test_an_interval_in_seconds_counts_virtual_time():
    outcome = run_scenario(scenario(FAIL, faults=[crash(0, 11.5, 1)], checkpoint={"every": "4.5 s"}, **CLOCK))
    assert outcome.restarts[0].after_step == 10


def test_any_worker_can_continue_from_the_checkpoint_of_others(tmp_path):
    faults = [crash(3, 0.5, 9), crash(0, 6.5), crash(1, 6.5), crash(2, 6.5, 6)]
    summary = run(tmp_path, spec("all_reduce"), faults=faults).summary
    assert views(summary["membership"]) == [(0, [0, 1, 2, 3]), (0, [0, 1, 2]), (4, []), (4, [3]), (7, [2, 3])]
    assert summary["committed_samples"] == 4 * (4 * 3 + 3 * 1 + 9 * 2)
    assert summary["efficiency"] == pytest.approx(summary["committed_samples"] / summary["time_s"] / 16)


def test_a_run_may_begin_without_workers_and_wait_for_hours(tmp_path):
    (tmp_path / "counts.csv").write_text("time,count\n0,0\n7200,1\n9000,2\n")
    faults = [{"kind": "availability", "path": str(tmp_path / "counts.csv")}]
    summary = run(tmp_path, spec("diloco", min_workers=2), faults=faults, **LONG_WAITS).summary
    assert (summary["time_s"], summary["lost_steps"], summary["efficiency"]) == (9016, 0, pytest.approx(8 / 9016))


@pytest.mark.parametrize("down", ["crash", "freeze"])
@pytest.mark.parametrize("strategy", [FAIL, spec("all_reduce", min_workers=4)], ids=["fail", "drop"])
def test_a_trace_that_begins_with_some_workers_needs_no_checkpoint(strategy, down, tmp_path):
    (tmp_path / "counts.csv").write_text("time,count\n0,1\n7200,4\n")
    faults = [{"kind": "availability", "path": str(tmp_path / "counts.csv"), "down": down}]
    summary = run(tmp_path, strategy, faults=faults, checkpoint=None, **LONG_WAITS).summary
    assert (summary["time_s"], summary["steps"]) == (7216, 16)


def test_the_time_limit_ends_a_wait_with_the_last_checkpoint(tmp_path):
    late = run(tmp_path, FAIL, faults=[crash(1, 6.5, 99)], max_time="20 s").summary
    short = run(tmp_path, FAIL, "short", faults=[], max_steps=4).summary
    assert (late["time_s"], late["steps"], late["ended_by"]) == (20, 4, "max_time")
    assert (late["params_sha256"], late["final"]) == (short["params_sha256"], short["final"])


@pytest.mark.parametrize("every", ["4 steps", "4 s"])
def test_a_run_that_ended_in_a_wait_can_be_extended(every, tmp_path):
    changes = {"faults": [crash(1, 6.5, 99)], "checkpoint": {"every": every}}
    run(tmp_path, FAIL, max_time="20 s", **changes)
    longer = psgdsim.resume(tmp_path / "run", overrides="max_time=110 s").summary
    whole = run(tmp_path, FAIL, "whole", max_time="110 s", **changes).summary
    assert all(longer[key] == whole[key] for key in ("steps", "params_sha256", "restarts", "efficiency"))


def test_a_pause_loses_nothing_and_ends_by_the_timeout(tmp_path):
    strategy, faults = spec("all_reduce", min_workers=4), [crash(1, 6.5, 7200)]
    assert run(tmp_path, strategy, faults=faults, real={"join_timeout": "3 h"}).summary["restarts"] == []
    with pytest.raises(RankFailed, match="paused for 3600 s"):
        run(tmp_path, strategy, "limited", faults=faults, real={"join_timeout": "1 h"})


@pytest.mark.parametrize(
    ("changes", "words"),
    [
        ({"faults": [crash(1, 6.5)]}, "too few workers come back"),
        ({"faults": [crash(1, 6.5, 9), crash(1, 7)]}, "too few workers come back"),
        ({"faults": [crash(1, 1.5, 9)], "max_time": "5 s"}, "before the first checkpoint"),
        ({"faults": [FREQUENT_CRASHES], "real": {"startup_time": "0 s"}}, "lower checkpoint.every"),
        ({"faults": [FREQUENT_CRASHES], "real": {"startup_time": "auto"}}, "crash again while they start"),
    ],
)
def test_a_run_that_cannot_restart_says_why(changes, words, monkeypatch):
    monkeypatch.setattr(restart_policy, "MAX_FUTILE_RESTARTS", 5)
    with pytest.raises(RankFailed, match=words):
        run_scenario(scenario(FAIL, **CLOCK, **SAVED, **changes))


@pytest.mark.parametrize("saved", [None, {"every": "4 steps", "restart": False}])
@pytest.mark.parametrize("faults", [[crash(1, 9.5, 0.2)], all_crash(9.5, 3, 2, 3, 3)], ids=["short", "of all"])
def test_without_restarts_a_crash_that_nobody_notices_names_the_rank(faults, saved):
    with pytest.raises(RankFailed, match=r"rank 1: step 10: it crashed at 9\.5 s"):
        run_scenario(scenario({"kind": "diloco", "period": 8}, faults=faults, checkpoint=saved, **CLOCK))


def test_an_asynchronous_run_outlives_its_server_and_all_its_workers():
    strategy = {"kind": "parameter_server", "sync": "async", "on_peer_loss": "drop"}
    faults = [crash(4, 4.5, 1), *all_crash(10, 1, 2, 3, 4)]
    outcome = run_scenario(scenario(strategy, faults=faults, **CLOCK, checkpoint={"every": "3 steps"}))
    assert [(each.time, each.after_step, each.wait_s) for each in outcome.restarts] == [(4.5, 3, 1), (10, 6, 1)]
    assert [row["step"] for row in outcome.reports[4].rows] == list(range(1, 17))


@pytest.mark.parametrize("stop", [5, 9])
def test_a_run_with_restarts_resumes_like_an_unbroken_one(stop, tmp_path):
    def interrupt(_time, step, *_):
        if step == stop:
            signal.raise_signal(signal.SIGTERM)

    source = scenario(spec("all_reduce"), faults=all_crash(6.5, 1, 3, 3, 3), **CLOCK, **SAVED)
    whole = psgdsim.run(source, out=tmp_path / "whole").summary
    even_if_stopped(psgdsim.run, source, out=tmp_path / "run", progress=interrupt)
    resumed = psgdsim.resume(tmp_path / "run").summary
    assert all(resumed[key] == whole[key] for key in ("params_sha256", "final", "restarts", "membership"))


@pytest.mark.parametrize(("latency", "round_trip"), [(None, 0.002), ("100 ms", 0.2), ("0 s", 0)])
@pytest.mark.parametrize(("kind", "num_votes"), [("all_reduce", 16), ("diloco", 4)])
def test_a_vote_costs_a_round_trip_to_the_coordinator(kind, num_votes, latency, round_trip):
    changes = {"faults": [], "real": {"coordinator_latency": latency}, "max_time": "1 h"}
    changes["topology"] = star(None, "1 ms")
    drop, fail = (run_scenario(scenario(spec(kind, on_peer_loss=how), **changes)) for how in ("drop", "fail"))
    assert drop.time == pytest.approx(fail.time + num_votes * round_trip)


@pytest.mark.parametrize("kind", ["all_reduce", "diloco", "streaming_diloco"])
def test_the_time_limit_ends_drop_and_fail_with_the_same_step(kind):
    changes = {**CLOCK, "faults": [], "max_time": "6.5 s", "max_steps": None, "execution": "batched"}
    drop, fail = (run_scenario(scenario(spec(kind, on_peer_loss=how), **changes)) for how in ("drop", "fail"))
    assert (drop.time, drop.reports[0].digest) == (7, fail.reports[0].digest)


@pytest.mark.parametrize("first", ["crash", "freeze"])
@pytest.mark.parametrize("second", ["crash", "freeze"])
@pytest.mark.parametrize("lengths", [(0.4, 7), (7.2, 0.2)], ids=["the second is longer", "the first is longer"])
def test_a_worker_is_back_when_the_last_of_its_faults_has_ended(first, second, lengths):
    keys = {"crash": "restart_after", "freeze": "for"}
    faults = [
        {"kind": kind, "rank": 2, "at": f"{at} s", keys[kind]: f"{length} s"}
        for kind, at, length in zip((first, second), (1.1, 1.3), lengths, strict=True)
    ]
    outcome = run_scenario(scenario(spec("all_reduce"), faults=faults, real={"heartbeat_timeout": "1 s"}, **CLOCK))
    first_after = next(row["time"] for row in outcome.reports[2].rows if row["step"] > 1)
    assert 8.3 + 1 <= first_after < 8.3 + 2.01


def test_efficiency_counts_samples(tmp_path):
    shares = {"batch_size": None, "global_batch_size": 6, "max_steps": 4}  # 2, 2, 1 and 1 samples
    result = run(tmp_path, spec("all_reduce"), faults=[crash(0, 0)], **shares)
    assert result.summary["efficiency"] == pytest.approx(4 / 6)


def test_runs_without_values_that_time_has_ended_are_ranked_by_throughput(tmp_path):
    problem = {"model": {"kind": "sized", "parameters": 10}, "data": {"kind": "none"}, "max_time": "12 s"}
    for every in (2, 5):
        run(tmp_path, FAIL, str(every), faults=[crash(1, 4.1, 0.4)], checkpoint={"every": f"{every} steps"}, **problem)
    rows = psgdsim.compare(tmp_path / "5", tmp_path / "2").rows
    assert [row.measures["lost steps"].mean for row in rows] == [0, 4]


def test_the_table_of_a_sweep_has_the_costs_and_a_timeline_shows_who_trains(tmp_path):
    result = run(tmp_path, FAIL, faults=[crash(1, 6.5, 1.5)], trace="off")
    row = summary_row(SweepRecord(result.folder, "", {}, None))
    assert (row["efficiency"], row["lost_steps"], row["committed_samples"]) == (pytest.approx(16 / 20), 2, 256)
    bars = plot_timeline(result, ax=Figure().subplots()).collections
    spans = [[tuple(path.get_extents().intervalx) for path in bars[i].get_paths()] for i in (0, 4)]
    assert spans == [[(0, 6.5), (8, 20)], [(4, 6.5)]]


def test_a_run_without_samples_has_no_efficiency(tiny, tmp_path):
    tiny["strategy"] = {"kind": "fedavg", "client_fraction": 0.001, "privacy": {"clip": 1.0, "noise": 2}}
    tiny["checkpoint"] = {"every": "2 steps", "write_rate": "1 MB/s"}
    tiny["faults"] = [{"kind": "crash", "rank": 1, "at": "1 ms", "restart_after": "50 ms"}]
    summary = psgdsim.run(tiny, out=tmp_path / "run").summary
    assert (summary["status"], summary["samples"], "efficiency" in summary) == ("completed", 0, False)
