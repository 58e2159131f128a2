"""Is the default engine ever slower than `execution: exact`?

For each strategy and number of ranks a fresh process with an empty compile cache runs 40 steps of a perceptron
784-128-128-10 (118 thousand parameters), by default and with `execution: exact`, one after the other; each ratio is
of the best of `--pairs` such pairs.

    python benchmarks/ways.py [--ranks 8 40 64] [--strategies d_psgd sgp ...] [--pairs 1] [--free]

Prints JSON: seconds of wall time, imports and compiling included, and their ratio.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import tempfile
from typing import Any

STRATEGIES: dict[str, dict[str, Any]] = {
    "ring": {"kind": "all_reduce", "algorithm": "ring"},
    "tree": {"kind": "all_reduce", "algorithm": "tree"},
    "halving_doubling": {"kind": "all_reduce", "algorithm": "halving_doubling"},
    "server": {"kind": "parameter_server"},
    "server_async": {"kind": "parameter_server", "sync": "async"},
    "local_sgd": {"kind": "local_sgd", "period": 8},
    "d_psgd": {"kind": "d_psgd"},
    "sgp": {"kind": "sgp"},
    "ad_psgd": {"kind": "ad_psgd"},
    "easgd": {"kind": "easgd"},
}

RUN = """
import json, sys, time
start = time.perf_counter()
from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import build
from psgdsim.sim.run import run_sim
outcome = run_sim(build(from_dict(json.loads(sys.argv[1]))))
if outcome.error is not None:
    raise outcome.error
print(json.dumps([time.perf_counter() - start, outcome.way]))
"""


def scenario_of(
    strategy: dict[str, Any], num_ranks: int, execution: str, bandwidth: str | None = "1 Gbit/s"
) -> dict[str, Any]:
    """Return what is run."""
    return {
        "name": "ways",
        "world_size": num_ranks,
        "batch_size": 16,
        "max_steps": 40,
        "model": {"kind": "mlp", "hidden": [128, 128]},
        "data": {"kind": "synthetic_classification", "num_samples": 20_000, "num_features": 784, "num_classes": 10},
        "optimizer": {"kind": "sgd", "learning_rate": 0.05},
        "topology": {"kind": "star", "bandwidth": bandwidth, "latency": "50 us"},
        "compute": {"kind": "exponential", "mean": "1 ms"},
        "evaluate": {"every": None},
        "strategy": strategy,
        "execution": execution,
    }


def measure(scenario: dict[str, Any]) -> tuple[float, str]:
    """Run a scenario in a process of its own that has compiled nothing yet; return its seconds and the way it took."""
    with tempfile.TemporaryDirectory() as cache:
        command = [sys.executable, "-c", RUN, json.dumps(scenario)]
        environment = {**os.environ, "PSGDSIM_CACHE_DIR": cache}
        ended = subprocess.run(command, env=environment, capture_output=True, text=True, check=True)
    seconds, way = json.loads(ended.stdout)
    return seconds, way


def main() -> None:
    """Measure and print JSON."""
    parser = argparse.ArgumentParser(description="Compare the default way of simulating with the plain one.")
    parser.add_argument("--ranks", type=int, nargs="+", default=[8, 40, 64])
    parser.add_argument("--strategies", nargs="+", default=list(STRATEGIES), choices=STRATEGIES)
    parser.add_argument("--pairs", type=int, default=1)
    parser.add_argument("--free", action="store_true", help="in a network without limits (bandwidth: null)")
    arguments = parser.parse_args()
    bandwidth = None if arguments.free else "1 Gbit/s"
    for name in arguments.strategies:
        for num in arguments.ranks:
            found = [
                [measure(scenario_of(STRATEGIES[name], num, each, bandwidth)) for each in ("batched", "exact")]
                for _ in range(arguments.pairs)
            ]
            (default, way), (exact, _) = (min(each) for each in zip(*found, strict=True))
            row = {"strategy": name, "ranks": num, "default_s": default, "exact_s": exact, "ratio": default / exact}
            print(json.dumps({**row, "way": way}), flush=True)


if __name__ == "__main__":
    main()
