"""Gossip is scored and saved as the mean of its workers' models, against loops in numpy."""

from __future__ import annotations

import numpy as np
import pytest

import psgdsim
from psgdsim.data import Dataset, DatasetPart, register_dataset
from psgdsim.sim import run as engines

TARGETS = np.array([7.0, 1.0, -1.0, -3.0])
RATE = 0.3


@register_dataset("one_target_each")
def one_target_each() -> DatasetPart:
    """One target for each of four workers, and no input, so that only the bias learns."""
    x, y = np.zeros((4, 1), "float32"), TARGETS.astype("float32")[:, None]
    return DatasetPart(lambda _seed: Dataset(x, y, x, y, num_outputs=1))


SCENARIO = {
    "name": "mean",
    "world_size": 4,
    "batch_size": 1,
    "max_steps": 6,
    "model": {"kind": "linear_regression"},
    "data": {"kind": "one_target_each", "partition": {"kind": "contiguous"}},
    "optimizer": {"kind": "sgd", "learning_rate": RATE},
    "strategy": {"kind": "d_psgd"},
    "topology": {"kind": "star", "bandwidth": "1 Gbit/s", "latency": "1 ms"},
    "compute": {"kind": "constant", "time": "100 ms"},
    "evaluate": {"every": "1 step", "at_start": False},
}
STRAGGLER = {"faults": [{"kind": "slow", "rank": 2, "factor": 10, "at": "0 s"}]}


def loss(bias):
    return np.mean((bias - TARGETS) ** 2) / 2


def ring_biases(num_steps):
    biases = np.zeros(4)
    for _ in range(num_steps):
        biases = (biases + np.roll(biases, 1) + np.roll(biases, -1)) / 3 - RATE * (biases - TARGETS)
        yield biases


@pytest.mark.parametrize("changes", [{}, STRAGGLER, STRAGGLER | {"network": {"model": "fifo"}}])
@pytest.mark.parametrize("engine", ["event-driven", "vectorized"])
def test_each_evaluation_has_the_mean_and_the_spread_when_the_last_worker_ends(engine, changes, tmp_path, monkeypatch):
    monkeypatch.setattr(engines, "FEW_RANKS", 0 if engine == "vectorized" else 4)
    run = psgdsim.run(SCENARIO | changes, out=tmp_path / "run")
    expected = list(ring_biases(6))
    assert run.summary["engine"] == engine
    assert run.evals["train_loss"] == pytest.approx([loss(biases.mean()) for biases in expected])
    assert run.evals["replica_distance"] == pytest.approx([biases.std() for biases in expected])
    assert run.evals["time"].tolist() == [run.steps["time"][run.steps["step"] == step].max() for step in range(1, 7)]
    assert run.params["bias"] == pytest.approx(expected[-1].mean())


@pytest.mark.parametrize("strategy", ["sgp", "choco_sgd", "ad_psgd", "sparta", {"kind": "no_loco", "period": 2}])
@pytest.mark.parametrize("end", [{}, {"max_time": "2.5 s"}, {"target": {"metric": "train_loss", "value": 7.3}}])
def test_the_saved_model_is_the_scored_one(strategy, end, tmp_path):
    run = psgdsim.run(SCENARIO | STRAGGLER | end | {"strategy": strategy}, out=tmp_path / "run")
    assert run.summary["final"]["train_loss"] == pytest.approx(loss(run.params["bias"]))


def test_asynchronous_gossip_ends_with_all_updates_of_a_straggler(tmp_path):
    # With so small a rate, each gradient is that at 0, and averaging keeps the sum of the models.
    tiny_rate = {"strategy": "ad_psgd", "optimizer": {"kind": "sgd", "learning_rate": 1e-5}}
    run = psgdsim.run(SCENARIO | STRAGGLER | tiny_rate, out=tmp_path / "run")
    assert run.params["bias"] == pytest.approx(6e-5 * TARGETS.mean(), rel=1e-3)
    assert run.evals["time"][-1] == run.summary["time_s"] > 5


@pytest.mark.parametrize("engine", ["event-driven", "vectorized"])
def test_an_extended_run_has_the_evaluations_that_awaited_a_straggler(engine, tmp_path, monkeypatch):
    monkeypatch.setattr(engines, "FEW_RANKS", 0 if engine == "vectorized" else 4)
    saved = SCENARIO | STRAGGLER | {"checkpoint": {"every": "1 step"}, "network": {"model": "fifo"}}
    psgdsim.run(saved | {"max_steps": 4}, out=tmp_path / "run")
    run = psgdsim.resume(tmp_path / "run", overrides="max_steps=6")
    assert run.evals["train_loss"] == pytest.approx([loss(biases.mean()) for biases in ring_biases(6)])
