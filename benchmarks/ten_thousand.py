"""What does a synchronous round of 10,000 workers cost in time and memory?

    python benchmarks/ten_thousand.py [--workers 10000] [--rounds 4]

The scenario is that of `sync_sgd.py`, with a parameter server. A run of one round and a run of several each get a new
process. Prints JSON; wall times in seconds. `later_round_s` is what each round after the first adds, and `peak_mb` the
largest resident memory of the process.
"""

from __future__ import annotations

import argparse
import multiprocessing
import resource
import sys
from concurrent.futures import ProcessPoolExecutor

from sync_sgd import STRATEGIES, scenario_of
from timing import print_results, simulate


def measure(num_workers: int, rounds: int) -> dict[str, float]:
    """Run the scenario; return its times [s] and the peak memory of this process [MB]."""
    wall, _, summary, _ = simulate(scenario_of(num_workers, STRATEGIES["parameter_server"], rounds))
    peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * (1 if sys.platform == "darwin" else 1024)
    return {"samples": summary["samples"], "run_s": wall, "compile_s": summary["compile_s"], "peak_mb": peak / 1e6}


def main() -> None:
    """Measure and print JSON."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--workers", type=int, default=10_000)
    parser.add_argument("--rounds", type=int, default=4)
    options = parser.parse_args()
    if options.rounds < 2:
        parser.error(f"--rounds: expected at least 2; got {options.rounds}")
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn"), max_tasks_per_child=1) as pool:
        one, several = (pool.submit(measure, options.workers, num).result() for num in (1, options.rounds))
    later = (several["run_s"] - one["run_s"]) / (options.rounds - 1)
    print_results({"one_round": one, "all_rounds": several, "later_round_s": later}, **vars(options))


if __name__ == "__main__":
    main()
