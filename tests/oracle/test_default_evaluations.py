"""Epochs, evaluations, patience and schedules follow what a strategy declares about its steps."""

from __future__ import annotations

import math
from dataclasses import replace

import numpy as np
import pytest
from builders.scenarios import small_scenario, star
from hypothesis import given
from hypothesis import strategies as st

import psgdsim
from psgdsim import scenario
from psgdsim.core.evaluation_grid import EvaluationGrid
from psgdsim.core.run_checkpoints import saved_steps
from psgdsim.core.stop_rules import Schedule, StepIntervals
from psgdsim.errors import ScenarioError
from psgdsim.scenario.experiment import build

TIMED = {"topology": star("1 Gbit/s", "100 us"), "compute": {"kind": "constant", "time": "10 ms"}}
FEDAVG = {"kind": "fedavg", "client_fraction": 1.0, "local_epochs": 1}


def samples(num: int, **keys: int) -> dict[str, object]:
    return {"kind": "synthetic_classification", "num_samples": num, **keys}


def run(**changes: object):
    return psgdsim.run(small_scenario(**{"world_size": 4} | TIMED | changes), quiet=True)


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


# --- the grid -----------------------------------------------------------------------------------------------------


@given(st.integers(1, 10**7), st.integers(1, 300))
def test_each_model_is_followed_by_an_evaluation_within_a_tenth(round_number, period):
    schedule = Schedule(math.inf, has_grid=True, changes_model=lambda step: step % period == 0)
    step = round_number * period
    evaluated = schedule.next_evaluation(step - 1)
    assert step <= evaluated <= 1.1 * step
    assert evaluated % period == 0


@given(st.integers(1, 9), st.sampled_from([None, 1, 7, 12]), st.sampled_from([1, 5, 20]), st.booleans())
def test_the_next_evaluation_is_the_first_step_that_is_one(period, every, min_gap, has_grid):
    intervals = StepIntervals(1, EvaluationGrid(min_gap, 100), EvaluationGrid(min_gap))
    schedule = Schedule(130, every, intervals=intervals, has_grid=has_grid)
    schedule = replace(schedule, changes_model=lambda step: step % period == 0)
    evaluated = [step for step in range(1, 131) if schedule.is_evaluation(step)]
    for step in range(130):
        assert schedule.next_evaluation(step) == min(later for later in evaluated if later > step)


def test_a_million_steps_have_under_200_evaluations():
    schedule, steps = Schedule(10**6, has_grid=True), [0]
    while steps[-1] < 10**6:
        steps.append(schedule.next_evaluation(steps[-1]))
    assert len(steps) - 1 == 185


@pytest.mark.parametrize("strategy", ["all_reduce", "asgd", {"kind": "local_sgd", "period": 3}])
def test_the_default_time_to_a_target_is_within_a_tenth_of_that_of_every_step(strategy):
    keys = {"strategy": strategy, "data": samples(20_000, num_test_samples=500), "max_steps": 125}
    keys["optimizer"] = {"kind": "sgd", "learning_rate": 0.01}  # so small that the loss falls in every step
    every_step = run(**keys, evaluate={"every": "1 step", "max_rows": 500}).evals
    target = float(every_step["test_loss"][every_step["step"] <= 103][-1])
    keys |= {"evaluate": {"max_rows": 500}}
    true_time = every_step["time"][every_step["test_loss"] <= target][0]
    named_later = psgdsim.compare(run(**keys), target_loss=target)
    stopped = run(**keys, target={"metric": "test_loss", "value": target})
    for seconds in (named_later.rows[0].measures[named_later.by].mean, stopped.summary["time_s"]):
        assert true_time <= seconds <= 1.1 * true_time


def test_a_target_that_a_noisy_score_meets_briefly_is_found_or_is_in_the_range():
    keys = {"data": {"kind": "digits"}, "optimizer": {"kind": "sgd", "learning_rate": 1.0}, "max_steps": 150}
    every_step, default = run(**keys, evaluate={"every": "1 step"}).evals, run(**keys)
    num_late = 0
    for target in np.unique(np.maximum.accumulate(every_step["test_accuracy"])[20:]).tolist():
        true_time = every_step["time"][every_step["test_accuracy"] >= target][0]
        table = psgdsim.compare(default, target=target)
        seen = table.rows[0].measures[table.by]
        if not seen.mean <= 1.1 * true_time:
            num_late += 1
            assert table.rows[0].measures["other end of range"].mean <= true_time
            assert "between" in str(table) or "or never" in str(table)
            assert run(**keys, target_accuracy=target).summary["time_s"] == true_time
    assert num_late


def test_the_evaluations_of_a_large_model_cost_less_than_its_training():
    data = samples(50_000, num_test_samples=10_000, num_features=8)
    keys = {"model": {"kind": "mlp", "hidden": [2048, 2048]}, "data": data, "max_steps": 20_000}
    schedule = build(scenario.read(small_scenario(world_size=4, batch_size=16, **keys))).task.schedule
    steps = [step for step in range(1, 20_001) if schedule.is_evaluation(step)]
    evaluated = sum(10_000 if schedule.is_brief(step, 0.0) else 60_000 for step in steps)
    assert evaluated < 3 * 64 * 20_000  # a gradient costs three forward passes
    assert len(steps) > 40


def test_only_some_evaluations_of_a_large_training_set_include_its_loss():
    data = samples(30_000, num_test_samples=200, num_features=8)
    keys = {"model": {"kind": "mlp", "hidden": [400, 400]}, "data": data, "batch_size": 256, "max_steps": 12}
    default = run(**keys)
    has_loss = np.isfinite(default.evals["train_loss"])
    assert default.evals["step"].tolist() == list(range(1, 13))
    assert default.evals["step"][has_loss].tolist() == [5, 10, 12]
    table = psgdsim.compare(default, metric="train_loss", target=default.evals["train_loss"][9])
    assert table.rows[0].measures["other end of range"].mean == default.evals["time"][4]
    stopped = run(**keys, target={"metric": "test_loss", "value": default.evals["test_loss"][6]}).summary
    assert (stopped["steps"], stopped["final"]["train_loss"] > 0) == (7, True)


@pytest.mark.parametrize(
    ("strategy", "world_size"),
    [("d_psgd", 6), ("d_psgd", 40), ({"kind": "streaming_diloco", "period": 4, "fragments": 2}, 4)],
)
def test_a_target_does_not_hold_up_workers_that_may_drift_apart(strategy, world_size):
    keys = {"strategy": strategy, "world_size": world_size, "max_steps": 16, "checkpoint": {"every": "1 step"}}
    keys["compute"] = {"kind": "lognormal", "median": "10 ms", "sigma": 0.8}
    free = run(**keys).evals
    stopped = run(**keys, target={"metric": "train_loss", "value": float(free["train_loss"][-3])})
    assert stopped.evals["step"].tolist() == free["step"][:-2].tolist()
    assert stopped.evals["time"][:-1].tolist() == free["time"][:-3].tolist()
    assert stopped.summary["time_s"] == pytest.approx(free["time"][-3], rel=0.1)
    assert saved_steps(stopped.folder)[-1] == stopped.summary["steps"] == free["step"][-3]
    extended = psgdsim.resume(stopped.folder, overrides={"target": None}, quiet=True)
    assert extended.evals["train_loss"].tolist() == free["train_loss"].tolist()


# --- when the model changes ---------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("strategy", "expected"),
    [
        ({"kind": "local_sgd", "period": 8, "post_local": 2}, [1, 2, 10, 18, 20]),
        ({"kind": "diloco", "period": 8}, [8, 16, 20]),
        ({"kind": "streaming_diloco", "period": 8, "fragments": 2, "delay": 1}, [5, 9, 13, 17, 20]),
        ({"kind": "async_diloco", "period": 16}, [4, 8, 12, 16, 20]),
        ({"kind": "easgd", "period": 16}, [4, 8, 12, 16, 20]),
        ({"kind": "halos", "period": 4, "accumulation": 5}, [5, 10, 15, 20]),
    ],
)
def test_no_model_is_evaluated_twice(strategy, expected):
    evals = run(strategy=strategy, max_steps=20).evals
    assert evals["step"].tolist() == expected
    assert len({*evals["train_loss"].tolist()}) == len(expected)


def test_an_interval_waits_for_the_end_of_a_round():
    evals = run(strategy={"kind": "local_sgd", "period": 8}, max_steps=50, evaluate={"every": "12 steps"}).evals
    assert evals["step"].tolist() == [16, 24, 40, 48, 50]


def test_a_patience_lets_long_rounds_end():
    keys = {"strategy": {"kind": "diloco", "period": 50}, "data": samples(160), "max_steps": 100}
    summary = run(**keys, target={"metric": "train_loss", "patience": 1}).summary
    assert (summary["steps"], summary["ended_by"]) == (100, "max_steps")


def test_a_default_patience_counts_epochs():
    keys = {"optimizer": {"kind": "sgd", "learning_rate": 1e-30}, "data": samples(16 * 23), "max_steps": 500}
    summary = run(**keys, target={"metric": "train_loss", "patience": 2}).summary
    assert (summary["steps"], summary["ended_by"]) == (3 * 23, "patience")


# --- epochs -------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("strategy", "steps"),
    [
        (FEDAVG, 6),
        (FEDAVG | {"client_fraction": 0.5, "local_epochs": 3}, 4),
        ({"kind": "fedavg", "client_fraction": 0.25, "local_steps": 5}, 48),
        ({"kind": "fedbuff", "buffer_size": 2, "local_epochs": 1}, 12),
        ({"kind": "fedasync", "local_epochs": 2}, 12),
        ("marina", 6),
    ],
)
def test_epochs_are_passes_over_the_data(strategy, steps):
    summary = run(strategy=strategy, data=samples(160), max_steps=None, epochs=6, evaluate={"every": None}).summary
    assert (summary["steps"], summary["ended_by"]) == (steps, "epochs")
    assert summary["samples"] == pytest.approx(6 * 160, rel=0.1)


@pytest.mark.parametrize("batch_size", [2, 13, 21])
def test_epochs_are_passes_whatever_the_batch(batch_size):
    experiment = build(
        scenario.read(small_scenario(world_size=4, batch_size=batch_size, data=samples(163), max_steps=None, epochs=50))
    )
    assert experiment.task.schedule.last_step == pytest.approx(50 * 163 / (4 * batch_size), rel=0.025)


def test_fewer_epochs_than_one_round_are_refused():
    with pytest.raises(ScenarioError, match=r"epochs: expected at least the 5 passes .* write max_steps: 2 instead"):
        run(strategy=FEDAVG | {"local_epochs": 5}, max_steps=None, epochs=2)


# --- schedules ----------------------------------------------------------------------------------------------------


def sgd(**schedule: object) -> dict[str, object]:
    return {"kind": "sgd", "learning_rate": 0.5, "schedule": schedule}


@pytest.mark.parametrize("is_at_server", [False, True])
def test_a_schedule_takes_its_length_from_the_run(is_at_server):
    def digest(**length: int) -> str:
        optimizer = sgd(kind="cosine", warmup_steps=1, **length)
        keys = {"strategy": FEDAVG | {"server_optimizer": optimizer}} if is_at_server else {"optimizer": optimizer}
        return run(data=samples(16), max_steps=None, epochs=5, **keys).summary["params_sha256"]

    assert digest() == digest(total_steps=5) != digest(total_steps=6)


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"optimizer": sgd(kind="cosine", total_steps=3)}, "is 0 after step 3, but the run has 4 steps.*max_steps: 3"),
        (
            {"optimizer": sgd(kind="linear_decay", total_steps=9), "max_steps": None, "max_time": "1 s"},
            "is 0 after step 9, but the run has no limit of steps",
        ),
        (
            {"optimizer": sgd(kind="cosine"), "max_steps": None, "max_time": "1 s"},
            r"optimizer\.schedule\.total_steps: expected a number, or max_steps or epochs",
        ),
        (
            {"optimizer": sgd(kind="warmup", steps=100), "strategy": FEDAVG},
            r"schedule\.steps: expected at most the run's 4 rounds.*got 100\. Write, say, steps: 1",
        ),
    ],
)
def test_a_schedule_that_does_not_fit_the_run_is_refused(tmp_path, changes, message):
    with pytest.raises(ScenarioError, match=message):
        run(**changes)
    assert not list(tmp_path.glob("runs/*/scenario.yaml"))


@pytest.mark.parametrize(
    ("length", "message"), [({"total_steps": 4}, "is 0 after step 4"), ({}, "has decayed over the run's length")]
)
def test_a_run_is_not_extended_beyond_its_schedule(length, message):
    finished = run(optimizer=sgd(kind="cosine", **length), checkpoint={"every": "2 steps"})
    with pytest.raises(ScenarioError, match=message):
        psgdsim.resume(finished.folder, overrides={"max_steps": 8}, quiet=True)
    assert psgdsim.load_run(finished.folder).summary == finished.summary
