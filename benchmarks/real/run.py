"""Measure real mode: training steps beside DDP over gloo, and all-reduces beside gloo's and Open MPI's.

All ranks are processes on this machine, connected by loopback. Training is in float32 with a ring all-reduce: a
perceptron 784-1024-1024-10 (1.9 million parameters, 128 samples per rank, SGD), a transformer of width 128, depth 4 and
context 128 (8 samples, AdamW), and a ResNet of depth 20 on MNIST (32 samples, SGD). Each program has as many threads
per rank as there are cores for it. A step's time is the mean over a run without its first fifth, an all-reduce's the
median. All are measured in turn, `--turns` times; `ratio` is the median over turns of a peer's seconds over psgdsim's,
so above 1 psgdsim is faster. In the rows `own_transformer` and `own_resnet`, psgdsim trains the module of DDP through
`from_torch`, which needs PyTorch in this environment.

    python benchmarks/real/run.py [--ranks 2,4] [--turns 5] [--rows perceptron,transformer,resnet,sums]
                                  [--peers pytorch,mpi]

Unless PyTorch is installed, pip installs it once into `psgdsim/peers/ddp` in the user's cache folder, and so mpi4py;
Open MPI is left out where there is no `mpirun`. Prints JSON; times in seconds.
"""

from __future__ import annotations

import argparse
import json
import shutil
import socket
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
sys.path[:0] = [str(HERE), str(HERE.parent), str(HERE.parent / "peers")]

from environment import TORCH, interpreter_of  # noqa: E402
from own_module import through_pytorch  # noqa: E402
from timing import print_results  # noqa: E402

import psgdsim  # noqa: E402
from psgdsim.real.launch import kept_template  # noqa: E402

NUM_STEPS, NUM_SUMS = 100, 15

RING = {"kind": "all_reduce", "algorithm": "ring"}
PERCEPTRON = {
    "batch_size": 128,
    "max_steps": NUM_STEPS,
    "model": {"kind": "mlp", "hidden": [1024, 1024], "activation": "relu"},
    "data": {"kind": "synthetic_classification", "num_samples": 4096, "num_features": 784},
    "optimizer": {"kind": "sgd", "learning_rate": 0.05},
}
MODELS: dict[str, dict[str, Any]] = {
    "perceptron": PERCEPTRON,
    "transformer": {
        "batch_size": 8,
        "max_steps": 20,
        "model": {"kind": "transformer", "width": 128, "depth": 4, "heads": 4},
        "data": {"kind": "text", "context": 128},
        "optimizer": {"kind": "adamw", "learning_rate": 0.001},
    },
    "resnet": {
        **PERCEPTRON,
        "batch_size": 32,
        "max_steps": 20,
        "model": {"kind": "resnet", "depth": 20, "width": 16},
        "data": {"kind": "mnist", "subset": 4096, "split": "t10k"},
    },
}
MODELS |= {f"own_{name}": MODELS[name] | {"max_steps": 60} for name in ("transformer", "resnet")}


def steps_of(num_ranks: int, num_steps: int, strategy: dict[str, Any], **changes: Any) -> dict[str, Any]:
    """Run a scenario for real, and return its first rank's part of `steps.csv`, by column."""
    scenario = {
        "name": "real",
        "world_size": num_ranks,
        **PERCEPTRON,
        "max_steps": num_steps,
        "strategy": strategy,
        "topology": {"kind": "star", "bandwidth": "10 Gbit/s", "latency": "50 us"},
        "evaluate": {"every": None, "max_rows": 32},
        **changes,
    }
    with tempfile.TemporaryDirectory() as folder:
        steps = psgdsim.run(scenario, mode="real", out=folder).steps
    return {name: column[steps["rank"] == 0] for name, column in steps.items()}


def seconds_of_step(num_ranks: int, scenario: dict[str, Any]) -> float:
    """Return the wall time of a training step in psgdsim, without the first ones."""
    ends = steps_of(num_ranks, scenario["max_steps"], RING, **scenario)["time"]
    first = len(ends) // 5
    return (ends[-1] - ends[first]) / (len(ends) - 1 - first)


def measure_own(num_ranks: int, models: dict[str, Any], sizes: dict[str, int]) -> dict[str, float]:
    """Return the seconds of a training step of each model and of an all-reduce of each size in psgdsim."""
    steps = {
        name: seconds_of_step(num_ranks, through_pytorch(scenario) if name.startswith("own_") else scenario)
        for name, scenario in models.items()
    }
    if not sizes:
        return steps
    small = {"model": {"kind": "mlp", "hidden": []}, "plugins": ["all_reduces"]}
    sums = steps_of(num_ranks, NUM_SUMS, {"kind": "all_reduces", "sizes": list(sizes.values())}, **small)
    return steps | {name: statistics.median(sums[str(size)]) for name, size in sizes.items()}


def measure_ddp(num_ranks: int, models: dict[str, Any], sizes: dict[str, int]) -> dict[str, float]:
    """Return the same of PyTorch."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
    arguments = [str(num_ranks), json.dumps(models), json.dumps(list(sizes.values())), str(port)]
    command = [interpreter_of("ddp", TORCH), HERE / "with_ddp.py", *arguments]
    ended = subprocess.run(command, stdout=subprocess.PIPE, text=True, timeout=600, check=True)
    found = json.loads(ended.stdout.splitlines()[-1])
    return {name: found[name] for name in models} | {name: found[str(size)] for name, size in sizes.items()}


def measure_mpi(num_ranks: int, _models: dict[str, Any], sizes: dict[str, int]) -> dict[str, float]:
    """Return the seconds of Open MPI's all-reduces, which go over TCP like the others'."""
    if not sizes or shutil.which("mpirun") is None:
        return {}
    over_tcp = ["--mca", "pml", "ob1", "--mca", "btl", "tcp,self", "--mca", "btl_tcp_if_include", "lo"]
    mpirun = ["mpirun", "--allow-run-as-root", "--oversubscribe", *over_tcp, "-np", str(num_ranks)]
    program = [interpreter_of("mpi", ("mpi4py>=4.1", "numpy")), HERE / "with_mpi.py", json.dumps([*sizes.values()])]
    found = json.loads(subprocess.run([*mpirun, *program], stdout=subprocess.PIPE, timeout=600, check=True).stdout)
    return {name: found[str(size)] for name, size in sizes.items()}


PEERS = {"pytorch": measure_ddp, "mpi": measure_mpi}


def compare(
    num_ranks: int, num_turns: int, peers: list[str], models: dict[str, Any], sizes: dict[str, int]
) -> dict[str, Any]:
    """Measure psgdsim and the peers in turn; `sizes` are numbers of float32 values."""
    measures = {"psgdsim": measure_own} | {name: PEERS[name] for name in peers}
    turns = [{who: measure(num_ranks, models, sizes) for who, measure in measures.items()} for _ in range(num_turns)]
    return {
        name: {
            who: {
                "seconds": statistics.median(turn[who][name] for turn in turns),
                "ratio": statistics.median(turn[who][name] / turn["psgdsim"][name] for turn in turns),
            }
            for who in measures
            if name in turns[0][who]
        }
        for name in (*models, *sizes)
    }


def main() -> None:
    """Measure and print JSON."""
    parser = argparse.ArgumentParser(description="Measure real mode against PyTorch's DDP over gloo.")
    parser.add_argument("--ranks", default="2,4", help="numbers of ranks, separated by commas")
    parser.add_argument("--turns", type=int, default=5, help="how often each is measured")
    parser.add_argument("--rows", default=",".join([*MODELS, "sums"]), help="models and `sums`, separated by commas")
    parser.add_argument("--peers", default=",".join(PEERS), help="separated by commas")
    parser.add_argument("--mebibytes", default="1,7,64", help="sizes of the all-reduces, separated by commas")
    parser.add_argument("--steps", type=int, help="of every model; by default 20 to 100")
    options = parser.parse_args()
    rows, peers = options.rows.split(","), options.peers.split(",")
    for given, known in ((rows, [*MODELS, "sums"]), (peers, PEERS)):
        if unknown := set(given) - set(known):
            parser.error(f"expected some of {', '.join(known)}; got {', '.join(sorted(unknown))}")
    length = {"max_steps": options.steps} if options.steps else {}
    models = {name: MODELS[name] | length for name in rows if name != "sums"}
    sizes = {f"{each} MiB": int(each) * 2**18 for each in options.mebibytes.split(",") if "sums" in rows}
    with kept_template():
        numbers = map(int, options.ranks.split(","))
        results = {f"{num} ranks": compare(num, options.turns, peers, models, sizes) for num in numbers}
    print_results(results, peer=TORCH)


if __name__ == "__main__":
    main()
