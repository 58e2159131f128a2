"""Metrics in whole runs: step 0, targets, the best model and replicas, in every engine and in both modes."""

from __future__ import annotations

import json
from dataclasses import replace

import numpy as np
import pytest
from instruments.run_folders import way_of_values

import psgdsim
from psgdsim.core.metrics.measures import MetricSet
from psgdsim.errors import PsgdsimError, ScenarioError
from psgdsim.metrics import Metric, register_metric
from psgdsim.runs.results import live
from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import build
from psgdsim.sim import run as engines
from psgdsim.sim.composition import run_vectorized

EVALUATE = {
    "every": "1 step",
    "at_start": True,
    "per_worker": True,
    "keep_best": "f1_worst_tenth",
    "metrics": ["f1", "replica_distance"],
}
ASYNC = {"kind": "parameter_server", "sync": "async"}
GOSSIP = {"kind": "d_psgd", "graph": "ring"}


def assert_same(one, other, *, but=(), rel=0.0):
    for table in ("evals", "worker_evals"):
        first, second = getattr(one, table), getattr(other, table)
        assert list(first) == list(second)
        for name in first.keys() - but:
            np.testing.assert_allclose(first[name], second[name], rtol=rel, err_msg=name)
    assert one.summary["best"] == pytest.approx(other.summary["best"], rel=rel, abs=0)
    for name, array in one.best_params.items():
        np.testing.assert_allclose(array, other.best_params[name], atol=rel, rtol=0)


@pytest.mark.parametrize(
    ("strategy", "engine"),
    [({"kind": "all_reduce", "algorithm": "ring"}, "vectorized"), (ASYNC, "tape")],
)
def test_every_engine_gives_the_same_metrics(tiny, tmp_path, monkeypatch, strategy, engine):
    tiny |= {
        "strategy": strategy,
        "evaluate": EVALUATE,
        "max_steps": 40,
        "target": {"metric": "test_loss", "value": 2.3},
    }
    plain = psgdsim.run(tiny, out=tmp_path / "plain")
    monkeypatch.setattr(engines, "FEW_RANKS", 0)
    fast = psgdsim.run(tiny, out=tmp_path / "fast")
    assert (way_of_values(plain.summary), way_of_values(fast.summary)) == ("event-driven", engine)
    assert_same(plain, fast, rel=1e-4)
    losses = fast.evals["test_loss"]
    assert (fast.summary["ended_by"], losses[-1] <= 2.3 < losses[1:-1].min(initial=9)) == ("target", True)
    assert not fast.evals["replica_distance"].any()


@pytest.mark.real
@pytest.mark.parametrize("strategy", [GOSSIP, {"kind": "fedavg", "local_epochs": 1}], ids=lambda each: each["kind"])
def test_both_modes_give_the_same_metrics(tiny, tmp_path, strategy):
    tiny |= {"strategy": strategy, "evaluate": EVALUATE, "execution": "exact", "world_size": 2, "batch_size": 100}
    tiny |= {"max_steps": 3, "checkpoint": {"every": "1 step"}}
    simulated, real = (psgdsim.run(tiny, mode=mode, out=tmp_path / mode) for mode in ("sim", "real"))
    assert_same(simulated, real, but={"time"})
    assert real.evals["step"].tolist() == [0, 1, 2, 3]
    assert real.evals["replica_distance"][1:].all() == (strategy is GOSSIP)
    assert real.summary["bytes"]["sent"] == simulated.summary["bytes"]["sent"]


@pytest.mark.real
def test_asynchronous_workers_are_asked_for_their_models_until_a_target_is_reached(tiny, tmp_path):
    tiny |= {"strategy": {"kind": "ad_psgd"}, "world_size": 2, "evaluate": EVALUATE | {"every": "5 steps"}}
    tiny |= {"max_steps": 2000, "target": {"metric": "f1", "value": 0.5}}
    for mode in ("sim", "real"):
        run = psgdsim.run(tiny, mode=mode, out=tmp_path / mode)
        assert (run.summary["ended_by"], run.evals["f1"].max() >= 0.5) == ("target", True)
        assert run.evals["replica_distance"].max() > 0


def test_replicas_are_compared_at_the_same_step_without_waiting_for_each_other(tiny, tmp_path):
    tiny |= {"strategy": GOSSIP, "world_size": 6, "max_steps": None, "max_time": "40 ms"}
    tiny["compute"] = {"kind": "shifted_exponential", "shift": "1 ms", "mean": "5 ms"}
    plain = psgdsim.run(tiny, out=tmp_path / "plain")
    free = psgdsim.run(tiny | {"evaluate": EVALUATE | {"every": "2 steps"}}, out=tmp_path / "free")
    assert free.steps["time"].tolist() == plain.steps["time"].tolist()
    tiny |= {"max_steps": free.summary["steps"], "max_time": None}  # a time limit adds evaluations near its end
    free = psgdsim.run(tiny | {"evaluate": EVALUATE | {"every": "2 steps"}}, out=tmp_path / "by_steps")
    tiny |= {"target": {"metric": "f1", "value": 2}}
    waiting = psgdsim.run(tiny | {"evaluate": EVALUATE | {"every": "2 steps"}}, out=tmp_path / "waiting")
    assert_same(free, waiting, but={"time"})


def test_vectorized_workers_each_hand_in_their_model(tiny):
    seen = []
    count = Metric(of_model=lambda view: seen.append(len(view.replicas)) or 0, needs_replicas=True)
    experiment = build(from_dict(tiny | {"evaluate": {"every": "3 steps"}}))
    task = replace(experiment.task, measures=MetricSet({"count": count}, needs_replicas=True))
    assert run_vectorized(replace(experiment, task=task)).error is None
    assert seen == [3, 3]


def test_the_replica_distance_is_the_root_mean_square_distance_from_the_mean(tiny):
    tiny |= {"model": {"kind": "quadratic", "dim": 2}, "data": {"kind": "none", "num_samples": 64}, "strategy": GOSSIP}
    evaluator = build(from_dict(tiny | {"evaluate": {"metrics": ["replica_distance"]}})).task.evaluator
    replicas = {rank: {"weight": np.float32([1 + 3 * sign, 4 * sign])} for rank, sign in enumerate((-1, 1))}
    assert evaluator.evaluate(replicas[0], replicas)["replica_distance"] == 5
    assert np.isnan(evaluator.evaluate(replicas[0])["replica_distance"])


@pytest.mark.parametrize("strategy", [GOSSIP, ASYNC], ids=lambda each: each["kind"])
def test_a_resumed_run_has_the_metrics_of_an_uninterrupted_one(tiny, tmp_path, strategy):
    tiny |= {"strategy": strategy, "world_size": 6, "evaluate": EVALUATE, "max_steps": 6}
    tiny["checkpoint"] = {"every": "1 step", "keep": 9}
    whole, cut = (psgdsim.run(tiny, out=tmp_path / name).folder for name in ("whole", "cut"))
    for step in (4, 5, 6):
        (cut / "checkpoints" / f"step-{step}.safetensors").unlink()
    assert_same(psgdsim.load_run(whole), psgdsim.resume(cut))
    with pytest.raises(ScenarioError, match="has reached f1 0 by step 6"):
        psgdsim.resume(cut, overrides=["max_steps=9", "target={metric: f1, value: 0}"])


def test_the_best_model_is_that_of_its_step(tiny, tmp_path):
    tiny |= {"optimizer": {"kind": "sgd", "learning_rate": 4.0}, "max_steps": 8}
    run = psgdsim.run(tiny | {"evaluate": {"every": "1 step", "keep_best": "test_loss"}}, out=tmp_path / "long")
    losses, best = run.evals["test_loss"], run.summary["best"]
    assert best == {
        "metric": "test_loss",
        "goal": "min",
        "value": losses.min(),
        "step": losses.argmin() + 1,
        "model": 0,
    }
    assert best["step"] < 8
    short = psgdsim.run(tiny | {"max_steps": best["step"]}, out=tmp_path / "short")
    np.testing.assert_equal(run.best_params, short.params)
    assert {"best", "metrics"}.isdisjoint(short.summary)


@pytest.mark.parametrize("mode", ["sim", "real"])
def test_no_steps_only_evaluates_the_models_that_a_run_begins_with(tiny, tmp_path, mode):
    tiny |= {"strategy": {"kind": "coded_shuffle", "redundancy": 1}, "world_size": 4, "evaluate": EVALUATE}
    only = psgdsim.run(tiny | {"max_steps": 0}, mode=mode, out=tmp_path / "only")
    assert [only.summary[key] for key in ("steps", "ended_by", "time_s")] == [0, "max_steps", 0]
    tiny |= {"max_steps": 1, "optimizer": {"kind": "sgd", "learning_rate": 1e-20}}
    still = psgdsim.run(tiny, out=tmp_path / "still")
    assert len(set(only.evals["test_loss"])) == len(only.summary["models"]) > 1
    assert still.evals["test_loss"].tolist() == 2 * only.evals["test_loss"].tolist()
    assert only.params.keys() == still.params.keys()


def test_partial_results_have_the_values_of_workers(tiny, tmp_path, monkeypatch):
    monkeypatch.setattr(live, "WRITE_INTERVAL", 0.0)
    seen = []

    def look(_time, step, *_):
        if step == 4:
            seen.append(psgdsim.load_run(tmp_path).worker_evals)

    run = psgdsim.run(tiny | {"evaluate": EVALUATE, "execution": "exact"}, out=tmp_path, progress=look)
    assert seen[0]["f1"].tolist() == run.worker_evals["f1"][:9].tolist()
    assert not (tmp_path / "live").exists()


@register_metric("test_misspelt")
def misspelt() -> Metric:
    return Metric(lambda outputs, _targets: outputs.meen())


def test_a_metric_that_fails_loses_no_training(tiny, tmp_path):
    with pytest.raises(PsgdsimError, match="metric 'test_misspelt' failed: AttributeError"):
        psgdsim.run(tiny | {"evaluate": {"metrics": ["test_misspelt"]}}, out=tmp_path)
    run = psgdsim.load_run(tmp_path)
    assert (run.summary["status"], run.summary["steps"], len(run.params)) == ("failed", 4, 4)
    assert np.isnan(run.evals["test_misspelt"]).all()


REGRESSION = {"model": {"kind": "quadratic"}, "data": {"kind": "none"}}


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"evaluate": {"metrics": ["1f"]}}, "evaluate.metrics.0.kind: no metric is called '1f'; did you mean 'f1'"),
        ({"evaluate": {"metrics": ["f1", "f1"]}}, "evaluate.metrics.1: the column 'f1' is taken"),
        ({"evaluate": {"metrics": [{"kind": "f1", "name": "step"}]}}, "the column 'step' is taken"),
        ({"evaluate": {"metrics": ["suboptimality"]}}, "lowest loss of this model is not known"),
        ({"evaluate": {"keep_best": "f1"}}, "evaluate.keep_best: expected a column of evals.csv"),
        ({"target": {"metric": "test_los", "value": 1}}, "did you mean 'test_loss'"),
        ({"target": {"metric": "test_loss", "value": 1}, "target_accuracy": 0.5}, "either target or target_accuracy"),
        ({"target": {"metric": "test_loss", "value": 1}, "evaluate": {"every": None}}, "target needs evaluations"),
        ({**REGRESSION, "evaluate": {"metrics": ["auc"]}}, "auc needs a model that classifies"),
        ({**REGRESSION, "evaluate": {"per_worker": True}}, "per_worker needs test samples"),
        ({**REGRESSION, "target": {"metric": "test_loss", "value": 1}}, "test_loss needs test samples"),
    ],
    ids=lambda each: each if isinstance(each, str) else "",
)
def test_metrics_that_cannot_be_computed_are_refused(tiny, tmp_path, changes, message):
    with pytest.raises(ScenarioError, match=message):
        psgdsim.run(tiny | changes, out=tmp_path / "run")
    assert not (tmp_path / "run").exists()


def test_the_new_keys_are_in_the_fingerprint_only_if_they_are_set(tiny, tmp_path):
    evaluate = {"metrics": [], "per_worker": False, "at_start": False, "keep_best": None}
    psgdsim.run(tiny | {"max_steps": 0, "target": None, "evaluate": evaluate}, out=tmp_path)
    assert {"target", "evaluate"}.isdisjoint(json.loads((tmp_path / "fingerprint.json").read_bytes())["settings"])


@pytest.mark.parametrize("tuning", [{"lora": {"rank": 1}}, {"trainable": ["*b*"]}], ids=["lora", "trainable"])
def test_the_suboptimality_of_a_partly_frozen_model_needs_its_optimum(tiny, tmp_path, tuning):
    frozen = {"model": {"kind": "linear_regression", **tuning}, "data": {"kind": "synthetic_linear"}}
    with pytest.raises(ScenarioError, match="lowest loss of this model is not known"):
        psgdsim.run(tiny | frozen | {"evaluate": {"metrics": ["suboptimality"]}}, out=tmp_path / "run")
