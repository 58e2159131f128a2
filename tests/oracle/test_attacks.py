"""Attacks and robust aggregations with state or randomness, against loops in numpy."""

from __future__ import annotations

import itertools

import jax
import numpy as np
import pytest
from ground_truth.by_hand import CLASSES, RATE, SCENARIO, STEPS, agree, batch, gradients, start, task, trained, vector

import psgdsim
from psgdsim.strategies.common import aggregation as rules

SERVER = {"kind": "parameter_server"}
FORGERIES = {
    "IPM": ({"kind": "ipm", "epsilon": 0.7}, lambda g: -0.7 * g.mean(0), "arXiv 1903.03936"),
    # Of 5 workers 2 are faulty: they need 1 supporter, and 0.4307 is the normal quantile of 2/3.
    "ALIE": ({"kind": "alie"}, lambda g: g.mean(0) - 0.4307273 * g.std(0, ddof=1), "arXiv 1902.06156"),
    "mimic": ({"kind": "mimic", "target": 1}, lambda g: g[1], "arXiv 2006.09365"),
}


def faults(attack, **settings):
    return [{"kind": "byzantine", "ranks": [1, 3], "attack": attack, **settings}]


def attacked(forge, rule, first_step=1):
    x, previous = start(), 0
    for step in range(1, STEPS + 1):
        sent = gradients(x, step)
        if step >= first_step:
            sent[[1, 3]] = forge(sent[[0, 2, 4]])
        previous = rule(sent, previous)
        x = x - RATE * previous
    return x


@pytest.mark.parametrize(
    ("name", "strategy"),
    [("IPM", SERVER), ("ALIE", {"kind": "bidirectional"}), ("mimic", {**SERVER, "sync": "k_sync", "k": 5})],
)
def test_attackers_see_the_honest_gradients(name, strategy, row):
    attack, forge, source = FORGERIES[name]
    expected = attacked(forge, lambda sent, _: sent.mean(0), first_step=3)
    got = trained(strategy, faults=faults(attack, at_step=3))
    row(agree(f"the attack {name}", got, expected, f"a loop after {source}"))


def test_two_groups_of_attackers_do_not_take_each_other_for_honest():
    apart = [{"kind": "byzantine", "ranks": [rank], "attack": {"kind": "alie"}} for rank in (1, 3)]
    np.testing.assert_array_equal(trained(SERVER, faults=apart), trained(SERVER, faults=faults({"kind": "alie"})))


def test_flipped_labels_keep_the_partition(row):
    data, x = task().dataset, start()
    for step in range(1, STEPS + 1):
        sent = gradients(x, step)
        for rank in (1, 3):  # only the labels' own term of the gradient changes
            ids = batch(step, rank)
            labels = np.eye(CLASSES)[data.train_targets[ids]]
            inputs = np.hstack([np.ones((len(ids), 1)), data.train_inputs[ids]])
            sent[rank] += (inputs.T @ (labels - labels[:, ::-1])).ravel() / len(ids)
        x = x - RATE * sent.mean(0)
    got = trained({"kind": "all_reduce"}, faults=faults({"kind": "label_flip"}))
    row(agree("flipped labels", got, x, "a loop after arXiv 1803.01498"))
    # With a class per worker, a partition by the flipped labels would give rank 0 the samples of another rank.
    skewed = {"data": {**SCENARIO["data"], "partition": {"kind": "by_group"}}, "world_size": 3, "max_steps": 1}
    zeros = {"model": {"kind": "softmax_regression", "weights": "zeros"}}
    flipped = [{"kind": "byzantine", "ranks": [0, 1, 2], "attack": {"kind": "label_flip"}}]
    true, wrong = (trained(SERVER, **skewed, **zeros, faults=each).reshape(-1, CLASSES) for each in ([], flipped))
    np.testing.assert_allclose(wrong, true[:, ::-1], atol=1e-7)


def clipped(rows, radius):
    return rows * np.minimum(1, radius / np.linalg.norm(rows, axis=1, keepdims=True))


def centered(sent, point):
    for _ in range(2):
        point = point + clipped(sent - point, 0.3).mean(0)
    return point


def clipped_mixed_and_trimmed(sent, _previous):
    sent = clipped(sent, 0.8)
    mixed = [np.mean(sorted(sent, key=lambda other: np.linalg.norm(other - own))[:3], axis=0) for own in sent]
    return np.sort(mixed, axis=0)[1:-1].mean(0)


MIXING = {"kind": "nearest_neighbor_mixing", "faulty": 2, "then": {"kind": "trimmed_mean"}}
CENTERED = {"kind": "centered_clipping", "radius": 0.3, "iterations": 2}
RULES = {
    "centred clipping": (CENTERED, centered, "arXiv 2012.10333"),
    "clipping and NNM": ({"kind": "norm_clipping", "norm": 0.8, "then": MIXING}, clipped_mixed_and_trimmed, "ByzFL"),
}


@pytest.mark.parametrize("name", RULES)
def test_training_under_attack(name, row):
    (aggregation, rule, source), (attack, forge, _) = RULES[name], FORGERIES["ALIE"]
    got = trained({**SERVER, "aggregation": aggregation}, faults=faults(attack))
    row(agree(f"{name} under ALIE", got, attacked(forge, rule), f"a loop after {source}"))


@pytest.mark.parametrize("line_search", [True, False])
def test_the_geometric_median_of_a_quadrilateral_is_where_its_diagonals_cross(line_search):
    corners = np.array([[1, 1], [5, 1], [7, 7], [1, 3]], np.float32)
    np.testing.assert_allclose(
        rules.geometric_median(300, line_search=line_search).combine(corners), [7 / 3, 7 / 3], rtol=1e-4
    )


@pytest.mark.parametrize("scale", [1e-7, 1.0])
def test_the_geometric_median_is_exact_wherever_the_faulty_updates_are(scale):
    combine, generator = jax.jit(rules.geometric_median().combine), np.random.default_rng(0)
    for shift in (0, 1, 3, 100):
        honest = generator.normal(size=(4, 30)) + shift
        near = 1e-5 * generator.normal(size=(3, 30))
        for faulty in (0, near, 1e8, honest[0], np.median(honest, axis=0), -honest[:3]):
            updates = np.vstack([np.broadcast_to(faulty, (3, 30)), honest])
            exact = honest.mean(axis=0)
            for _ in range(1000):
                weights = 1 / (np.linalg.norm(updates - exact, axis=1) + 1e-12)
                exact = weights @ updates / weights.sum()
            assert np.linalg.norm(combine(np.float32(scale * updates)) / scale - exact) < 0.05
    np.testing.assert_array_equal(combine(np.ones((7, 30), np.float32)), 1)


def test_bucketing_uses_each_update_once_and_varies_with_the_seed():
    sizes = rules.bucketing(rules.Aggregation(lambda means: (means > 0) * np.array([[1], [2], [3]])))
    combine = jax.jit(
        lambda seed: sizes.combine(jax.numpy.eye(5), rules.AggregationContext(None, jax.random.key(seed))).sum(0)
    )
    buckets = [combine(seed).tolist() for seed in range(6)]
    assert all(sorted(each) == [1, 1, 2, 2, 3] for each in buckets)
    assert len({*map(tuple, buckets)}) > 3


@pytest.mark.parametrize("num", [2, 5, 8, 11, 12])
def test_few_updates_are_sorted_correctly(num):
    """A network that sorts all sequences of zeros and ones sorts everything (Knuth's 0-1 principle)."""
    updates = np.array(list(itertools.product([0, 1], repeat=num)), np.float32).T
    np.testing.assert_array_equal(jax.jit(rules.median().combine)(updates), np.median(updates, axis=0))


def test_many_long_updates_lose_their_extremes_and_nan():
    updates = np.random.default_rng(0).standard_normal((25, rules.SORT_BLOCK_SIZE + 3), np.float32)
    updates[3], updates[7] = np.nan, -np.inf
    expected = np.sort(updates, axis=0)[2:-2].mean(axis=0)
    np.testing.assert_allclose(jax.jit(rules.trimmed_mean(2).combine)(updates), expected, atol=1e-6)


@pytest.mark.parametrize(
    "rule",
    [
        rules.geometric_median(),
        rules.centered_clipping(3),
        rules.norm_clipping(3),
        rules.nearest_neighbor_mixing(rules.median(), 2),
        rules.bucketing(rules.median()),
    ],
)
def test_no_value_gets_past_a_rule(rule):
    combine, honest = jax.jit(rule.combine), np.random.default_rng(0).normal(size=(8, 3)).astype(np.float32)
    context = [rules.AggregationContext(np.zeros(3, np.float32), jax.random.key(0))] if rule.needs_context else []
    for wrong in (np.nan, np.inf, -np.inf, 3e38, -1e3):
        assert np.abs(combine(np.vstack([np.full((2, 3), wrong, np.float32), honest]), *context)).max() < 2


def test_the_state_of_a_rule_is_resumed(tmp_path):
    strategy = {**SERVER, "aggregation": {"kind": "bucketing", "then": CENTERED}}
    scenario = {**SCENARIO, "strategy": strategy, "faults": faults({"kind": "ipm"})}
    half = psgdsim.run({**scenario, "max_steps": 4, "checkpoint": {"every": "4 steps"}}, out=tmp_path / "half")
    resumed = psgdsim.resume(half.folder, overrides=f"max_steps={STEPS}")
    np.testing.assert_array_equal(vector(resumed.params), trained(strategy, faults=scenario["faults"]))
