"""The clients of `fedavg`: local steps, stragglers, local parameters, and the rules that choose them."""

from __future__ import annotations

from collections import Counter

import numpy as np
import pytest
from ground_truth.by_hand import CLASSES, RATE, SCENARIO, STEPS, N, agree, gradient, run, shard, start, trained, vector

from psgdsim.base.errors import PsgdsimError, ScenarioError
from psgdsim.strategies import Candidates, ClientSelection
from psgdsim.strategies.federated.selection import power_of_choice

ALL = {"kind": "fedavg", "client_fraction": 1.0}
BOWL = {"model": {"kind": "quadratic", "dim": 2}, "data": {"kind": "none", "num_samples": 40}}
SIZES = [10, 10, 9, 9, 9]


def test_local_steps_continue_into_further_epochs():
    got = trained({"kind": "fedavg", "local_steps": 7}, **BOWL, max_steps=2)  # an epoch has two batches
    np.testing.assert_allclose(got, (1 - RATE) ** 14, rtol=1e-5)


@pytest.mark.parametrize(("work", "steps"), [({"local_steps": 4}, 1), ({"local_epochs": 4}, 2)])
def test_stragglers_return_partial_work_or_are_dropped(work, steps):
    """One client per round contracts the model by 1 - rate in each step, so its loss tells the steps done."""
    strategy, rounds = {"kind": "fedavg", "client_fraction": 1 / N, "stragglers": 0.5, **work}, 60
    slow = {**BOWL, "optimizer": {"kind": "sgd", "learning_rate": 0.01}, "evaluate": {"every": "1 step"}}
    done = []
    for is_dropped in (False, True):
        outcome = run({**strategy, "drop_stragglers": is_dropped}, **slow, max_steps=rounds)
        losses = np.array([row["train_loss"] for row in outcome.evals])
        done.append(np.rint(np.diff(np.log(losses)) / (2 * steps * np.log(0.99))))
    counts = Counter(done[0].tolist())
    assert sorted(counts) == [1, 2, 3, 4]
    assert 20 < counts[4] < 40
    np.testing.assert_array_equal(done[1], np.where(done[0] == 4, 4, 0))
    assert outcome.reports[N].rows[-1]["dropped"] == rounds - sum(row["clients"] for row in outcome.reports[N].rows)


@pytest.mark.parametrize("server", [None, {"kind": "sgd", "learning_rate": 1.0}])
def test_local_parameters_stay_on_the_clients(server, row):
    x, models = start(), np.tile(start(), (N, 1))
    for _ in range(STEPS):
        models[:, CLASSES:] = x[CLASSES:]  # the bias comes first, and is local
        for own, rank in zip(models, range(N), strict=True):
            for _ in range(2):
                pull = np.concatenate([np.zeros(CLASSES), (own - x)[CLASSES:]])
                own[:] -= RATE * (gradient(own, shard(rank)) + 0.5 * pull)
        x[CLASSES:] = np.average(models, axis=0, weights=SIZES)[CLASSES:]
    shared = {**ALL, "full_batch": True, "local_epochs": 2, "proximal": 0.5, "server_optimizer": server}
    outcome = run({**shared, "local_parameters": ["b*"]})
    check = agree("FedPer", vector(outcome.models[0]), x, "a loop after arXiv 1912.00818")
    assert check.is_right
    if server is None:
        row(check)
        assert all(a.sent_nbytes < b.sent_nbytes for a, b in zip(outcome.reports, run(shared).reports, strict=True))


def test_clients_score_their_personal_models():
    """With one class per client, a bias of its own is all that a client needs."""
    data = {**SCENARIO["data"], "partition": {"kind": "by_group"}}
    settings = {"data": data, "world_size": CLASSES, "evaluate": {"every": "4 steps", "per_worker": True}}
    outcome = run({**ALL, "local_parameters": ["bias"]}, **settings)
    for report in outcome.reports[:CLASSES]:
        scores = {row["version"]: row["own_test_accuracy"] for row in report.rows if "own_test_accuracy" in row}
        assert scores == {4: 1, 8: 1}


@pytest.mark.parametrize(("pattern", "words"), [("bais", "did you mean 'bias'"), ("*", "some parameters to be shared")])
def test_patterns_must_match_some_parameters(pattern, words):
    with pytest.raises(ScenarioError, match=words):
        run({**ALL, "local_parameters": [pattern]})


def rounds_of(outcome):
    """Return the rounds in which each client trained."""
    return [[row["version"] for row in report.rows] for report in outcome.reports[:N]]


def test_round_robin_takes_the_clients_in_turn():
    outcome = run({**ALL, "client_fraction": 0.4, "selection": {"kind": "round_robin"}}, **BOWL, max_steps=5)
    assert rounds_of(outcome) == [[1, 3], [1, 4], [2, 4], [2, 5], [3, 5]]


def test_power_of_choice_takes_the_client_with_the_largest_last_loss():
    selection = {"kind": "power_of_choice", "pool": N}
    outcome = run({"kind": "fedavg", "client_fraction": 1 / N, "local_epochs": 1, "selection": selection})
    turns = sorted((row["version"], each.rank, row["loss"]) for each in outcome.reports[:N] for row in each.rows)
    last = dict.fromkeys(range(N), np.inf)
    for _, rank, loss in turns:
        assert last[rank] == max(last.values())
        last[rank] = loss
    assert len(turns) == STEPS


def test_a_pool_is_drawn_by_size():
    candidates, generator = Candidates(1, [0, 2], [1, 50, 9], {}), np.random.default_rng(0)
    counts = Counter(power_of_choice(1).chosen(candidates, 1, generator)[0] for _ in range(500))
    assert counts[2] == pytest.approx(450, abs=25)


@pytest.mark.parametrize("ranks", [[], [1], [0, 0]])
def test_a_rule_must_choose_different_candidates(ranks):
    with pytest.raises(PsgdsimError, match="round 3: expected one or more different ranks"):
        ClientSelection(lambda *_: ranks).chosen(Candidates(3, [0, 2], [1, 1, 1], {}), 1, np.random.default_rng(0))
