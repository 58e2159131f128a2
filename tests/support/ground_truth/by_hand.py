"""A small softmax regression in numpy and float64, for loops that are written from a method's formulas.

Such a loop shares the data, their order and the first parameters with psgdsim, and no arithmetic.
"""

from __future__ import annotations

from functools import cache

import jax
import numpy as np
from builders.scenarios import small_scenario

from psgdsim.cli.verify.checks import at_most
from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import build
from psgdsim.testing.training import run_scenario

N, CLASSES, RATE, STEPS = 5, 3, 0.2, 8
SCENARIO = small_scenario(
    "by-hand", seed=2, world_size=N, max_steps=STEPS,
    data={"kind": "synthetic_classification", "num_samples": 47, "num_features": 7, "num_classes": CLASSES},
    optimizer={"kind": "sgd", "learning_rate": RATE}, strategy={"kind": "ssgd"}, evaluate={"every": None},
    execution="exact",
)  # fmt: skip
TOP_K = {"kind": "top_k", "ratio": 0.25}


@cache
def task():
    return build(from_dict(SCENARIO)).task


def vector(params):
    return np.concatenate([np.asarray(leaf, np.float64).ravel() for leaf in jax.tree.leaves(params)])


def start():
    return vector(task().init.function(0, None).params)


def shard(rank):
    return task().blocks(N).shard(rank)


def batch(step, rank):
    return task().blocks(N).ids(step, rank)


def gradient(w, ids):
    """Return the mean gradient on some rows; the bias comes first."""
    data = task().dataset
    inputs = np.hstack([np.ones((len(ids), 1)), data.train_inputs[ids]])
    odds = np.exp(inputs @ w.reshape(-1, CLASSES))
    errors = odds / odds.sum(axis=1, keepdims=True) - np.eye(CLASSES)[data.train_targets[ids]]
    return (inputs.T @ errors).ravel() / len(ids)


def gradients(w, step):
    """Return a row for each worker, at one model or at one for each."""
    return np.stack([gradient(own, batch(step, i)) for i, own in enumerate(np.broadcast_to(w, (N, w.shape[-1])))])


def top_k(x):
    """Keep the largest quarter of each row."""
    return np.where(np.argsort(np.argsort(-abs(x))) < x.shape[-1] // 4, x, 0)


def run(strategy, **changes):
    return run_scenario({**SCENARIO, "strategy": strategy, **changes})


def trained(strategy, **changes):
    return vector(run(strategy, **changes).models[0])


def agree(name, got, expected, source):
    assert abs(expected - start()).max() > 0.05
    return at_most(f"{name}: largest difference", 1e-5, float(abs(got - expected).max()), source)
