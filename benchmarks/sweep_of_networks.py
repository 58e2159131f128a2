"""What does a sweep over ten bandwidths cost, in single runs, where gradients dominate?

    python benchmarks/sweep_of_networks.py [--steps 60]

Four workers train a transformer of width 128 with DiLoCo. The single run and the ten are both sweeps with one
process, so each includes starting it. The cost is CPU time; an earlier run has filled the cache of compiled programs.
"""

from __future__ import annotations

import argparse
import json
import resource
import tempfile
import time

import psgdsim

SCENARIO = {
    "name": "networks",
    "world_size": 4,
    "model": {"kind": "transformer", "width": 128, "depth": 2, "heads": 4},
    "data": {"kind": "text", "context": 64},
    "batch_size": 8,
    "optimizer": {"kind": "adamw", "learning_rate": 0.003},
    "strategy": {"kind": "diloco", "period": 10},
    "topology": {"kind": "star", "bandwidth": "1 Gbit/s", "latency": "1 ms"},
    "compute": {"kind": "constant", "time": "100 ms"},
    "evaluate": {"every": None, "max_rows": 64},
}


def cpu_seconds(steps: int, num_bandwidths: int) -> float:
    def so_far() -> float:
        return time.process_time() + sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])

    start, bandwidths = so_far(), [f"{10 * 2**i} Mbit/s" for i in range(num_bandwidths)]
    with tempfile.TemporaryDirectory() as folder:
        psgdsim.sweep(SCENARIO | {"max_steps": steps}, {"topology.bandwidth": bandwidths}, jobs=1, out=folder)
    return so_far() - start


def main() -> None:
    """Print both times and their ratio."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--steps", type=int, default=60)
    steps = parser.parse_args().steps
    cpu_seconds(10, 1)
    one, ten = cpu_seconds(steps, 1), cpu_seconds(steps, 10)
    print(json.dumps({"one_s": round(one, 1), "ten_s": round(ten, 1), "ratio": round(ten / one, 2)}))


if __name__ == "__main__":
    main()
