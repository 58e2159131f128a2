"""`fedavg` with `privacy`: the mechanism against numpy loops, and the bound under codecs, attacks and lost clients."""

from __future__ import annotations

import numpy as np
import pytest
from ground_truth.by_hand import RATE, SCENARIO, STEPS, N, agree, gradient, run, shard, start, vector

from psgdsim.base import rng
from psgdsim.base.io.model_metadata import TrainingStage
from psgdsim.core.privacy import PrivacyAccountant, PrivacyBudget

PRIVATE = {"kind": "fedavg", "client_fraction": 0.5, "local_epochs": 1, "full_batch": True}
FLAT = {  # no update moves it, so each change is noise
    "model": {"kind": "quadratic", "dim": 4000, "weights": "zeros"},
    "data": {"kind": "none", "num_samples": 40},
}


def drawn(outcome, number):
    return [each.rank for each in outcome.reports[:-1] if any(row["version"] == number for row in each.rows)]


def server_column(outcome, name):
    return np.array([row[name] for row in outcome.reports[-1].rows])


@pytest.mark.parametrize("clip", [0.2, {"quantile": 0.3, "start": 0.05, "rate": 1}], ids=["fixed", "adaptive"])
def test_updates_are_clipped_and_divided_by_the_expected_number(clip, row):
    outcome, is_adaptive = run({**PRIVATE, "privacy": {"clip": clip, "noise": 0}}), isinstance(clip, dict)
    x, bound, bounds = start(), clip["start"] if is_adaptive else clip, []
    for number in range(1, STEPS + 1):
        updates = [-RATE * gradient(x, shard(rank)) for rank in drawn(outcome, number)]
        norms = np.array([np.linalg.norm(update) for update in updates])
        x = x + sum(update * min(1, bound / norm) for update, norm in zip(updates, norms, strict=True)) / (0.5 * N)
        bounds.append(bound)
        bound *= np.exp(-np.sum((norms <= bound) - 0.3) / (0.5 * N)) if is_adaptive else 1
    assert 0 < server_column(outcome, "clipped").sum() < server_column(outcome, "clients").sum()
    np.testing.assert_allclose(server_column(outcome, "clip"), bounds, rtol=1e-5)
    name, paper = ("adaptive clipping", "1905.03871") if is_adaptive else ("DP-FedAvg", "1710.06963")
    check = agree(name, vector(outcome.models[0]), x, f"a loop after arXiv {paper}")
    assert check.is_right
    row(check)


def test_clients_are_drawn_independently():
    strategy = {**PRIVATE, "client_fraction": 0.2, "privacy": {"clip": 1, "noise": 1}}
    outcome = run(strategy, **FLAT, max_steps=300)
    sizes = server_column(outcome, "clients")
    assert (sizes.mean(), sizes.var()) == pytest.approx((N * 0.2, N * 0.2 * 0.8), rel=0.2)


LOSSES = {
    "all there": ({}, {}),
    "all late": ({"timeout": "1 ms"}, {"compute": {"kind": "constant", "time": "1 s"}}),
    "a quorum": ({"timeout": "1 ms", "quorum": 0.9}, {"compute": {"kind": "constant", "time": "1 s"}}),
    "most lost": ({"on_peer_loss": "drop"}, {"faults": [{"kind": "crash", "rank": i, "at": "0 s"} for i in range(4)]}),
}


@pytest.mark.parametrize("case", LOSSES)
def test_every_round_adds_the_same_noise_whoever_answers(case):
    settings, changes = LOSSES[case]
    still = {"optimizer": {"kind": "sgd", "learning_rate": 1e-12}}
    outcome = run({**PRIVATE, **settings, "privacy": {"clip": 2, "noise": 1.5}}, **FLAT, **still, **changes)
    assert vector(outcome.models[0]).std() == pytest.approx(STEPS**0.5 * 1.5 * 2 / (0.5 * N), rel=0.04)
    assert server_column(outcome, "clients").any() == ("compute" not in changes)


@pytest.mark.parametrize(("quantile", "count_noise"), [(0.5, 1), (0.9, 1.8)])
def test_an_adaptive_bound_takes_its_noise_from_the_same_budget(quantile, count_noise):
    """Both sums together are one Gaussian mechanism: 1 / z^2 is the sum of (sensitivity / deviation)^2."""
    privacy = {"clip": {"quantile": quantile, "start": 1, "rate": 1e-3}, "noise": 1}
    late = {"compute": {"kind": "constant", "time": "1 s"}, "max_steps": 300}
    outcome = run({**PRIVATE, "timeout": "1 ms", "privacy": privacy}, **FLAT, **late)
    bounds = server_column(outcome, "clip")
    of_count = np.diff(np.log(bounds)).std() / 1e-3 * (0.5 * N)
    of_updates = vector(outcome.models[0]).std() / np.linalg.norm(bounds) * (0.5 * N)
    assert of_count == pytest.approx(count_noise, rel=0.12)
    assert of_updates**-2 + (quantile / count_noise) ** 2 == pytest.approx(1, rel=0.05)


@pytest.mark.parametrize(
    "changes",
    [
        {"codec": {"kind": "sign"}},
        {"codec": {"kind": "error_feedback", "codec": {"kind": "sign"}}},
        {"faults": [{"kind": "byzantine", "ranks": [0], "factor": 1000}]},
    ],
    ids=["codec", "error feedback", "attack"],
)
def test_the_bound_holds_for_what_the_server_adds_up(changes):
    strategy = {**PRIVATE, "client_fraction": 1.0, "privacy": {"clip": 0.3, "noise": 0}}
    outcome = run(strategy, world_size=1, max_steps=1, **changes)
    assert np.linalg.norm(vector(outcome.models[0]) - start()) == pytest.approx(0.3, rel=1e-5)


def test_an_update_without_a_norm_counts_as_zeros():
    strategy = {**PRIVATE, "client_fraction": 1.0, "privacy": {"clip": 0.3, "noise": 0}}
    outcome = run(strategy, world_size=1, max_steps=1, faults=[{"kind": "byzantine", "ranks": [0], "factor": 1e30}])
    np.testing.assert_array_equal(vector(outcome.models[0]), start())


def test_evaluations_have_the_epsilon_of_their_round():
    outcome = run({**PRIVATE, "privacy": {"clip": 1, "noise": 2}}, evaluate={"every": "4 steps", "at_start": True})
    accountant = PrivacyAccountant(0.5, 2, 1e-6)
    assert [row["epsilon"] for row in outcome.evals] == [
        0,
        accountant.epsilon(4),
        accountant.epsilon(SCENARIO["max_steps"]),
    ]


def test_the_epsilon_of_a_hundredth_of_the_clients_in_a_thousand_rounds():
    assert PrivacyAccountant(0.01, 1.0, 1e-6).epsilon(1000) == pytest.approx(2.44, abs=0.005)


def test_the_noise_for_an_epsilon_is_the_least_that_keeps_to_it():
    found = PrivacyBudget(0.01, 1e-6, epsilon=8).accountant(1000)
    assert found.epsilon(1000) <= 8 < PrivacyAccountant(0.01, found.noise - 2e-4, 1e-6).epsilon(1000)


def test_the_normal_numbers_of_the_system_have_the_normal_distribution():
    quantiles = np.quantile(rng.system_normals(10**6), [0.00135, 0.1587, 0.5, 0.8413, 0.99865])
    np.testing.assert_allclose(quantiles, [-3, -1, 0, 1, 3], atol=0.06)


def test_repeated_rounds_and_earlier_runs_compose_as_in_dp_accounting():
    import dp_accounting

    reference = dp_accounting.rdp.RdpAccountant()
    for rate, noise, rounds in ((0.2, 3.0, 5), (0.1, 2.0, 10 + 4)):
        reference.compose(dp_accounting.PoissonSampledDpEvent(rate, dp_accounting.GaussianDpEvent(noise)), rounds)
    accountant = PrivacyAccountant(0.1, 2.0, 1e-6, (TrainingStage(5, 0.2, 3.0),), repeated_rounds=4)
    assert accountant.epsilon(10) == pytest.approx(reference.get_epsilon(1e-6), rel=1e-9)
