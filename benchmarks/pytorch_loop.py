"""Measure simulated training against the for-loop over workers that one would write in eager PyTorch.

Both have their default settings and all cores, and take turns after one run that compiles and warms up. A ratio is the
median over turns of PyTorch's time over psgdsim's, so above 1 psgdsim is faster. psgdsim's time is that of a whole
simulation, with its network, its records, the initial models and their digests; PyTorch's is that of the loop alone, on
random samples, in a process of its own. Neither reads data or evaluates more than one sample in that time.

    python benchmarks/pytorch_loop.py [--turns 3] [--set model.width=256] [--profile] [WORKLOAD ...]

`--profile` leaves PyTorch out, and gives the top entries of XLA's operations and of Python's functions instead. Needs
MNIST (docs/data.md). Unless PyTorch is installed, pip installs it once into the user's cache folder. Prints JSON; times
in seconds.
"""

from __future__ import annotations

import argparse
import collections
import copy
import cProfile
import json
import os
import pstats
import re
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

PEERS = Path(__file__).resolve().parent / "peers"
sys.path.insert(0, str(PEERS))

from environment import TORCH, interpreter_of  # noqa: E402

NUM_TOP = 8
COMMON = {
    "name": "loop",
    "data": {"kind": "mnist", "subset": 60_000},
    "model": {"kind": "mlp", "hidden": [200, 200], "activation": "relu"},
    "optimizer": {"kind": "sgd", "learning_rate": 0.05},
    "topology": {"kind": "star", "bandwidth": "10 Gbit/s", "latency": "50 us"},
    "compute": {"kind": "constant", "time": "10 ms"},
    "evaluate": {"every": None, "max_rows": 1},
}
WORKLOADS: dict[str, dict[str, Any]] = {
    "diloco_transformer": {
        "world_size": 4,
        "model": {"kind": "transformer", "width": 128, "depth": 4, "heads": 4},
        "data": {"kind": "text", "context": 128},
        "batch_size": 8,
        "optimizer": {"kind": "adamw", "learning_rate": 0.001},
        "strategy": {"kind": "diloco", "period": 6},
        "max_steps": 6,
    },
    "local_sgd_resnet": {
        "world_size": 4,
        "model": {"kind": "resnet", "depth": 20, "width": 16},
        "batch_size": 32,
        "strategy": {"kind": "local_sgd", "period": 4},
        "max_steps": 4,
    },
    "fedavg_cnn": {
        "world_size": 100,
        "model": {"kind": "cnn", "channels": [32, 64], "hidden": [512]},
        "batch_size": 10,
        "strategy": {"kind": "fedavg", "client_fraction": 0.04, "local_epochs": 1},
        "max_steps": 1,
    },
    "fedavg_mlp": {
        "world_size": 100,
        "batch_size": 10,
        "strategy": {"kind": "fedavg", "client_fraction": 0.1, "local_epochs": 1},
        "max_steps": 3,
    },
    "d_psgd_mlp": {
        "world_size": 32,
        "batch_size": 32,
        "strategy": {"kind": "d_psgd", "graph": "ring"},
        "max_steps": 25,
    },
}


def scenario_of(workload: str, changes: list[str]) -> dict[str, Any]:
    """Return a workload's scenario, with changes such as `model.hidden=[64]`, whose values are JSON."""
    scenario = copy.deepcopy(COMMON | WORKLOADS[workload])
    for change in changes:
        path, _, value = change.partition("=")
        part, _, key = path.rpartition(".")
        (scenario[part] if part else scenario)[key] = json.loads(value)
    return scenario


def experiment_of(scenario: dict[str, Any]) -> Any:
    """Return a scenario's experiment, with its data read and its programs compiled."""
    from psgdsim.scenario import loads
    from psgdsim.scenario.experiment import build

    experiment = build(loads(json.dumps(scenario)))
    simulate(experiment)
    return experiment


def simulate(experiment: Any) -> dict[str, float]:
    """Return the times of a simulation that reports its progress, as the command does."""
    from psgdsim.sim.run import run_sim

    wall, cpu = time.perf_counter(), time.process_time()
    outcome = run_sim(experiment, lambda *_: None)
    if outcome.error is not None:
        raise outcome.error
    return {"wall": time.perf_counter() - wall, "cpu": time.process_time() - cpu}


def compare(scenario: dict[str, Any], num_turns: int) -> dict[str, Any]:
    """Measure both in turn."""
    experiment, command = experiment_of(scenario), [interpreter_of("ddp", TORCH), PEERS / "with_loop.py"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as peer:

        def loop() -> Any:
            assert peer.stdout is not None
            print(json.dumps(scenario), file=peer.stdin, flush=True)
            return json.loads(peer.stdout.readline())

        loop()
        turns = [(simulate(experiment), loop()) for _ in range(num_turns)]
    return {
        clock: {
            "ratio": statistics.median(theirs[clock] / own[clock] for own, theirs in turns),
            "psgdsim": statistics.median(own[clock] for own, _ in turns),
            "pytorch": statistics.median(theirs[clock] for _, theirs in turns),
        }
        for clock in ("wall", "cpu")
    }


def operations(experiment: Any) -> collections.Counter[str]:
    """Return the time of XLA's operations by kind; work that one hands to other threads is not counted."""
    import jax

    seconds = collections.Counter[str]()
    with tempfile.TemporaryDirectory() as folder:
        options = jax.profiler.ProfileOptions()
        options.python_tracer_level = 0
        with jax.profiler.trace(folder, profiler_options=options):
            simulate(experiment)
        data = jax.profiler.ProfileData.from_file(str(next(Path(folder).rglob("*.xplane.pb"))))
    for event in (event for plane in data.planes for line in plane.lines for event in line.events):
        if "hlo_op" in dict(event.stats) and not event.name.startswith(("while", "call", "cond", "end:")):
            seconds[re.sub(r"\.(\d+|clone)", "", event.name)] += event.duration_ns / 1e9
    return seconds


def functions(experiment: Any) -> collections.Counter[str]:
    """Return the own time of Python's functions in the main thread; those that wait for XLA include the wait."""
    with cProfile.Profile() as profiler:
        simulate(experiment)
    rows = pstats.Stats(profiler).stats.items()  # type: ignore[attr-defined]
    return collections.Counter({f"{Path(file).name}:{line} {name}": row[2] for (file, line, name), row in rows})


def profile(scenario: dict[str, Any]) -> dict[str, Any]:
    """Return the times of a simulation, and the top entries of its two profiles."""
    experiment = experiment_of(scenario)
    result: dict[str, Any] = dict(simulate(experiment))
    for name, seconds in (("xla", operations(experiment)), ("python", functions(experiment))):
        top = [("all", seconds.total()), *seconds.most_common(NUM_TOP)]
        result[name] = {entry: round(each, 3) for entry, each in top}
    return result


def main() -> None:
    """Measure and print JSON."""
    from psgdsim.base.xla.jit import use_cache_on_disk
    from psgdsim.runs.results import versions

    parser = argparse.ArgumentParser(description="Measure simulated training against a for-loop in PyTorch.")
    parser.add_argument("workloads", metavar="WORKLOAD", nargs="*", help=f"of {', '.join(WORKLOADS)}; all by default")
    parser.add_argument("--turns", type=int, default=3, help="how often each is measured")
    parser.add_argument("--set", action="append", default=[], metavar="KEY=JSON", help="change a size")
    parser.add_argument("--profile", action="store_true", help="profile psgdsim instead")
    arguments = parser.parse_args()
    if unknown := set(arguments.workloads) - set(WORKLOADS):
        parser.error(f"expected workloads of {', '.join(WORKLOADS)}; got {', '.join(sorted(unknown))}")
    use_cache_on_disk()
    scenarios = {name: scenario_of(name, arguments.set) for name in arguments.workloads or WORKLOADS}
    results = {
        name: profile(scenario) if arguments.profile else compare(scenario, arguments.turns)
        for name, scenario in scenarios.items()
    }
    print(json.dumps({"cores": os.cpu_count(), "versions": versions(), "peer": TORCH, **results}, indent=2))


if __name__ == "__main__":
    main()
