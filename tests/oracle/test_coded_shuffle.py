"""Coded shuffles: loads as exact rationals, sums as from one process, and packets that are lost or wrong."""

from __future__ import annotations

import itertools
import math
from fractions import Fraction

import jax
import numpy as np
import pytest
from builders.scenarios import small_scenario, star

import psgdsim
from psgdsim.base.errors import Deadlock, ScenarioError, StrategyError
from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import build
from psgdsim.sim.run import run_sim
from psgdsim.sim.simulation import Simulation
from psgdsim.sim.values import Computed, eager
from psgdsim.strategies.coded.placement import ccdc_placement, cdc_placement, expected_load, uncoded_sends

SETTINGS = [(k, r) for k in range(2, 7) for r in range(1, k)]


def scenario(world_size, strategy, **changes):
    base = small_scenario(
        "coded", seed=3, world_size=world_size, global_batch_size=60, max_steps=2,
        data={"kind": "synthetic_classification", "num_samples": 400, "num_features": 5, "num_classes": 3},
        optimizer={"kind": "sgd", "learning_rate": 0.5}, strategy={"kind": "coded_shuffle", **strategy},
        topology=star("100 Mbit/s", "200 us", multicast="native"),
    )  # fmt: skip
    return base | changes


def simulate(*arguments, **changes):
    return run_sim(build(from_dict(scenario(*arguments, **changes))))


@pytest.mark.parametrize(("k", "r"), SETTINGS)
def test_needed_block_is_held_by_all_group_members_but_its_receiver(k, r):
    for placement in (ccdc_placement(k, r), cdc_placement(k, r)):
        for group in placement.groups:
            for needs in group.rounds:
                for member, (block, _) in zip(group.members, needs, strict=True):
                    assert member not in placement.blocks[block].holders
                    assert set(group.others(member)) <= set(placement.blocks[block].holders)


@pytest.mark.parametrize(("k", "r"), SETTINGS)
def test_ccdc_delivers_every_missing_value_exactly_once(k, r):
    placement = ccdc_placement(k, r)
    missing = sorted(
        (block, rank) for block, b in enumerate(placement.blocks) for rank in range(k) if rank not in b.holders
    )
    delivered = sorted(
        (block, function)
        for group in placement.groups
        for needs in group.rounds
        for member, (block, function) in zip(group.members, needs, strict=True)
        if function == member
    )
    assert delivered == missing
    assert placement.num_jobs == math.comb(k, r + 1)


@pytest.mark.parametrize(("k", "r"), SETTINGS)
def test_uncoded_sends_make_every_job_whole_at_every_rank(k, r):
    placement = ccdc_placement(k, r)
    for rank in range(k):
        held = set(placement.held_by(rank))
        arrived = [
            block
            for src in range(k)
            if src != rank
            for item in uncoded_sends(placement, src, rank)
            for block in item.blocks
        ]
        assert sorted([*held, *arrived]) == list(range(len(placement.blocks)))


@pytest.mark.parametrize(("k", "r", "ratio"), [(4, 2, Fraction(3, 5)), (6, 3, Fraction(1, 2))])
def test_gain_over_combining_without_coding(k, r, ratio):
    assert expected_load("ccdc", k, r) / expected_load("combine", k, r) == ratio


@pytest.mark.parametrize("code", ["ccdc", "combine", "cdc_all_gather"])
@pytest.mark.parametrize(("k", "r"), [(1, 1), (2, 1), (3, 1), (3, 2), (4, 2), (4, 3), (5, 2), (4, 4)])
def test_every_code_trains_as_synchronous_sgd_does(code, k, r):
    # With all training rows in every step, each code's step is one of full-batch gradient descent.
    rows = build(from_dict(scenario(1, {"redundancy": 1}))).task.dataset.train_inputs.shape[0]
    whole = simulate(1, {"redundancy": 1}, global_batch_size=rows, max_steps=3)
    jobs = ccdc_placement(k, r).num_jobs if code != "cdc_all_gather" else 1
    coded = simulate(k, {"code": code, "redundancy": r, "seeds": [0] * jobs}, global_batch_size=rows, max_steps=3)
    assert coded.error is None
    assert len({report.digest for report in coded.reports}) == 1
    assert all(report.unread == 0 for report in coded.reports)
    for model in coded.models:
        for a, b in zip(jax.tree.leaves(model), jax.tree.leaves(whole.models[0]), strict=True):
            np.testing.assert_allclose(a, b, rtol=2e-5, atol=1e-6)


def test_full_redundancy_exchanges_nothing():
    outcome = simulate(4, {"code": "ccdc", "redundancy": 4})
    assert [report.sent_nbytes for report in outcome.reports] == [0] * 4


def test_one_model_at_full_redundancy_but_one_sends_d_over_k_minus_one_and_then_d():
    k = 5
    outcome = simulate(k, {"code": "ccdc", "redundancy": k - 1}, max_steps=1)
    row = outcome.reports[0].rows[0]
    padded = row["value_nbytes"] * k
    checksums = k * 4 * (k - 1)
    assert sum(report.payload_nbytes for report in outcome.reports) == padded // (k - 1) + padded + checksums


def tamper(monkeypatch, tag, change):
    """Let `change` rewrite (or, by returning None, swallow) the first delivered message with a tag that begins so."""
    original = Simulation.deliver
    left = [1]

    def deliver(self, dst, message):
        if message.tag.startswith(tag) and left[0]:
            left[0] -= 1
            message = change(message)
            if message is None:
                return
        original(self, dst, message)

    monkeypatch.setattr(Simulation, "deliver", deliver)


def flip_a_bit(message):
    packet = np.array(message.payload["packet"].array)
    packet.reshape(-1)[0] ^= np.uint32(1 << 20)
    message.payload["packet"] = Computed(jax.numpy.asarray(packet))
    return message


@pytest.mark.parametrize("code", ["ccdc", "cdc_all_gather"])
def test_a_corrupted_packet_is_named_and_never_summed(monkeypatch, code):
    tamper(monkeypatch, "packet 1 ", flip_a_bit)
    outcome = simulate(4, {"code": code, "redundancy": 2})
    assert isinstance(outcome.error, StrategyError)
    assert "the packet from rank" in str(outcome.error)
    assert "is corrupted" in str(outcome.error)


def test_a_lost_packet_stops_the_run_and_is_named(monkeypatch):
    tamper(monkeypatch, "packet 2 ", lambda message: None)
    outcome = simulate(4, {"code": "ccdc", "redundancy": 2})
    assert isinstance(outcome.error, Deadlock)
    assert "recv(tag='packet 2 " in str(outcome.error)


def test_replicas_that_differ_are_named(monkeypatch):
    monkeypatch.setattr(eager, "MAX_MISSES", 0)  # each rank makes its own calls, as on machines of their own
    experiment = build(from_dict(scenario(4, {"code": "ccdc", "redundancy": 3})))
    function = experiment.task.gradients.function
    calls = itertools.count()

    def gradients(models, blocks):
        losses, values = function(models, blocks)
        if next(calls) // 3 == 2:  # rank 2, whose three blocks come one by one, rounds one number differently
            values[0] = jax.tree.map(lambda leaf: leaf.at[(0,) * leaf.ndim].multiply(1 + 1e-6), values[0])
        return losses, values

    object.__setattr__(experiment.task.gradients, "function", gradients)
    outcome = run_sim(experiment)
    assert isinstance(outcome.error, StrategyError)
    assert "hold replicas that differ" in str(outcome.error)
    assert "rank 2" in str(outcome.error) or "ranks 2 " in str(outcome.error) or " and 2 " in str(outcome.error)


@pytest.mark.parametrize(
    ("strategy", "words"),
    [
        ({"redundancy": 5}, "expected 1 to world_size"),
        ({"redundancy": 2, "learning_rates": [0.1]}, "expected one per model, 4"),
        ({"redundancy": 2, "seeds": [1, 2]}, "expected one per model, 4"),
    ],
)
def test_what_cannot_run_is_a_scenario_error(strategy, words):
    with pytest.raises(ScenarioError, match=words):
        from_dict(scenario(4, strategy))


def test_jobs_train_with_their_own_learning_rates(tmp_path):
    rates = [0.01, 0.1, 0.5, 1.0]
    result = psgdsim.run(scenario(4, {"redundancy": 2, "learning_rates": rates}, max_steps=8), out=tmp_path / "run")
    losses = [model["train_loss"] for model in result.summary["models"]]
    assert losses == sorted(losses, reverse=True)
    assert len(set(losses)) == 4
