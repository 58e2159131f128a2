"""A learning rate that a schedule brings down to 0, or to what float32 takes for 0: steps at it change nothing."""

from __future__ import annotations

import numpy as np
import pytest

from psgdsim.core.optimizers import LearningRateSchedule, register_schedule
from psgdsim.testing.schedules import tiny_scenario
from psgdsim.testing.training import run_scenario

STILL = {
    "all_reduce": {},
    "local_sgd": {"period": 2},
    "slow_mo": {"period": 2},
    "slow_mo with a memory": {"kind": "slow_mo", "period": 4, "buffers": "maintain"},
    "fedavg": {"client_fraction": 0.5},
    "lag": {},
    "lag that asks": {"kind": "lag", "trigger": "server"},
    "lag that knows": {"kind": "lag", "trigger": "server", "smoothness": 1.0},
    "laq": {},
    "parameter_server": {"sync": "async", "delay_compensation": {"kind": "adaptive"}},
    "staleness_aware": {"kind": "parameter_server", "sync": "staleness_aware"},
}
"""Strategies whose model moves by nothing but gradients times the rate."""

MOVING = {
    "bmuf": {"period": 2},
    "diloco": {"period": 2},
    "easgd": {"period": 2},
    "ad_psgd": {},
    "d_psgd": {},
    "sgp": {},
}
"""Strategies with a momentum of parameters, or whose ranks go on to average."""

SCHEDULES = {
    "cosine": {"kind": "cosine", "total_steps": 5},
    "underflow": {"kind": "step_decay", "every_steps": 2, "factor": 1e-23},
}


def end(name, parameters, schedule, steps):
    strategy = {"kind": name, **parameters}  # unless the parameters name another kind
    optimizer = {"kind": "momentum", "learning_rate": 0.1, "schedule": schedule}
    outcome = run_scenario({**tiny_scenario(strategy, 4), "optimizer": optimizer, "max_steps": steps})
    return outcome, np.concatenate([np.ravel(model["weight"]) for model in outcome.models])


@pytest.mark.parametrize("schedule", SCHEDULES)
@pytest.mark.parametrize("name", STILL)
def test_the_model_stays_as_it_is(name, schedule):
    _, early = end(name, STILL[name], SCHEDULES[schedule], 8)
    _, late = end(name, STILL[name], SCHEDULES[schedule], 20)
    assert np.all(np.isfinite(early))
    np.testing.assert_array_equal(early, late)


@pytest.mark.parametrize("schedule", SCHEDULES)
@pytest.mark.parametrize("name", MOVING)
def test_the_model_stays_finite(name, schedule):
    assert np.all(np.abs(end(name, MOVING[name], SCHEDULES[schedule], 20)[1]) < 10)


@pytest.mark.parametrize("schedule", SCHEDULES)
@pytest.mark.parametrize("name", ["lag", "lag that knows"])
def test_lag_uploads_nothing_at_learning_rate_zero(name, schedule):
    outcome, _ = end(name, STILL[name], SCHEDULES[schedule], 20)
    assert outcome.reports[4].rows[-1]["uploads"] == 0


@register_schedule("sawtooth_of_a_test")
def sawtooth() -> LearningRateSchedule:
    """Fall from 1 to 0 in four steps, again and again."""
    return LearningRateSchedule(lambda step: (3 - (step - 1) % 4) / 3)


@pytest.mark.parametrize("period", [1, 2, 3, 4])
def test_slow_momentum_outlives_a_rate_of_zero(period):
    _, weights = end("slow_mo", {"period": period, "slow_momentum": 0.5}, {"kind": "sawtooth_of_a_test"}, 60)
    assert np.all(np.abs(weights) < 1)  # it began at 1, and 0 is best
