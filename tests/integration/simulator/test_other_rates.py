"""A kept run at another learning rate is the run that this rate gives alone, bit for bit."""

from __future__ import annotations

import pytest
from builders.scenarios import small_scenario

import psgdsim
from psgdsim.runs.sweeps import session
from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import build
from psgdsim.sim import run as engines
from psgdsim.sim.other_rates import KeptRun
from psgdsim.sim.run import run_sim

SPEC = small_scenario(
    "rates", world_size=4, max_steps=8, model={"kind": "softmax_regression"},
    data={"kind": "synthetic_classification", "num_samples": 400, "num_features": 6, "num_classes": 3},
    topology={"kind": "star", "bandwidth": "100 Mbit/s", "latency": "50 us"},
    compute={"kind": "exponential", "mean": "1 ms"}, evaluate={"every": "3 steps"}, execution="batched", trace="steps",
    strategy={"kind": "asgd"}, optimizer={"kind": "momentum", "learning_rate": 0.1},
)  # fmt: skip
TOP_K = {"kind": "error_feedback", "codec": {"kind": "top_k", "ratio": 0.25}}
UNTIMED = {"wall_s": None, "compile_s": None}
REPEATED = {
    "asynchronous server": {"codec": TOP_K},
    "mean of single workers": {"strategy": {"kind": "ad_psgd"}},
    "mean of vectorized workers": {"strategy": {"kind": "d_psgd"}},
    "vectorized server": {"strategy": {"kind": "ssgd"}, "codec": TOP_K},
    "clients": {"strategy": {"kind": "fedavg", "client_fraction": 0.5, "local_steps": 2}},
    "crash": {
        "strategy": {"kind": "parameter_server", "sync": "async", "on_peer_loss": "drop"},
        "faults": [{"kind": "crash", "rank": 1, "at_step": 3, "restart_after": "1 ms"}],
    },
}
SIMULATED = {
    "a group with its own rate": {
        "optimizer": SPEC["optimizer"] | {"groups": [{"params": "vectors", "learning_rate": 1}]}
    },
    "a target": {"target_accuracy": 0.9},
    "a program that reads the rate": {"strategy": {"kind": "lag"}},
}


@pytest.fixture(autouse=True)
def _any_run_pays_off(monkeypatch):
    monkeypatch.setattr(engines, "FEW_RANKS", 0)


def at_rate(changes, rate):
    scenario = SPEC | changes
    return build(from_dict(scenario | {"optimizer": scenario["optimizer"] | {"learning_rate": rate}}))


def kept_run(changes):
    kept = KeptRun()
    assert run_sim(at_rate(changes, 0.1), kept=kept).error is None
    return kept


def results(outcome):
    models = [[array.tobytes() for array in model.values()] for model in outcome.models]
    digests = [report.digest for report in outcome.reports]
    return outcome.time, outcome.drift, outcome.ways, models, digests, list(outcome.rows), list(outcome.evals)


@pytest.mark.parametrize("case", REPEATED)
def test_a_repeated_run_equals_a_simulated_one(case):
    kept = kept_run(REPEATED[case])
    for rate in (0.02, 0.3):
        experiment = at_rate(REPEATED[case], rate)
        assert results(kept.repeat(experiment, None)) == results(run_sim(experiment))


@pytest.mark.parametrize("case", SIMULATED)
def test_a_run_whose_rate_has_other_effects_is_not_repeated(case):
    assert kept_run(SIMULATED[case]).repeat(at_rate(SIMULATED[case], 0.02), None) is None


def test_a_rate_that_diverges_gets_its_own_error():
    changes = {"codec": TOP_K}
    kept = kept_run(changes)
    experiment = at_rate(changes, 3e38)
    assert kept.repeat(experiment, None) is None
    assert "has NaN or infinity" in str(run_sim(experiment, kept=kept).error)


def test_a_sweep_simulates_each_clock_once_and_its_runs_are_those_of_single_calls(tmp_path, monkeypatch):
    clocks, simulate = [], engines.Simulation.run
    monkeypatch.setattr(engines.Simulation, "run", lambda self: clocks.append(self) or simulate(self))
    monkeypatch.setattr(session.SweepSession, "_needs_this_process", lambda *_: True)
    swept = psgdsim.sweep(SPEC, {"optimizer.learning_rate": [0.1, 0.02, 0.3]}, seeds=2, out=tmp_path / "sweep")
    assert (len(swept.runs), len(clocks)) == (6, 2)
    for number, run in enumerate(swept.runs):
        alone = psgdsim.run(run.folder / "scenario.yaml", out=tmp_path / str(number))
        assert alone.summary | UNTIMED == run.summary | UNTIMED
        for name in ("steps.csv", "evals.csv", "links.csv", "params.npz"):
            assert (run.folder / name).read_bytes() == (alone.folder / name).read_bytes(), name
