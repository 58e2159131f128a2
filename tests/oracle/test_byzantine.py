"""What faulty workers send, and robust aggregations against their definitions."""

from __future__ import annotations

import jax
import numpy as np
import pytest
from ground_truth.by_hand import RATE, STEPS, agree, gradients, run, start, trained, vector

from psgdsim.strategies.base import strategies
from psgdsim.strategies.common.aggregation import krum, median, trimmed_mean

BOWL = {"model": {"kind": "quadratic", "dim": 2}, "data": {"kind": "none", "num_samples": 20}}


def by_score(updates):
    def score(i):
        others = sorted(np.sum((updates[i] - other) ** 2) for j, other in enumerate(updates) if j != i)
        return sum(others[: len(updates) - 1 - 2])

    return updates[sorted(range(len(updates)), key=score)]


RULES = {
    "mean": (None, lambda g: g.mean(0), "its definition"),
    "median": ({"kind": "median"}, lambda g: np.median(g, 0), "arXiv 1803.01498"),
    "trimmed mean": ({"kind": "trimmed_mean"}, lambda g: (g.sum(0) - g.min(0) - g.max(0)) / 3, "arXiv 1803.01498"),
    "Krum": ({"kind": "krum"}, lambda g: by_score(g)[0], "arXiv 1703.02757"),
    "Multi-Krum": ({"kind": "krum", "selected": 3}, lambda g: by_score(g)[:3].mean(0), "arXiv 1703.02757"),
}


@pytest.mark.parametrize("name", RULES)
def test_training_with_a_faulty_worker(name, row):
    aggregation, rule, source = RULES[name]
    x = start()
    for step in range(1, STEPS + 1):
        sent = gradients(x, step)
        sent[1] *= -3 if step >= 3 else 1
        x = x - RATE * rule(sent)
    fault = {"kind": "byzantine", "ranks": [1], "factor": -3, "at_step": 3}
    got = trained({"kind": "parameter_server", "aggregation": aggregation}, faults=[fault])
    row(agree(f"{name} with a faulty worker", got, x, f"a loop after {source}"))


@pytest.mark.parametrize(
    "strategy",
    [
        {"kind": "parameter_server", "servers": 2},
        {"kind": "parameter_server", "sync": "k_sync", "k": 5},
        {"kind": "bidirectional"},
        {"kind": "fedavg", "client_fraction": 1.0, "local_epochs": 1},
    ],
)
def test_an_honest_majority_descends_as_if_it_were_alone(strategy):
    fault = {"kind": "byzantine", "ranks": [0], "noise": 1e30}
    got = trained({**strategy, "aggregation": {"kind": "median"}}, **BOWL, faults=[fault])
    np.testing.assert_allclose(got, (1 - RATE) ** STEPS, rtol=1e-5)


@pytest.mark.parametrize("aggregation", [median(), trimmed_mean(2), krum(2), krum(2, 5)])
def test_no_value_gets_past_an_aggregation(aggregation):
    combine, honest = jax.jit(aggregation.combine), np.random.default_rng(0).normal(size=(5, 3)).astype(np.float32)
    for wrong in (np.nan, -np.nan, np.inf, -np.inf, 3e38, -1e3):
        got = combine(np.vstack([np.full((2, 3), wrong, np.float32), honest]))
        assert ((honest.min(0) <= got) & (got <= honest.max(0))).all()
    np.testing.assert_array_equal(combine(honest[:1]), honest[0])  # all others are lost


def test_noise_is_independent_between_workers_and_steps():
    fault = {"kind": "byzantine", "ranks": [0, 1], "factor": 0, "noise": 3}
    changes = {**BOWL, "model": {"kind": "quadratic", "dim": 4000}, "world_size": 2, "faults": [fault]}
    assert trained({"kind": "ssgd"}, **changes).std() == pytest.approx(RATE * 3 * np.sqrt(STEPS / 2), rel=0.05)


SETTINGS = {"gradient_coding": {"stragglers": 0}, "easgd": {"period": 1}, "coded_shuffle": {"redundancy": 1}}
BUILT_IN = [part.name for part in strategies if part.module.startswith("psgdsim.")]


@pytest.mark.parametrize("kind", [k for k in BUILT_IN if strategies[k].build(**SETTINGS.get(k, {})).updates.is_encoded])
def test_every_strategy_that_accepts_faulty_workers_is_hurt_by_them(kind):
    settings = SETTINGS.get(kind, {})
    fault = {"kind": "byzantine", "ranks": [0, 1], "noise": 1e4}
    outcome = run({"kind": kind, **settings}, **BOWL, world_size=2, max_steps=2, faults=[fault])
    spread = outcome.evals[-1].get("replica_distance", 0.0)  # whatever CHOCO's workers send leaves their mean alone
    assert abs(vector(outcome.models[0])).max() + spread > 10
