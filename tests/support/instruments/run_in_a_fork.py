"""Simulate in forks of this process, before and after it has simulated; print how each run went."""

from __future__ import annotations

import json
import multiprocessing
import sys
import warnings
from typing import Any

import psgdsim

SCENARIO: dict[str, Any] = {
    "name": "in-a-fork",
    "world_size": 2,
    "batch_size": 1,
    "max_steps": 4,
    "model": {"kind": "quadratic"},
    "data": {"kind": "none"},
    "optimizer": {"kind": "sgd", "learning_rate": 0.1},
    "strategy": {"kind": "all_reduce"},
    "topology": {"kind": "star", "bandwidth": "100 Mbit/s", "latency": "1 ms"},
}
CHANGES: list[dict[str, Any]] = [
    {},
    {
        "optimizer": {"kind": "sgd", "learning_rate": 1e38},
        "max_steps": 9,
        "codec": {"kind": "cast", "dtype": "bfloat16"},
    },
    {"model": {"kind": "softmax_regression"}, "data": {"kind": "digits"}, "batch_size": 5000},
]
"""The second fails as it runs, the third before."""


def run(folder: str, changes: dict[str, Any]) -> list[Any]:
    """Return what a run says, and how it ends."""
    said: list[Any] = []
    try:
        result = psgdsim.run(
            {**SCENARIO, **changes}, out=folder, progress=lambda time, step, *_: said.append(step), announce=said.append
        )
        return [said, result.summary["time_s"], result.evals["train_loss"].tolist()]
    except psgdsim.errors.PsgdsimError as error:
        return [said, type(error).__name__, str(error)]


if __name__ == "__main__":
    folder = sys.argv[1]
    warnings.filterwarnings("ignore", "os.fork")  # jax warns where it has computed
    with multiprocessing.get_context("fork").Pool(1) as pool:
        early = pool.apply(run, [f"{folder}/early", {}])
    here = run(f"{folder}/here", {})
    with multiprocessing.get_context("fork").Pool(1) as pool:
        late = [pool.apply(run, [f"{folder}/{number}", changes]) for number, changes in enumerate(CHANGES)]
    print(json.dumps([early, here, *late]))
