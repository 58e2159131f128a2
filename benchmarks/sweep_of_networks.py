"""What does a sweep over ten bandwidths cost, in single runs, where gradients dominate?

    python benchmarks/sweep_of_networks.py [--steps 60] [--bandwidths 10] [--width 128]

Four workers train a transformer of width 128 with DiLoCo. The single run and the ten are both sweeps with one
process, so each includes starting it. The cost is CPU time; an earlier run has filled the cache of compiled programs.
"""

from __future__ import annotations

import argparse
import resource
import tempfile
import time

from timing import print_results

import psgdsim

SCENARIO = {
    "name": "networks",
    "world_size": 4,
    "data": {"kind": "text", "context": 64},
    "batch_size": 8,
    "optimizer": {"kind": "adamw", "learning_rate": 0.003},
    "strategy": {"kind": "diloco", "period": 10},
    "topology": {"kind": "star", "bandwidth": "1 Gbit/s", "latency": "1 ms"},
    "compute": {"kind": "constant", "time": "100 ms"},
    "evaluate": {"every": None, "max_rows": 64},
}


def measure(width: int, steps: int, num_bandwidths: int) -> dict[str, float]:
    """Return the CPU time of a sweep [s], and the number of its runs and of those that trained."""

    def so_far() -> float:
        return time.process_time() + sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])

    start, bandwidths = so_far(), [f"{10 * 2**i} Mbit/s" for i in range(num_bandwidths)]
    changes = {"model": {"kind": "transformer", "width": width, "depth": 2, "heads": 4}, "max_steps": steps}
    with tempfile.TemporaryDirectory() as folder:
        runs = psgdsim.sweep(SCENARIO | changes, {"topology.bandwidth": bandwidths}, jobs=1, out=folder).runs
        trained = sum("values_from" not in run.summary for run in runs)
    return {"cpu_s": so_far() - start, "runs": len(runs), "trained": trained}


def main() -> None:
    """Print both times and their ratio."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--steps", type=int, default=60)
    parser.add_argument("--bandwidths", type=int, default=10)
    parser.add_argument("--width", type=int, default=128)
    options = parser.parse_args()
    measure(options.width, 10, 1)
    one, many = (measure(options.width, options.steps, num) for num in (1, options.bandwidths))
    print_results({"one": one, "many": many, "ratio": many["cpu_s"] / one["cpu_s"]})


if __name__ == "__main__":
    main()
