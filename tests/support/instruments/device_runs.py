"""Runs in batches, and where their rows are: `python device_runs.py FILE.npz` writes the models of all of them."""

from __future__ import annotations

import json
import sys
from typing import Any
from unittest import mock

import jax
import jax.numpy as jnp
import numpy as np

from psgdsim.base.arrays import trees
from psgdsim.base.arrays.per_rank import Each, PerRank
from psgdsim.core.node import Kernel
from psgdsim.core.trace import Outcome, RankLog
from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import build
from psgdsim.sim.run import run_sim
from psgdsim.sim.values import to_numpy
from psgdsim.sim.values.vectorized import VectorizedBackend

TOP_K = {"kind": "error_feedback", "codec": {"kind": "top_k", "ratio": 0.25}}
RUNS: dict[str, dict[str, Any]] = {
    "bsp": {"strategy": {"kind": "parameter_server"}},
    "async": {"strategy": {"kind": "parameter_server", "sync": "async"}, "codec": TOP_K},
    "ring": {"strategy": {"kind": "all_reduce", "algorithm": "ring"}},
    "top_k": {"strategy": {"kind": "all_reduce", "algorithm": "broadcast"}, "codec": TOP_K},
    "local_sgd": {"strategy": {"kind": "local_sgd", "period": 3}},
    "odd": {"strategy": {"kind": "parameter_server"}, "world_size": 35},
}
LARGE = {"world_size": 5, "max_steps": 4, "model": {"kind": "mlp", "hidden": [250, 200], "dropout": 0.1}}
ONE_BY_ONE: dict[str, dict[str, Any]] = {
    "local steps": {**LARGE, "strategy": {"kind": "local_sgd", "period": 3}},
    "a server": {**LARGE, "strategy": {"kind": "parameter_server", "sync": "async"}},
}
"""Runs of the event-driven engine."""

NUM = 12
"""Rows."""

GRADIENT = Kernel("gradient", lambda p, x: jnp.sin(p * x), "gradient")
SUM = Kernel("sum", lambda weights, trees: jnp.tensordot(weights, jnp.stack(trees), 1), is_weighted_sum=True)


def outcome_of(name: str, kind: str) -> Outcome:
    """Run a small scenario."""
    base = {
        "name": "devices",
        "world_size": 36,
        "batch_size": 2,
        "max_steps": 8,
        "model": {"kind": "softmax_regression"},
        "data": {"kind": "synthetic_classification", "num_samples": 200, "num_features": 6, "num_classes": 3},
        "optimizer": {"kind": "momentum", "learning_rate": 0.05},
        "topology": {"kind": "star", "bandwidth": "100 Mbit/s", "latency": "50 us"},
        "compute": {"kind": "exponential", "mean": "1 ms"},
        "evaluate": {"every": None},
        "trace": "off",
    }
    outcome = run_sim(build(from_dict({**base, "execution": kind, **(RUNS | ONE_BY_ONE)[name]})))
    if outcome.error is not None:
        raise outcome.error
    return outcome


def model_of(name: str, kind: str) -> list[Any]:
    """Run a small scenario, and return the parameters of all models."""
    return [np.asarray(leaf) for leaf in jax.tree.leaves(outcome_of(name, kind).models)]


def one_by_one(name: str) -> dict[str, Any]:
    """Run the event-driven engine; return its results, and the devices that computed the losses."""
    found, record = {}, RankLog.record
    with mock.patch.object(RankLog, "record", lambda log, row: (found.update({log.rank: row}), record(log, row))):
        outcome = outcome_of(name, "exact")
    losses = [row["loss"] for _, row in sorted(found.items()) if "loss" in row]
    arrays = [loss.array for loss in losses]
    return {
        "results": [trees.digest(outcome.models), outcome.time],
        "devices": [each.device.id for each in arrays],
        "names": outcome.devices,
    }


def places() -> dict[str, Any]:
    """Compute what all ranks have, and its sum; return where they are, and what they are."""
    values = VectorizedBackend(NUM)
    rows = values.call(GRADIENT, (np.float32(1), PerRank(np.arange(NUM, dtype=np.float32))))
    total = values.call(SUM, ([1.0] * NUM, Each(rows, NUM)))
    return {
        "rows per device": {str(shard.device.id): shard.data.shape[0] for shard in rows.array.addressable_shards},
        "devices of the total": len(total.array.devices()),
        "numbers": rows.numbers.tolist(),
        "sum": float(to_numpy(total)),
    }


if __name__ == "__main__":
    models = {f"{name} {i}": leaf for name in RUNS for i, leaf in enumerate(model_of(name, "batched"))}
    np.savez(sys.argv[1], **models)
    print(json.dumps(places() | {name: one_by_one(name) for name in ONE_BY_ONE}))
