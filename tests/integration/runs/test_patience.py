"""Early stopping, in every engine and in both modes, against the loop of Keras's `EarlyStopping`."""

from __future__ import annotations

import math

import pytest
from instruments.run_folders import way_of_values

import psgdsim
from psgdsim.core.metrics.base import MetricCriterion
from psgdsim.core.stop_rules import Schedule, StopTarget
from psgdsim.errors import ScenarioError
from psgdsim.sim import run as engines

ASYNC = {"kind": "parameter_server", "sync": "async"}
EARLY = {
    "optimizer": {"kind": "sgd", "learning_rate": 1.0},
    "evaluate": {"every": "2 steps", "at_start": True, "keep_best": "test_loss"},
    "target": {"metric": "test_loss", "patience": 3},
    "checkpoint": {"every": "2 steps"},
    "max_steps": 400,
}


def assert_stops_as_keras(run):
    best, wait, steps = math.inf, 0, run.evals["step"].tolist()
    for step, loss in zip(steps[1:], run.evals["test_loss"][1:], strict=True):
        best, wait = (loss, 0) if loss < best else (best, wait + 1)
        assert (wait == 3) == (step == run.summary["steps"])
    assert (run.summary["ended_by"], steps[-1]) == ("patience", run.summary["steps"])


@pytest.mark.parametrize(
    ("strategy", "engine"), [({"kind": "all_reduce", "algorithm": "ring"}, "vectorized"), (ASYNC, "tape")]
)
def test_engines_and_resumed_runs_stop_at_the_same_step(tiny, tmp_path, monkeypatch, strategy, engine):
    tiny |= EARLY | {"strategy": strategy}
    whole = psgdsim.run(tiny, out=tmp_path / "whole")
    assert_stops_as_keras(whole)
    last = whole.summary["steps"]
    assert whole.summary["best"]["step"] in (0, last - 6)
    with pytest.raises(ScenarioError, match=r"test_loss has not improved for target\.patience=3 evaluations"):
        psgdsim.resume(whole.folder, overrides="max_steps=500")
    assert psgdsim.resume(whole.folder, overrides="target.patience=4").summary["steps"] > last
    monkeypatch.setattr(engines, "FEW_RANKS", 0)
    part = psgdsim.run(tiny | {"max_steps": last - 3}, out=tmp_path / "part").summary
    assert (part["ended_by"], way_of_values(part)) == ("max_steps", engine)
    assert psgdsim.resume(tmp_path / "part", overrides="max_steps=400").summary["steps"] == last


@pytest.mark.real
@pytest.mark.parametrize("strategy", [{"kind": "all_reduce"}, ASYNC], ids=["all_reduce", "async"])
def test_real_runs_continue_the_count(tiny, tmp_path, strategy):
    tiny |= EARLY | {"strategy": strategy, "world_size": 2, "optimizer": {"kind": "sgd", "learning_rate": 1e-20}}
    assert psgdsim.run(tiny | {"max_steps": 4}, mode="real", out=tmp_path / "run").summary["ended_by"] == "max_steps"
    run = psgdsim.resume(tmp_path / "run", overrides="max_steps=400")
    assert run.summary["ended_by"] == "patience"
    if strategy is ASYNC:  # it trains on while step 8 is evaluated
        assert 8 <= run.summary["steps"] < 400
    else:
        assert_stops_as_keras(run)
        assert run.summary["steps"] == 8


def test_ties_and_undefined_values_are_no_improvement():
    schedule = Schedule(99, 1, target=StopTarget(MetricCriterion("f1", "max"), 0.9, 2))
    rows = [{"step": step, "f1": f1} for step, f1 in enumerate([1.0, math.nan, 0.1, None, 0.5, 0.5, math.nan, 0.6])]
    assert [schedule.is_stalled(rows[:num]) for num in range(1, 9)] == [False] * 6 + [True] * 2
    assert not schedule.is_target_met(rows)


def test_a_target_needs_a_value_or_a_patience(tiny):
    with pytest.raises(ScenarioError, match=r"target\.value: required"):
        psgdsim.run(tiny | {"target": {"metric": "test_loss"}})
