"""The epsilon of private runs against that of Opacus's accountant."""

from __future__ import annotations

import pytest

from psgdsim.base.io.model_metadata import TrainingStage
from psgdsim.core.privacy import PrivacyAccountant, PrivacyBudget

pytestmark = pytest.mark.filterwarnings("ignore:Optimal order is the")


def of_opacus(accountant, rounds):
    other = pytest.importorskip("opacus.accountants").RDPAccountant()
    stages = *accountant.earlier, TrainingStage(rounds, accountant.sampling_rate, accountant.noise)
    other.history = [(each.noise, each.sampling_rate, each.rounds) for each in stages]
    return other.get_epsilon(accountant.delta)


@pytest.mark.parametrize(
    ("rate", "noise", "delta", "rounds"),
    [(0.01, 1, 1e-6, 1000), (0.1, 1, 1e-5, 52), (1, 3, 1e-6, 20), (0.5, 5, 1e-6, 100)],
)
def test_epsilon_is_that_of_opacus(rate, noise, delta, rounds):
    accountant = PrivacyAccountant(rate, noise, delta)
    assert accountant.epsilon(rounds) == pytest.approx(of_opacus(accountant, rounds), rel=2e-3)


def test_opacus_agrees_that_the_noise_for_an_epsilon_spends_it():
    assert of_opacus(PrivacyBudget(0.01, 1e-6, epsilon=8).accountant(1000), 1000) == pytest.approx(8, rel=2e-3)


def test_the_epsilon_after_an_earlier_run_is_that_of_opacus():
    accountant = PrivacyBudget(0.01, 1e-6, epsilon=8).accountant(1000, [TrainingStage(50, 0.1, 1.2)])
    assert [accountant.epsilon(1000), of_opacus(accountant, 1000)] == pytest.approx([8, 8], rel=2e-3)
