"""What does a simulated synchronous round cost, against its gradients in plain jax?

    python benchmarks/sync_sgd.py [--workers 8,64,512]

A parameter server and a ring all-reduce run with the default records, the timeline included. The baseline, in the same
process, is the fastest way in `plain_jax.py` that computes a gradient per worker. Prints JSON; wall times in seconds,
without compiling.
"""

from __future__ import annotations

import argparse
from typing import Any

from timing import print_results, simulate

NUM_PAIRS = 2
"""Pairs of a short and a long run; the quickest run of each length counts."""

STRATEGIES: dict[str, dict[str, Any]] = {
    "parameter_server": {"kind": "parameter_server", "sync": "bsp"},
    "all_reduce": {"kind": "all_reduce", "algorithm": "ring"},
}


def scenario_of(num_workers: int, strategy: dict[str, Any], steps: int) -> dict[str, Any]:
    """Return a scenario: the baseline's model and batch on a star."""
    return {
        "name": "sync",
        "world_size": num_workers,
        "batch_size": 32,
        "max_steps": steps,
        "model": {"kind": "mlp", "hidden": [128, 128], "activation": "tanh"},
        "data": {
            "kind": "synthetic_classification",
            "num_samples": max(10_000, 32 * num_workers),
            "num_features": 784,
            "num_classes": 10,
        },
        "optimizer": {"kind": "sgd", "learning_rate": 0.05},
        "strategy": strategy,
        "topology": {"kind": "star", "bandwidth": "10 Gbit/s", "latency": "50 us"},
        "compute": {"kind": "constant", "time": "1 ms"},
        "evaluate": {"every": None},
        "execution": "batched",
    }


def round_time(num_workers: int, strategy: dict[str, Any], steps: int) -> float:
    """Return the wall time of a round [s], from the difference between runs of `steps` and of twice as many.

    This includes the work that a run defers until after its last step.
    """
    scenarios = [scenario_of(num_workers, strategy, num) for num in (steps, 2 * steps)]
    simulate(scenarios[0])  # compiles
    pairs = [[simulate(each).wall for each in scenarios] for _ in range(NUM_PAIRS)]
    short, long = map(min, zip(*pairs, strict=True))
    return (long - short) / steps


def num_steps(num_workers: int) -> int:
    """Return the rounds of the shorter run: about 10,000 gradients, whatever the number of workers.

    With shards of 32 samples, the order is drawn for 8 rounds at a time: both runs have whole draws.
    """
    return max(16, 10_400 // num_workers // 8 * 8)


def compare(num_workers: int, steps: int, seconds: float) -> dict[str, Any]:
    """Measure the baseline before and after the simulations."""
    from plain_jax import round_times

    before = round_times(num_workers, seconds)
    times = {name: round_time(num_workers, strategy, steps) for name, strategy in STRATEGIES.items()}
    baseline = min(*before.values(), *round_times(num_workers, seconds).values())
    ratios = {name: each / baseline for name, each in times.items()}
    return {"workers": num_workers, "plain_jax_s": baseline, "round_s": times, "ratio": ratios}


def main() -> None:
    """Measure and print JSON."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--workers", default="8,64,512")
    parser.add_argument("--steps", type=int, help="of the shorter run; by default about 10,000 gradients")
    parser.add_argument("--seconds", type=float, default=2.0, help="how long each baseline is measured")
    options = parser.parse_args()
    numbers = map(int, options.workers.split(","))
    print_results([compare(num, options.steps or num_steps(num), options.seconds) for num in numbers])


if __name__ == "__main__":
    main()
