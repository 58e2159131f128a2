"""DiLoCo's descendants in lock step, against plain loops in numpy, and their limits."""

from __future__ import annotations

import itertools

import numpy as np
import pytest
from builders.loco_runs import RATE, ROWS, STEPS, WORKERS, agreement, gradient, local_steps, matrices, start, trained
from scipy.fft import dctn, idctn

from psgdsim.strategies.local.no_loco import random_groups
from psgdsim.strategies.local.sparta import draw_kernel

ALL = list(range(WORKERS))
ADAM = {"kind": "adam", "learning_rate": 0.01, "b2": 0.95}


def mean(parts, ranks=ALL):
    return np.average(np.asarray(parts)[ranks], axis=0, weights=ROWS[ranks])


def gradients(models, step):
    return np.array([gradient(models[worker], worker, step) for worker in ALL])


def adam(first, second, g, step):
    first, second = 0.9 * first + 0.1 * g, 0.95 * second + 0.05 * g**2
    return first, second, 0.01 * first / (1 - 0.9**step) / (np.sqrt(second / (1 - 0.95**step)) + 1e-8)


def by_chunk(function, params):
    """Apply a function to each chunk of at most 4 by 4."""
    result = params.copy()
    for matrix in matrices(result):
        for i, j in itertools.product(*(range(0, side, 4) for side in matrix.shape)):
            matrix[i : i + 4, j : j + 4] = function(matrix[i : i + 4, j : j + 4])
    return result


def top(chunk, k):
    return np.where(np.abs(chunk) >= np.sort(np.abs(chunk), axis=None)[-k], chunk, 0)


def over_senders(sent):
    return ROWS @ sent / np.maximum(ROWS @ (sent != 0), 1)


def test_diloco_with_replicas_and_outer_adam_matches_a_reference_loop(row):
    theta, first, second = start(), 0, 0
    for number in range(STEPS // 3):
        models = np.tile(theta, (WORKERS, 1))
        for step in range(3 * number + 1, 3 * number + 4):
            for island in ([0, 1], [2, 3]):
                models[island] -= RATE * mean(gradients(models, step), island)
        first, second, update = adam(first, second, theta - mean(models), number + 1)
        theta = theta - update * 0.5**number
    outer = {**ADAM, "schedule": {"kind": "step_decay", "every_steps": 1, "factor": 0.5}}
    got = trained("diloco", {"period": 3, "replicas": 2, "outer_optimizer": outer})
    row(agreement("diloco with Adam outside and 2 replicas against a plain loop", got, theta, "arXiv 2311.08105"))


def test_demo_matches_a_reference_loop(row):
    theta, momenta = start(), np.zeros((WORKERS, 104))
    for step in range(1, STEPS + 1):
        rate = RATE * min(1, step / 4)
        momenta = 0.9 * momenta + rate * gradients([theta] * WORKERS, step)
        sent = np.array([by_chunk(lambda c: top(dctn(c, norm="ortho"), 2), each) for each in momenta])
        momenta -= [by_chunk(lambda c: idctn(c, norm="ortho"), each) for each in sent]
        theta = theta - rate * (np.sign(by_chunk(lambda c: idctn(c, norm="ortho"), over_senders(sent))) + 0.1 * theta)
    optimizer = {"kind": "sgd", "learning_rate": RATE, "weight_decay": 0.1, "schedule": {"kind": "warmup", "steps": 4}}
    got = trained("demo", {"k": 2, "chunk": 4, "decay": 0.9}, optimizer=optimizer)
    row(agreement("demo against a plain loop", got, theta, "arXiv 2411.19870"))


def test_sparse_loco_matches_a_reference_loop(row):
    theta, errors = start(), np.zeros((WORKERS, 104))
    for done in range(0, STEPS, 3):
        errors = 0.95 * errors + [theta - local_steps(theta, worker, done, 3) for worker in ALL]
        sent = np.array([by_chunk(lambda c: top(c, c.size // 4), each) for each in errors])
        for matrix in itertools.chain(*map(matrices, sent)):
            values = matrix[matrix != 0]
            bins = np.digitize((values - values.mean()) / values.std(ddof=1), [-2.25, -0.75, 0.75])
            matrix[matrix != 0] = [values[bins == each].mean() for each in bins]
        errors -= sent
        theta = theta - 0.8 * over_senders(sent)
    got = trained("sparse_loco", {"period": 3, "density": 0.25, "chunk": 4, "outer_learning_rate": 0.8})
    row(agreement("sparse_loco against a plain loop", got, theta, "arXiv 2508.15706"))


@pytest.mark.parametrize("period", [None, 4])
def test_sparta_matches_a_reference_loop(row, period):
    theta, momentum, models, seen = start(), 0, np.tile(start(), (WORKERS, 1)), set()
    for step in range(1, STEPS + 1):
        models -= RATE * gradients(models, step)
        places = np.asarray(draw_kernel(1, 0.25).function(np.float32(theta), step)[0][0])
        assert len(set(places)) == 26
        seen |= set(places)
        models[:, places] = mean(models)[places]
        if period and step % period == 0:
            momentum = 0.9 * momentum + (delta := theta - mean(models))
            models[:] = theta = theta - 0.7 * (delta + 0.9 * momentum)
    assert len(seen) > 90
    got = trained("sparta", {"density": 0.25, "period": period, "algorithm": "tree"})
    row(
        agreement(
            f"sparta{' within diloco' if period else ''} against a plain loop", got, models.mean(axis=0), "EXO Gym"
        )
    )


def test_des_loc_matches_a_reference_loop(row):
    models, first, second = np.tile(start(), (WORKERS, 1)), 0, 0
    for step in range(1, STEPS + 1):
        first, second, update = adam(first, second, gradients(models, step), step)
        models -= update
        for state, period in ((models, 2), (first, 3), (second, 5)):
            if step % period == 0:
                state[:] = mean(state)
    got = trained("des_loc", {"period": 2, "first_moment_period": 3, "second_moment_period": 5}, optimizer=ADAM)
    row(agreement("des_loc against a plain loop", got, models[0], "arXiv 2505.22549"))


def test_no_loco_matches_a_reference_loop(row):
    slow, momenta, seen = np.tile(start(), (WORKERS, 1)), np.zeros((WORKERS, 104)), set()
    for done in range(0, STEPS, 2):
        changes = [local_steps(slow[worker], worker, done, 2) for worker in ALL] - slow
        for pair in random_groups(1, done + 2, WORKERS, 2):
            momenta[pair] = 0.5 * momenta[pair] + 0.7 * mean(changes, pair) - 0.7 * (slow[pair] - mean(slow, pair))
            seen.add(tuple(pair))
        slow += momenta
    assert len(seen) > 2
    row(
        agreement(
            "no_loco against a plain loop", trained("no_loco", {"period": 2}), slow.mean(axis=0), "arXiv 2506.10911"
        )
    )


H = {"period": 3}
NESTEROV = {"kind": "momentum", "learning_rate": 0.7, "nesterov": True}
WHOLE = {**H, "fragments": 1, "outer_learning_rate": 0.7}
OUTER = {**H, "outer_optimizer": ADAM}
HALVES = {"period": 4, "fragments": 2}
EQUAL = {"global_batch_size": 32}
LIMITS = {
    "Nesterov as outer_optimizer": ("diloco", {**H, "outer_optimizer": NESTEROV}, "diloco", H, {}),
    "one worker of replicas": (
        "diloco",
        {**H, "replicas": 4, "outer_learning_rate": 1.0, "outer_momentum": 0.0},
        "all_reduce",
        {},
        {},
    ),
    "all coefficients, by signs": (
        "demo",
        {"k": 96},
        "all_reduce",
        {},
        {"optimizer": {"kind": "signum", "learning_rate": RATE, "momentum": 0.0}},
    ),
    "all values": ("sparse_loco", {**H, "density": 1.0, "bits": None}, "local_sgd", H, {}),
    "all parameters": ("sparta", {"density": 1.0}, "local_sgd", {"period": 1}, {}),
    "equal periods": (
        "des_loc",
        {**H, "first_moment_period": 3, "second_moment_period": 3},
        "local_sgd",
        {**H, "buffers": "average"},
        {"optimizer": ADAM},
    ),
    "one group": ("no_loco", {**H, "group_size": 4, "outer_momentum": 0.9}, "diloco", {**H, "nesterov": False}, {}),
    "all within the grace": ("async_diloco", {**H, "grace": "1 s"}, "diloco", H, EQUAL),
    "a quorum of all": ("decoupled_diloco", {**WHOLE, "quorum": 4, "merge": "mean", "max_lead": 3}, "diloco", H, EQUAL),
    "one fragment and an outer Adam": (
        "streaming_diloco",
        {**OUTER, "fragments": 1, "delay": 0, "mixing": 0.0},
        "diloco",
        OUTER,
        {},
    ),
    "Nesterov as each fragment's outer_optimizer": (
        "decoupled_diloco",
        {**HALVES, "outer_optimizer": NESTEROV},
        "decoupled_diloco",
        {**HALVES, "outer_learning_rate": 0.7},
        {},
    ),
    "one fragment of 4 bits": (
        "streaming_diloco",
        {**WHOLE, "delay": 0, "mixing": 0.0, "algorithm": "broadcast"},
        "diloco",
        {**H, "algorithm": "broadcast"},
        {"codec": {"kind": "error_feedback", "codec": {"kind": "block_quantize", "bits": 4}}},
    ),
}


@pytest.mark.parametrize("name", LIMITS)
def test_limit_case_equals_the_simpler_strategy(row, name):
    kind, settings, other, others, changes = LIMITS[name]
    models = trained(kind, settings, **changes), trained(other, others, **changes)
    row(agreement(f"{kind} with {name} is {other}", *models, "a limit case"))
