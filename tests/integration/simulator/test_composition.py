"""Vectorized values beside either clock: resuming, estimates and forecasts."""

from __future__ import annotations

from functools import partial

import jax
import numpy as np
import pytest
from builders.scenarios import small_scenario, star
from instruments.early_storage import store_early

import psgdsim
from psgdsim.scenario.experiment import build
from psgdsim.scenario.load import from_dict
from psgdsim.sim import forecast
from psgdsim.sim.run import run_sim
from psgdsim.sim.values.eager import KernelCallCache

MANY = small_scenario(
    "many", world_size=34, max_steps=14,
    data={"kind": "synthetic_classification", "num_samples": 2000, "num_features": 6, "num_classes": 3},
    topology=star("100 Mbit/s", "50 us"), compute={"kind": "exponential", "mean": "1 ms"},
    evaluate={"every": "4 steps"},
)  # fmt: skip
SLOW = {"faults": [{"kind": "slow", "rank": 0, "at_step": 2, "for": "30 ms", "factor": 20}]}
CHANGE = {"changes": [{"kind": "bandwidth_trace", "rows": [["7 ms", "host1.*", "1 Mbit/s"]]}]}
STRATEGIES = {
    "gossip": {"kind": "d_psgd"},
    "gossip on events": {"kind": "sgp", "tau": 1},
    "diloco": {"kind": "diloco", "period": 3},
    "elastic": {"kind": "all_reduce", "on_peer_loss": "drop"},
    "double buffer": {"kind": "all_reduce", "double_buffer": True},
}


def results(run):
    return [(run.folder / name).read_text() for name in ("steps.csv", "evals.csv")], run.summary["params_sha256"]


@pytest.mark.parametrize("name", STRATEGIES)
def test_a_resumed_run_equals_the_whole_one(name, tmp_path, monkeypatch):
    store_early(monkeypatch)
    scenario = MANY | SLOW | {"strategy": STRATEGIES[name], "checkpoint": {"every": "10 steps"}}
    whole = results(psgdsim.run(scenario, out=tmp_path))
    for file in ("summary.json", "checkpoints/step-14.safetensors"):
        (tmp_path / file).unlink()
    said = []
    resumed = psgdsim.resume(tmp_path, announce=said.append)
    assert resumed.summary["engine"] == "vectorized"
    assert not any("from the start" in line for line in said)
    assert results(resumed) == whole
    assert np.isfinite(psgdsim.resume(tmp_path, overrides="max_steps=16").steps["loss"]).sum() == 16 * 34


@pytest.mark.parametrize("keys", [SLOW, CHANGE, {"network": {"tcp": "linux"}}, {"timed_as": {"parameters": 9999}}])
def test_the_clock_changes_no_bit(keys):
    plain, other = (run_sim(build(from_dict(MANY | {"max_steps": 3} | each))) for each in ({}, keys))
    assert other.time != plain.time
    assert other.reports[0].digest == plain.reports[0].digest


def test_unequal_batches_are_left_to_the_event_driven_engine_without_a_warning():
    outcome = run_sim(build(from_dict(MANY | {"batch_size": None, "global_batch_size": 70, "max_steps": 1})))
    assert (outcome.error, outcome.engine) == (None, "event-driven")


def test_times_are_estimates_only_on_request(tmp_path, monkeypatch):
    monkeypatch.setattr(forecast, "SLOW_RUN_SECONDS", 0.0)
    said = []
    exact = psgdsim.run(MANY | CHANGE, out=tmp_path / "exact", announce=said.append).summary
    assert any("execution: estimated is quicker" in line for line in said)
    assert not any("are estimates" in line for line in said)
    rough = psgdsim.run(
        MANY | CHANGE | {"execution": "estimated"}, out=tmp_path / "rough", announce=said.append
    ).summary
    assert any("are estimates" in line for line in said)
    assert rough["time_s"] == pytest.approx(exact["time_s"], rel=0.02)
    assert rough["params_sha256"] == exact["params_sha256"]


@pytest.mark.parametrize("code", ["cyclic_repetition", "fractional_repetition"])
def test_a_gradient_code_computes_each_block_once_and_decodes_in_parts(code, monkeypatch):
    monkeypatch.setattr("psgdsim.sim.values.eager.MAX_MISSES", 2)
    monkeypatch.setattr("psgdsim.strategies.coded.packets.MAX_ADDENDS", 3)
    small = MANY | {"world_size": 12, "max_steps": 2}
    experiment = build(from_dict(small | {"strategy": {"kind": "gradient_coding", "stragglers": 2, "code": code}}))
    expected = run_sim(build(from_dict(small))).models
    kinds = []
    compute = KernelCallCache._run
    monkeypatch.setattr(
        KernelCallCache, "_run", lambda own, *given: kinds.append(own._kernel.kind) or compute(own, *given)
    )
    jax.tree.map(partial(np.testing.assert_allclose, atol=1e-5), run_sim(experiment).models, expected)
    assert kinds.count("gradient") == 12 * 2


@pytest.mark.parametrize(
    ("strategy", "fault", "is_slow"),
    [
        ({"kind": "all_reduce", "on_peer_loss": "drop"}, {"kind": "crash"}, True),
        ({"kind": "parameter_server", "sync": "async"}, {"kind": "slow", "factor": 2}, False),
        ({"kind": "all_reduce"}, {"kind": "slow", "factor": 2}, False),
        ({"kind": "ad_psgd"}, {"kind": "slow", "factor": 2}, False),
    ],
    ids=["crash", "asynchronous", "vectorized anyway", "event-driven anyway"],
)
def test_a_slow_run_says_if_faults_rule_out_a_faster_engine(strategy, fault, is_slow, tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(forecast, "ARRAY_COST", 1.0)
    scenario = MANY | {"strategy": strategy, "faults": [fault | {"rank": 1, "at_step": 2}]}
    psgdsim.run(scenario, out=tmp_path)
    assert ("because of faults" in caplog.text) == is_slow


def test_ccdc_forecasts_its_cost():
    scenario = MANY | {"world_size": 12, "max_steps": 100, "strategy": {"kind": "coded_shuffle", "redundancy": 2}}
    notice = forecast.slow_run_notice(build(from_dict(scenario)), "")
    assert "1,452 messages and 2,640 updates" in notice  # 220 groups of three, and an all-gather
