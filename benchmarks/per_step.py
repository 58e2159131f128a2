"""Measure the time of a step where the gradients are so small that the simulator's own work decides.

Shipped scenarios: `marina_mushrooms`, on random data of the size of `mushrooms` (5 workers, 113 parameters);
`ring_8nodes`, also with the shortcut that `trace: steps` allows; and `local_sgd_8nodes`. Each runs several times
without its evaluations. The first quarter of a run, which compiles, is left out.

    python benchmarks/per_step.py [--steps 100] [--repeats 3]

Prints JSON: the median milliseconds per step, on the wall clock and in CPU time of all threads; and `clock_ms`, the
CPU time of a step without any values, which no way of computing them can go below.
"""

from __future__ import annotations

import argparse
import json
import os
import statistics
import time
from pathlib import Path
from typing import Any

from psgdsim import scenario
from psgdsim.base.xla.jit import use_cache_on_disk
from psgdsim.runs.results import versions
from psgdsim.scenario.experiment import build
from psgdsim.sim.run import run_sim
from psgdsim.sim.simulation import Simulation
from psgdsim.sim.values.shapes import Shapes

SCENARIOS = Path(__file__).parents[1] / "scenarios"
LIKE_MUSHROOMS = "data={kind: synthetic_classification, num_samples: 8124, num_features: 112, num_classes: 2}"
CASES = [
    ("marina_mushrooms", [LIKE_MUSHROOMS]),
    ("ring_8nodes", []),
    ("ring_8nodes", ["trace=steps"]),
    ("local_sgd_8nodes", []),
]
"""Scenarios with their overrides."""


def step_times(name: str, changes: list[str], steps: int, *, has_values: bool = True) -> tuple[float, float]:
    """Run a scenario; return the wall time and the CPU time of a step after the first quarter [s]."""
    [path] = SCENARIOS.rglob(f"{name}.yaml")
    overrides = [*changes, "epochs=null", f"max_steps={steps}", f"evaluate={{every: {steps} steps}}"]
    ends: list[tuple[float, float]] = []

    def note(*_: Any, **__: Any) -> None:
        ends.append((time.perf_counter(), time.process_time()))

    experiment = build(scenario.load(path, overrides))
    outcome = run_sim(experiment, note) if has_values else Simulation(experiment, note, values=Shapes()).run()
    if outcome.error is not None:
        raise outcome.error
    num = steps - steps // 4
    return (ends[-1][0] - ends[-1 - num][0]) / num, (ends[-1][1] - ends[-1 - num][1]) / num


def measure(name: str, changes: list[str], steps: int, repeats: int) -> dict[str, Any]:
    """Return the median times of a scenario's step."""
    wall, cpu = map(statistics.median, zip(*[step_times(name, changes, steps) for _ in range(repeats)], strict=True))
    clock = step_times(name, changes, steps, has_values=False)[1]
    times = {"step_ms": 1e3 * wall, "step_cpu_ms": 1e3 * cpu, "clock_ms": 1e3 * clock}
    return {"scenario": name, "changes": changes, "steps": steps, **times}


def main() -> None:
    """Measure and print JSON."""
    parser = argparse.ArgumentParser(description="Measure the time of a step with tiny gradients.")
    parser.add_argument("--steps", type=int, default=100)
    parser.add_argument("--repeats", type=int, default=3)
    arguments = parser.parse_args()
    use_cache_on_disk()
    rows = [measure(*case, arguments.steps, arguments.repeats) for case in CASES]
    print(json.dumps({"cores": os.cpu_count(), "versions": versions(), "results": rows}, indent=2))


if __name__ == "__main__":
    main()
