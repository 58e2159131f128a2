"""The CPU time of simulating two rounds of `sized` DiLoCo with one crash, over that of the same run without it.

python benchmarks/crash_cost.py
"""

from __future__ import annotations

import argparse
import statistics
import tempfile
import time
from typing import Any, Final

from timing import print_results

import psgdsim

SCENARIO: Final = {
    "name": "crash-cost",
    "batch_size": 4,
    "model": {"kind": "sized", "parameters": 10**8},
    "data": {"kind": "none"},
    "optimizer": {"kind": "sgd", "learning_rate": 0.1},
    "strategy": {"kind": "diloco", "period": 50, "on_peer_loss": "drop"},
    "topology": {"kind": "star", "bandwidth": "1 Gbit/s", "latency": "1 ms"},
    "compute": {"kind": "constant", "time": "1 s"},
    "max_steps": 100,
    "trace": "steps",
}
CRASHES: Final = {"in_local_steps": "20 s", "in_the_ring": "53 s"}


def seconds(workers: int, at: str | None) -> float:
    """Return the CPU time of a run."""
    faults = [] if at is None else [{"kind": "crash", "rank": 1, "at": at}]
    with tempfile.TemporaryDirectory() as folder:
        start = time.process_time()
        psgdsim.run(SCENARIO | {"world_size": workers, "faults": faults}, out=folder)
        return time.process_time() - start


def main() -> None:
    """Print the results as JSON."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--workers", type=int, nargs="+", default=[64, 256])
    parser.add_argument("--turns", type=int, default=3)
    arguments = parser.parse_args()
    seconds(3, None)  # imports
    found: dict[int, Any] = {}
    for workers in arguments.workers:
        turns = [{at: seconds(workers, at) for at in (None, *CRASHES.values())} for _ in range(arguments.turns)]
        ratios = {name: statistics.median(turn[at] / turn[None] for turn in turns) for name, at in CRASHES.items()}
        found[workers] = {"without_s": statistics.median(turn[None] for turn in turns), **ratios}
    print_results(found, **vars(arguments))


if __name__ == "__main__":
    main()
