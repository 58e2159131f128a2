"""Runs that time ends within a round: the work since the last average belongs to the result."""

from __future__ import annotations

import numpy as np
import pytest
from builders.scenarios import PATIENT

import psgdsim

STRATEGIES = {
    "local_sgd": {"kind": "local_sgd", "period": 50},
    "post-local": {"kind": "local_sgd", "period": 50, "post_local": 3, "buffers": "average"},
    "pa": {"kind": "pa", "period": 50},
    "slow_mo": {"kind": "slow_mo", "period": 50},
    "bmuf": {"kind": "bmuf", "period": 50},
    "diloco": {"kind": "diloco"},
}
ERRATIC = {"kind": "exponential", "mean": "100 ms"}


def train(tiny, tmp_path, name, mode="sim", **changes):
    folder = tmp_path / f"run{len(list(tmp_path.iterdir()))}"
    scenario = {**tiny, "max_steps": None, "epochs": None, "strategy": STRATEGIES[name], **changes}
    return psgdsim.run(scenario, mode=mode, out=folder)


@pytest.mark.parametrize("execution", ["exact", "batched"])
@pytest.mark.parametrize("name", STRATEGIES)
def test_run_ended_by_max_time_equals_one_with_the_same_max_steps(name, execution, tiny, tmp_path):
    changes = {"compute": ERRATIC, "execution": execution}
    ended = train(tiny, tmp_path, name, max_time="1 s", **changes)
    assert ended.summary["ended_by"] == "max_time"
    assert 3 < ended.summary["steps"] < 50
    whole = train(tiny, tmp_path, name, max_steps=ended.summary["steps"], **changes)
    assert ended.summary["bytes"] == whole.summary["bytes"]
    # A run that may be long takes a faster engine, a short one the event-driven engine.
    tolerance = 0 if execution == "exact" else 1e-5
    assert ended.summary["final"] == pytest.approx(whole.summary["final"], rel=tolerance, abs=tolerance)
    for leaf, other in zip(ended.params.values(), whole.params.values(), strict=True):
        np.testing.assert_allclose(leaf, other, rtol=tolerance, atol=tolerance)


def test_an_evaluation_that_may_end_the_run_ends_no_round(tiny, tmp_path):
    changes = {"target_accuracy": 1.0, "evaluate": {"every": "1 step"}, "compute": ERRATIC}
    ended = train(tiny, tmp_path, "local_sgd", max_time="1 s", **changes)
    whole = train(tiny, tmp_path, "local_sgd", max_steps=ended.summary["steps"], **changes)
    assert ended.summary["final"] == whole.summary["final"]
    assert ended.evals["step"].tolist() == [ended.summary["steps"]]  # no earlier step has changed the model


@pytest.mark.real
@pytest.mark.parametrize("every", [None, "2 steps"])
def test_real_processes_agree_on_the_last_step(every, tiny, tmp_path):
    # However many steps the machine makes, they are one round, and the simulation has the bits of real mode.
    strategy = {"kind": "diloco", "period": 10**6}
    changes = {"evaluate": {"every": every}, "strategy": strategy, "execution": "exact", **PATIENT}
    ended = train(tiny, tmp_path, "diloco", "real", max_time="300 ms", **changes)
    whole = train(tiny, tmp_path, "diloco", max_steps=ended.summary["steps"], **changes)
    assert ended.summary["ended_by"] == "max_time"
    assert ended.summary["params_sha256"] == whole.summary["params_sha256"]
