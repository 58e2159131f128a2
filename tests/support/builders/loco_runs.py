"""What the tests of DiLoCo's descendants share: one small task, run by a strategy or by a plain loop in numpy."""

from __future__ import annotations

from functools import cache
from typing import Any

import jax
import numpy as np

from builders.scenarios import small_scenario
from psgdsim.cli.verify.checks import VerifyResult, at_most
from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import build
from psgdsim.testing.training import run_scenario

WORKERS, STEPS, RATE = 4, 12, 0.1
SCENARIO: dict[str, Any] = small_scenario(
    "loco", seed=1, world_size=WORKERS, global_batch_size=30, max_steps=STEPS,
    data={"kind": "synthetic_classification", "num_samples": 300, "num_features": 12, "num_classes": 8},
    optimizer={"kind": "sgd", "learning_rate": RATE}, compute={"kind": "constant", "time": "1 s"},
    evaluate={"every": None}, execution="exact",
)  # fmt: skip
"""Not all workers have as many rows."""

ROWS = np.array([8, 8, 7, 7])
NBYTES = 4 * (8 + 12 * 8)


def run(kind: str, settings: dict[str, Any], **changes: Any) -> Any:
    return run_scenario({**SCENARIO, "strategy": {"kind": kind, **settings}, **changes})


def trained(kind: str, settings: dict[str, Any], **changes: Any) -> np.ndarray:
    return vector(run(kind, settings, **changes).models)


def vector(tree: Any) -> np.ndarray:
    return np.concatenate([np.ravel(leaf) for leaf in jax.tree.leaves(tree)]).astype(float)


def matrices(params: np.ndarray) -> list[np.ndarray]:
    """Return views of the bias and the weight."""
    return [params[:8].reshape(1, 8), params[8:].reshape(12, 8)]


@cache
def task() -> Any:
    return build(from_dict(SCENARIO)).task


def start() -> np.ndarray:
    return vector(task().init.function(0, None).params)


def gradient(params: np.ndarray, worker: int, step: int) -> np.ndarray:
    ids, (bias, weight) = task().blocks(WORKERS).ids(step, worker), matrices(params)
    inputs, targets = task().dataset.train_inputs[ids], task().dataset.train_targets[ids]
    odds = np.exp(inputs @ weight + bias)
    errors = (odds / odds.sum(axis=1, keepdims=True) - np.eye(8)[targets]) / len(ids)
    return vector([errors.sum(axis=0), inputs.T @ errors])


def local_steps(params: np.ndarray, worker: int, done: int, num: int) -> np.ndarray:
    for step in range(done + 1, done + num + 1):
        params = params - RATE * gradient(params, worker, step)
    return params


def agreement(name: str, one: np.ndarray, other: np.ndarray, source: str) -> VerifyResult:
    """Compare two models, but for the rounding of float32."""
    assert np.abs(one - start()).max() > 0.01
    return at_most(
        f"{name}: largest difference of a parameter", 3e-6, float(f"{np.abs(one - other).max():.1e}"), source
    )
