"""Measure simulated training against the for-loop over workers that one would write in eager PyTorch.

Both have their default settings and all cores, and take turns after one run that compiles and warms up. A ratio is the
median over turns of PyTorch's time over psgdsim's, so above 1 psgdsim is faster. psgdsim's time is that of a whole
simulation, with its network, its records, the initial models and their digests; PyTorch's is that of the loop alone, on
random samples, in a process of its own. Neither reads data or evaluates more than one sample in that time.

    python benchmarks/pytorch_loop.py [--turns 3] [--set model.width=256] [WORKLOAD ...]

A workload `own_NAME` trains the loop's own module and samples through `from_torch`, with `loss=`, and with
`train=`. Its time includes forking, which every such run repeats, and it needs PyTorch in this
environment. `main_share` is the part of psgdsim's CPU time that is not spent in forks.

The others but the transformer need MNIST (docs/data.md). Unless PyTorch is installed, pip installs it once into the
user's cache folder. Prints JSON; times in seconds.
"""

from __future__ import annotations

import argparse
import copy
import json
import statistics
import subprocess
from pathlib import Path
from typing import Any

from own_module import through_pytorch
from peers.environment import TORCH, interpreter_of
from timing import print_results, simulate

LOOP = Path(__file__).resolve().parent / "peers" / "with_loop.py"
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
OWN_STEPS = {"diloco_transformer": 60, "local_sgd_resnet": 40, "fedavg_cnn": 4, "fedavg_mlp": 30}
WORKLOADS |= {f"own_{name}": WORKLOADS[name] | {"max_steps": num} for name, num in OWN_STEPS.items()}


def scenario_of(workload: str, changes: list[str]) -> dict[str, Any]:
    """Return a workload's scenario, with changes such as `model.hidden=[64]`, whose values are JSON."""
    scenario = copy.deepcopy(COMMON | WORKLOADS[workload])
    for change in changes:
        path, _, value = change.partition("=")
        part, _, key = path.rpartition(".")
        (scenario[part] if part else scenario)[key] = json.loads(value)
    return scenario


def compare(scenario: dict[str, Any], num_turns: int, *, is_own: bool) -> dict[str, Any]:
    """Measure psgdsim and the loop in turn; an own module is measured with `loss=`, and with `train=`."""
    ways = {"built in": scenario}
    if is_own:
        ways = {"loss": through_pytorch(scenario), "train": through_pytorch(scenario, has_train=True)}
    warm_up = {"max_steps": scenario["strategy"].get("period", 1)} if is_own else {}
    for ours in ways.values():
        simulate(ours | warm_up)
    command = [interpreter_of("ddp", TORCH), LOOP]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as peer:

        def loop(written: dict[str, Any]) -> Any:
            assert peer.stdout is not None
            print(json.dumps(written), file=peer.stdin, flush=True)
            return json.loads(peer.stdout.readline())

        loop(scenario | warm_up)
        turns = [({name: simulate(ours) for name, ours in ways.items()}, loop(scenario)) for _ in range(num_turns)]
    found = {name: _medians([(own[name]._asdict(), theirs) for own, theirs in turns]) for name in ways}
    return found if is_own else found["built in"]


def _medians(turns: list[tuple[dict[str, Any], dict[str, float]]]) -> dict[str, Any]:
    main_share = statistics.median(own["main_cpu"] / own["cpu"] for own, _ in turns)
    return {"main_share": main_share} | {
        clock: {
            "ratio": statistics.median(theirs[clock] / own[clock] for own, theirs in turns),
            "psgdsim": statistics.median(own[clock] for own, _ in turns),
            "pytorch": statistics.median(theirs[clock] for _, theirs in turns),
        }
        for clock in ("wall", "cpu")
    }


def main() -> None:
    """Measure and print JSON."""
    parser = argparse.ArgumentParser(description="Measure simulated training against a for-loop in PyTorch.")
    parser.add_argument("workloads", metavar="WORKLOAD", nargs="*", help=f"of {', '.join(WORKLOADS)}; all by default")
    parser.add_argument("--turns", type=int, default=3, help="how often each is measured")
    parser.add_argument("--set", action="append", default=[], metavar="KEY=JSON", help="change a size")
    arguments = parser.parse_args()
    if unknown := set(arguments.workloads) - set(WORKLOADS):
        parser.error(f"expected workloads of {', '.join(WORKLOADS)}; got {', '.join(sorted(unknown))}")
    scenarios = {name: scenario_of(name, arguments.set) for name in arguments.workloads or WORKLOADS}
    found = {name: compare(each, arguments.turns, is_own=name.startswith("own_")) for name, each in scenarios.items()}
    print_results(found, peer=TORCH)


if __name__ == "__main__":
    main()
