"""Methods that are built around a compressor against loops in numpy; their limit cases and their bytes."""

from __future__ import annotations

import numpy as np
import pytest
from ground_truth.by_hand import (
    RATE,
    SCENARIO,
    STEPS,
    TOP_K,
    N,
    agree,
    batch,
    gradient,
    gradients,
    run,
    shard,
    start,
    task,
    top_k,
    trained,
    vector,
)

from psgdsim.base import rng
from psgdsim.cli.verify.checks import at_most, compare
from psgdsim.testing.training import APART, run_ranks

D = 24
SPARSE = 8 * D // 4
"""Bytes of a payload of `TOP_K`."""


def sent(outcome):
    return sum(report.payload_nbytes for report in outcome.reports)


def signs(x):
    return np.where(x >= 0, 1.0, -1.0)


@pytest.mark.parametrize("mix", ["after_step", "with_step"])
def test_choco_sgd_matches_a_reference_loop(mix, row):
    ring = sum(np.roll(np.eye(N), shift, 0) for shift in (-1, 0, 1)) / 3
    x = copies = np.tile(start(), (N, 1))
    for step in range(1, STEPS + 1):
        half = x - RATE * gradients(x, step)
        copies = copies + top_k((half if mix == "after_step" else x) - copies)
        x = half + 0.4 * (ring @ copies - copies)
    got, outcome = run_ranks(
        {**SCENARIO, "strategy": {"kind": "choco_sgd", "consensus_rate": 0.4, "mix": mix}, "codec": TOP_K}
    )
    row(agree(f"CHOCO-SGD, {mix}", got, x, "a loop after arXiv 1902.00340"))
    assert sent(outcome) == STEPS * 2 * N * SPARSE
    exact = trained({"kind": "choco_sgd", "consensus_rate": 1.0, "mix": mix})
    np.testing.assert_allclose(exact, trained({"kind": "d_psgd", "mix": mix}), atol=1e-6)


def test_coded_gossip_converges_to_the_exact_mean(row):
    strategy = {"kind": "choco_sgd", "consensus_rate": 0.4, "graph": "complete"}
    scenario = {**SCENARIO, **APART, "world_size": 3, "data": {"kind": "none"}, "strategy": strategy, "codec": TOP_K}
    first, last = (run_ranks({**scenario, "max_steps": steps})[0] for steps in (1, 60))
    assert np.ptp(first, axis=0).max() > 1
    row(at_most("CHOCO-SGD: distance from the first mean", 1e-4, abs(last - first.mean(0)).max(), "mixing keeps it"))


def test_signum_with_majority_vote(row):
    x, v = start(), 0
    for step in range(1, STEPS + 1):
        v = 0.1 * gradients(x, step) + 0.9 * v
        x = x - RATE * (signs(signs(v).sum(0)) + 0.1 * x)
    outcome = run(
        {"kind": "bidirectional", "downlink": {"kind": "sign"}, "aggregation": {"kind": "median"}},
        codec={"kind": "worker_momentum", "codec": {"kind": "sign"}},
        optimizer={"kind": "sgd", "learning_rate": RATE, "weight_decay": 0.1},
    )
    row(agree("Signum with majority vote", vector(outcome.models), x, "a loop after arXiv 1810.05291"))
    assert sent(outcome) == STEPS * 2 * N * (1 + 3)  # 3 and 21 bits


def test_ef21_bc_matches_a_reference_loop(row):
    x, own, g = start(), 0, 0
    for step in range(1, STEPS + 1):
        own = own + top_k(gradients(x, step) - own)
        g = g + top_k(own.mean(0) - g)
        x = x - RATE * g
    outcome = run({"kind": "bidirectional"}, codec={"kind": "ef21", "codec": TOP_K})
    row(agree("EF21-BC", vector(outcome.models), x, "a loop after arXiv 2110.03294"))
    assert sent(outcome) == STEPS * 2 * N * SPARSE


def test_double_squeeze_matches_a_reference_loop(row):
    x, own, servers = start(), 0, 0
    for step in range(1, STEPS + 1):
        up = gradients(x, step) + own
        down = top_k(up).mean(0) + servers
        x, own, servers = x - RATE * top_k(down), up - top_k(up), down - top_k(down)
    got = trained({"kind": "bidirectional"}, codec={"kind": "error_feedback", "codec": TOP_K})
    row(agree("DoubleSqueeze", got, x, "a loop after arXiv 1905.05957"))


def test_one_bit_adam_matches_a_reference_loop(row):
    def one_bit(rows):
        return signs(rows) * np.linalg.norm(rows, axis=1, keepdims=True) / np.sqrt(rows.shape[1])

    x, m, v, own, servers = start(), 0, 0, 0, 0
    for step in range(1, STEPS + 1):
        g = gradients(x, step)
        if step <= 3:
            m, v = 0.9 * m + 0.1 * g.mean(0), 0.999 * v + 0.001 * g.mean(0) ** 2
        else:
            up = np.pad(0.9 * m + 0.1 * g, ((0, 0), (0, 8 * N - D))) + own
            down = one_bit(up).mean(0).reshape(N, -1) + servers
            m, own, servers = one_bit(down).ravel()[:D], up - one_bit(up), down - one_bit(down)
        x = x - 0.01 * m / (np.sqrt(v) + 1e-8)
    outcome = run({"kind": "one_bit_adam", "warmup_steps": 3}, optimizer={"kind": "sgd", "learning_rate": 0.01})
    row(agree("1-bit Adam", vector(outcome.models), x, "a loop after arXiv 2102.02888"))
    expected = 3 * 2 * (N - 1) * 4 * D + (STEPS - 3) * 2 * N * (N - 1) * (1 + 4)
    row(compare("1-bit Adam: bytes", expected, sent(outcome), "its docstring"))


def test_one_bit_adam_leaves_alone_what_has_never_had_a_gradient():
    model = {"kind": "quadratic", "dim": 2, "start": [1.0, 0.0]}
    moved, idle = trained({"kind": "one_bit_adam", "warmup_steps": 2}, model=model, data={"kind": "none"})
    assert (moved != 1, idle) == (True, 0)


@pytest.mark.parametrize(("name", "full_batch"), [("MARINA", True), ("VR-MARINA", False)])
def test_marina_matches_a_reference_loop(name, full_batch, row):
    coins = [step == 1 or rng.stream(task().seed, "marina", step).random() < 0.3 for step in range(1, STEPS + 1)]
    assert 1 < sum(coins) < STEPS
    x = before = start()
    for step, coin in enumerate(coins, 1):
        if coin:
            g = np.mean([gradient(x, shard(i)) for i in range(N)], 0)
        else:
            rows = [shard(i) if full_batch else batch(step, i) for i in range(N)]
            g = np.mean([g + top_k(gradient(x, ids) - gradient(before, ids)) for ids in rows], 0)
        x, before = x - RATE * g, x
    outcome = run({"kind": "marina", "probability": 0.3, "full_batch": full_batch}, codec=TOP_K)
    row(agree(name, vector(outcome.models), x, "a loop after arXiv 2102.07845"))
    assert sent(outcome) == sum(2 * (N - 1) * 4 * D if coin else N * (N - 1) * SPARSE for coin in coins)


def test_marina_finds_the_optimum_with_a_random_codec(row):
    w = trained(
        {"kind": "marina", "probability": 0.3},
        codec={"kind": "natural"},
        optimizer={"kind": "sgd", "learning_rate": 0.3, "weight_decay": 1.0},
        max_steps=40,
    )
    left = abs(np.mean([gradient(w, shard(i)) for i in range(N)], 0) + w).max()
    row(at_most("MARINA: gradient where it ends", 1e-4, left, "the optimum is its fixed point"))
