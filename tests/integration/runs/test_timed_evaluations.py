"""`evaluate.every` as a time, in every engine and in both modes, against the times in `steps.csv`."""

from __future__ import annotations

import math

import pytest
from instruments.run_folders import way_of_values

import psgdsim
from psgdsim import scenario
from psgdsim.errors import ScenarioError
from psgdsim.planning.arguments import common_changes
from psgdsim.runs.retiming import is_timing_independent
from psgdsim.sim import run as engines

RING = {"kind": "all_reduce", "algorithm": "ring"}
ASYNC = {"kind": "parameter_server", "sync": "async"}
FEDAVG = {"kind": "fedavg", "client_fraction": 0.7, "local_steps": 2}
LOCAL = {"kind": "local_sgd", "period": 2}
SECONDS = 0.017


@pytest.fixture
def timed(tiny):
    return tiny | {"model": {"kind": "softmax_regression"}, "evaluate": {"every": "17 ms"}, "max_steps": 20}


def expected_steps(run, ranks, seconds=SECONDS, period=1):
    """Return the first step that one of some ranks ends after each multiple of an interval, and the last step."""
    ends = {}
    for rank, step, time in zip(*(run.steps[name].tolist() for name in ("rank", "step", "time")), strict=True):
        if rank in ranks and step % period == 0:
            ends[step] = min(time, ends.get(step, math.inf))
    multiples = [seconds * i for i in range(1, 1 + int(max(ends.values()) / seconds))]
    firsts = {min(step for step, time in ends.items() if time >= multiple) for multiple in multiples}
    return sorted({*firsts, run.summary["steps"]})


@pytest.mark.parametrize(
    ("strategy", "ranks", "engine"),
    [
        (RING, range(4), "vectorized"),
        (LOCAL, range(4), "vectorized"),
        ({"kind": "parameter_server"}, range(5), "vectorized"),
        (ASYNC, [4], "tape"),
        ({"kind": "ad_psgd"}, [0], "tape"),
        (FEDAVG, [4], "tape"),
    ],
    ids=["ring", "local", "server", "async", "gossip", "fedavg"],
)
def test_engines_evaluate_the_first_step_after_each_multiple(timed, tmp_path, monkeypatch, strategy, ranks, engine):
    timed |= {"strategy": strategy, "world_size": 4}
    run = psgdsim.run(timed, out=tmp_path / "run")
    steps = run.evals["step"].tolist()
    assert steps == expected_steps(run, ranks, period=strategy.get("period", 1))
    assert 2 < len(steps) < 15
    monkeypatch.setattr(engines, "FEW_RANKS", 0)
    fast = psgdsim.run(timed, out=tmp_path / "fast")
    assert (way_of_values(fast.summary), fast.evals["step"].tolist()) == (engine, steps)


def test_evaluations_change_neither_the_clock_nor_the_values(timed, tmp_path):
    timed |= {"strategy": {"kind": "d_psgd"}, "evaluate": {"every": "17 ms", "per_worker": True}}
    some = psgdsim.run(timed, out=tmp_path / "some").evals
    every = psgdsim.run(timed, overrides="evaluate.every=1 step", out=tmp_path / "every").evals
    assert 2 < len(some["step"]) < 15
    for column in ("time", "test_loss", "test_loss_worst_tenth"):
        assert some[column].tolist() == pytest.approx(every[column][some["step"] - 1].tolist())


@pytest.mark.parametrize("strategy", [RING, ASYNC], ids=["ring", "async"])
@pytest.mark.parametrize("first_target", [None, 0.99])
def test_a_resumed_run_stops_at_the_same_evaluation(timed, tmp_path, strategy, first_target):
    timed |= {"strategy": strategy, "checkpoint": {"every": "5 steps"}, "target_accuracy": 0.6, "max_steps": 400}
    whole = psgdsim.run(timed, out=tmp_path / "whole")
    is_reached = (whole.evals["test_accuracy"] >= 0.6).tolist()
    assert (whole.summary["ended_by"], is_reached.index(True)) == ("target_accuracy", len(is_reached) - 1)
    psgdsim.run(timed | {"max_steps": 13, "target_accuracy": first_target}, out=tmp_path / "part")
    resumed = psgdsim.resume(tmp_path / "part", overrides=["max_steps=400", "target_accuracy=0.6"])
    for column in ("step", "time", "test_loss"):
        assert resumed.evals[column].tolist() == pytest.approx(whole.evals[column].tolist())


def test_a_restart_keeps_one_evaluation_per_interval(timed, tmp_path):
    timed |= {"checkpoint": {"every": "5 steps"}, "max_steps": 30}
    timed["faults"] = [{"kind": "crash", "rank": 1, "at": "68 ms", "restart_after": "50 ms"}]
    run = psgdsim.run(timed, out=tmp_path / "run")
    assert run.summary["lost_steps"] > 0
    steps = run.evals["step"].tolist()
    intervals = (run.evals["time"][:-1] // SECONDS).tolist()
    assert (steps, intervals) == (sorted({*steps}), sorted({*intervals}))
    assert intervals[0] < 3 < 6 < intervals[-1]


def test_runs_share_no_values_and_a_plan_counts_steps(timed):
    base, notes = scenario.read(timed), []
    assert not is_timing_independent(base)
    assert is_timing_independent(scenario.read(timed, ["evaluate.every=3 steps"]))
    changes, _, _ = common_changes(timed, base, {}, None, notes)
    assert changes["evaluate.every"] == "1 steps"
    assert notes[0].startswith("evaluate.every is ignored")


@pytest.mark.parametrize("every", ["0 s", "-1 s", "2"])
def test_an_interval_is_positive_and_has_a_unit(timed, every):
    with pytest.raises(ScenarioError, match=r"evaluate\.every: expected .*a time"):
        scenario.read(timed, [f"evaluate.every={every}"])


@pytest.mark.real
@pytest.mark.parametrize("strategy", [LOCAL, ASYNC, FEDAVG], ids=["local", "async", "fedavg"])
def test_real_runs_evaluate_once_per_interval_also_when_resumed(timed, tmp_path, strategy):
    timed |= {"strategy": strategy, "world_size": 2, "checkpoint": {"every": "10 steps"}, "max_steps": 60}
    psgdsim.run(timed | {"evaluate": {"every": "10 ms"}}, mode="real", out=tmp_path / "run")
    run = psgdsim.resume(tmp_path / "run", overrides="max_steps=120")
    steps, times = run.evals["step"].tolist(), run.evals["time"].tolist()
    intervals = [math.floor(time / 0.01) for step, time in zip(steps, times, strict=True) if step not in (60, 120)]
    assert len({*intervals}) == len(intervals) > 0
    if strategy is LOCAL:
        assert all(step % 2 == 0 for step in steps)
    else:
        assert steps == sorted({60, *expected_steps(run, [2], 0.01)})
