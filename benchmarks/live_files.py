"""Measure which part of a run's time goes into writing its live files.

Runs that end thousands of small steps per second have the most to write: with a ring all-reduce, rank by rank and as
one, and with an asynchronous server. `share` is what their files in `live/` took of the time of the simulation.

    python benchmarks/live_files.py [--steps N]

Prints JSON; wall times in seconds.
"""

from __future__ import annotations

import argparse
import json
import os
import tempfile
import time
from pathlib import Path
from typing import Any

SERVER = {"kind": "parameter_server", "sync": "async"}
RUNS: dict[str, dict[str, Any]] = {
    "event-driven": {"execution": "exact"},
    "vectorized": {"trace": "steps"},
    "arrivals first": {"trace": "steps", "strategy": SERVER},
}


def scenario_of(steps: int, **changes: Any) -> dict[str, Any]:
    """Return a scenario of small steps."""
    return {
        "name": "live",
        "world_size": 4,
        "batch_size": 8,
        "max_steps": steps,
        "model": {"kind": "softmax_regression"},
        "data": {"kind": "digits"},
        "optimizer": {"kind": "sgd", "learning_rate": 0.05},
        "strategy": {"kind": "all_reduce", "algorithm": "ring"},
        "topology": {"kind": "star", "bandwidth": "1 Gbit/s", "latency": "50 us"},
        "compute": {"kind": "constant", "time": "1 ms"},
        "evaluate": {"every": "100 steps"},
        **changes,
    }


def measure(steps: int, changes: dict[str, Any]) -> dict[str, Any]:
    """Return what a run and its live files have taken."""
    from psgdsim import scenario
    from psgdsim.runs.results.live import Live
    from psgdsim.scenario.experiment import build
    from psgdsim.sim.run import run_sim

    experiment = build(scenario.from_dict(scenario_of(steps, **changes)))
    with tempfile.TemporaryDirectory() as folder:
        live = Live(Path(folder), {})
        start = time.perf_counter()
        outcome = run_sim(experiment, None, live)
        wall = time.perf_counter() - start
        if outcome.error is not None:
            raise outcome.error
        status = json.loads((Path(folder) / "live" / "status.json").read_text(encoding="utf-8"))
        live.end()
    num_rows = sum(len(report.rows) for report in outcome.reports)
    every = status.get("rows_of_every")
    return {"wall_s": wall, "share": live.seconds / wall, "rows": num_rows, "rows_of_every": every}


def main() -> None:
    """Measure and print JSON."""
    from psgdsim.base.xla.jit import use_cache_on_disk
    from psgdsim.runs.results import versions

    parser = argparse.ArgumentParser(description="Measure the share of a run's time spent on its live files.")
    parser.add_argument("--steps", type=int, default=20_000)
    steps = parser.parse_args().steps
    use_cache_on_disk()
    found = {way: measure(steps, changes) for way, changes in RUNS.items()}
    print(json.dumps({"cores": os.cpu_count(), "versions": versions(), "results": found}, indent=2))


if __name__ == "__main__":
    main()
