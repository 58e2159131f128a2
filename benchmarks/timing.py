"""The timing of a simulation, and the JSON that benchmarks print."""

from __future__ import annotations

import json
import os
import platform
import tempfile
import time
from collections.abc import Sequence
from importlib import metadata
from typing import Any, NamedTuple

import psgdsim


class Timed(NamedTuple):
    """A simulation's wall time and CPU time [s], its `summary.json`, and the CPU time without its forks [s]."""

    wall: float
    cpu: float
    summary: dict[str, Any]
    main_cpu: float


def simulate(scenario: dict[str, Any], overrides: Sequence[str] = ()) -> Timed:
    """Time a simulation, without reading its data and without saving its results."""
    at: dict[str, tuple[float, float, float]] = {}

    def note(stage: str) -> None:
        at[stage] = time.perf_counter(), time.process_time() + sum(os.times()[2:4]), time.process_time()

    with tempfile.TemporaryDirectory() as folder:
        summary = psgdsim.run(scenario, out=folder, overrides=overrides, stage=note).summary
    wall, cpu, main_cpu = (end - start for start, end in zip(at["compiling and simulating"], at["saving"], strict=True))
    return Timed(wall, cpu, summary, main_cpu)


def print_results(results: Any, **about: Any) -> None:
    """Print results with the machine and the versions that they depend on."""
    versions = {name: metadata.version(name) for name in ("jax", "numpy", "simpy")}
    versions |= {"psgdsim": psgdsim.__version__, "python": platform.python_version()}
    print(json.dumps({"cores": os.cpu_count(), "versions": versions, **about, "results": results}, indent=2))
