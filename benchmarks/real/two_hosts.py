"""Measure real mode at a real size between two hosts, beside DDP over gloo: CPU time, memory and the time of a step.

The hosts are two network namespaces of this machine, joined by a virtual cable, so psgdsim uses TLS as it does on a
cluster; the program `unencrypted` has `real.encrypt: false`. Ranks alternate between the hosts, and the coordinator is
on the first. Needs Linux, root, `ip` and PyTorch.

The model is a perceptron of `--millions` million float32 parameters with 8 samples per rank, as a module of
PyTorch; `--jax` takes psgdsim's own instead. The rows are:

- `sums`: a rank's CPU seconds for each GB that it sends, and receives, in all-reduces of the model's size.
- `plain`: AdamW. The seconds of a step, and the peak memory of a rank in models, above that with a tiny model.
- `saved`: the same with `on_peer_loss: drop` and a checkpoint every other step, and the coordinator's peak memory.
- `saved_4`: that with four ranks.

Each is the median over `--turns`, in which the programs take turns. `ratio` is DDP's seconds over psgdsim's.
psgdsim evaluates only 8 samples, at the end, and its heartbeat timeout is 60 s instead of 10 s.

    python benchmarks/real/two_hosts.py [--millions 100] [--turns 3] [--rows sums,plain,saved,saved_4]
                                        [--programs ddp,tcp,unencrypted,gloo] [--jax]

Prints JSON.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import secrets
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, NamedTuple

HERE = Path(__file__).resolve().parent
sys.path[:0] = [str(HERE), str(HERE.parent)]

from own_module import through_pytorch  # noqa: E402
from timing import print_results  # noqa: E402

import psgdsim  # noqa: E402

ADDRESSES = ("10.97.0.1", "10.97.0.2")
PORT = 29400
DEPTH = 7
NUM_STEPS = 10
ROWS = ("sums", "plain", "saved", "saved_4")
REAL_KEYS = {"tcp": {}, "unencrypted": {"encrypt": False}, "gloo": {"collectives": "gloo"}}
PROGRAMS = ("ddp", *REAL_KEYS)

Found = dict[str, float]


class Hosts(NamedTuple):
    """The names of two network namespaces."""

    names: tuple[str, str]

    def start(self, number: int, *arguments: object, **variables: str) -> subprocess.Popen[str]:
        """Start Python on a host; the numbers go round."""
        command = ["ip", "netns", "exec", self.names[number % 2], sys.executable, *map(str, arguments)]
        path = os.pathsep.join([str(HERE), str(HERE.parent), os.environ.get("PYTHONPATH", "")])
        environment = os.environ | {"PYTHONPATH": path} | variables
        return subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)


@contextlib.contextmanager
def two_hosts() -> Iterator[Hosts]:
    """Make the hosts, and remove them afterwards."""
    names = f"psgdsim{os.getpid()}-a", f"psgdsim{os.getpid()}-b"
    with contextlib.ExitStack() as stack:
        for name in names:
            ip("netns", "add", name)
            stack.callback(ip, "netns", "del", name)
        ip("-n", names[0], "link", "add", "eth0", "type", "veth", "peer", "name", "eth0", "netns", names[1])
        for name, address in zip(names, ADDRESSES, strict=True):
            ip("-n", name, "addr", "add", f"{address}/24", "dev", "eth0")
            ip("-n", name, "link", "set", "eth0", "up")
            ip("-n", name, "link", "set", "lo", "up")
        yield Hosts(names)


def ip(*arguments: str) -> None:
    """Run a command of iproute2."""
    subprocess.run(["ip", *arguments], check=True)


def finish(processes: Sequence[subprocess.Popen[str]]) -> tuple[str, list[int]]:
    """Wait for processes; return the output of the first, and the peak memory of each [byte]."""
    outputs = []
    peaks = []
    try:
        for process in processes:
            with process.stdout:
                outputs.append(process.stdout.read())
            _, status, usage = os.wait4(process.pid, 0)
            process.returncode = os.waitstatus_to_exitcode(status)
            if process.returncode:
                raise RuntimeError(outputs[-1])
            peaks.append(1024 * usage.ru_maxrss)
    finally:
        for process in processes:
            process.kill()
    return outputs[0], peaks


def perceptron(width: int) -> dict[str, Any]:
    """Return the model, data and optimizer of a scenario."""
    return {
        "batch_size": 8,
        "max_steps": NUM_STEPS,
        "model": {"kind": "mlp", "hidden": [width] * DEPTH, "activation": "relu"},
        "data": {"kind": "synthetic_classification", "num_samples": 512, "num_features": 784},
        "optimizer": {"kind": "adamw", "learning_rate": 0.0001},
    }


def num_parameters(width: int) -> int:
    """Return the size of `perceptron`."""
    return (784 + (DEPTH - 1) * width + DEPTH + 10) * width + 10


def run_psgdsim(hosts: Hosts, scenario: dict[str, Any]) -> tuple[dict[str, Any], list[int]]:
    """Return the first rank's steps by column, and the peak memory of the coordinator and each rank [byte]."""
    token = {"PSGDSIM_TOKEN": secrets.token_hex(16)}
    with tempfile.TemporaryDirectory() as folder:
        file = Path(folder, "scenario.yaml")
        file.write_text(json.dumps(scenario))
        out = Path(folder, "run")
        processes = [hosts.start(0, "-m", "psgdsim", "run", file, "--mode", "real", "--out", out, **token)]
        for rank in range(scenario["world_size"]):
            joining = "--connect", f"{ADDRESSES[0]}:{PORT}", "--rank", rank
            processes.append(hosts.start(rank, "-m", "psgdsim", "worker", *joining, **token))
        _, peaks = finish(processes)
        steps = psgdsim.load_run(out).steps
    return {name: column[steps["rank"] == 0] for name, column in steps.items()}, peaks


def scenario_of(row: str, program: str, training: dict[str, Any]) -> dict[str, Any]:
    """Return the whole scenario of a row."""
    real = {"processes": "manual", "host": ADDRESSES[0], "port": PORT, "heartbeat_timeout": "60 s"}
    scenario = {
        "name": "two-hosts",
        "world_size": 4 if row == "saved_4" else 2,
        "strategy": {"kind": "all_reduce", "algorithm": "ring"},
        "topology": {"kind": "star", "bandwidth": "10 Gbit/s", "latency": "50 us"},
        "evaluate": {"every": None, "max_rows": 8},
        "real": real | REAL_KEYS[program],
        **training,
    }
    if row.startswith("saved"):
        scenario["strategy"]["on_peer_loss"] = "drop"
        scenario["checkpoint"] = {"every": "2 steps"}
    return scenario


def measure_sums(hosts: Hosts, program: str, width: int) -> Found:
    """Return the CPU time of a rank for each GB of an all-reduce; of two ranks, each sends one vector."""
    size = num_parameters(width)
    if program == "ddp":
        seconds, _ = run_ddp(hosts, {"sum": size})
    else:
        summing = {"strategy": {"kind": "all_reduces", "sizes": [size]}, "plugins": ["all_reduces"]}
        steps, _ = run_psgdsim(hosts, scenario_of("sums", program, perceptron(1) | summing))
        seconds = statistics.median(steps[f"cpu_{size}"])
    return {"cpu_seconds_per_gb": seconds / (4e-9 * size)}


def run_ddp(hosts: Hosts, work: dict[str, Any]) -> tuple[float, list[int]]:
    """Return the seconds that `with_ddp_host.py` prints, and the peak memory of each rank [byte]."""
    meeting = {"MASTER_ADDR": ADDRESSES[0], "MASTER_PORT": str(PORT), "WORLD_SIZE": "2", "GLOO_SOCKET_IFNAME": "eth0"}
    program = HERE / "with_ddp_host.py"
    output, peaks = finish([hosts.start(rank, program, json.dumps(work), RANK=str(rank), **meeting) for rank in (0, 1)])
    return float(output.splitlines()[-1]), peaks


def train(hosts: Hosts, row: str, program: str, width: int, *, is_jax: bool) -> tuple[float, list[int]]:
    """Return the seconds of a step, and the peak memory of the coordinator and each rank [byte]."""
    training = perceptron(width)
    if program == "ddp":
        seconds, peaks = run_ddp(hosts, training)
        return seconds, [0, *peaks]
    if not is_jax:
        training["data"]["subset"] = training["data"]["num_samples"]
        training = through_pytorch(training)
    steps, peaks = run_psgdsim(hosts, scenario_of(row, program, training))
    ends = steps["time"][NUM_STEPS // 5 :]
    return (ends[-1] - ends[0]) / (len(ends) - 1), peaks


def measure(hosts: Hosts, row: str, program: str, width: int, *, is_jax: bool) -> Found:
    """Measure one row of one program once."""
    if row == "sums":
        return measure_sums(hosts, program, width)
    _, idle = train(hosts, row, program, 1, is_jax=is_jax)
    seconds, peaks = train(hosts, row, program, width, is_jax=is_jax)
    coordinator, *ranks = ((peak - base) / (4 * num_parameters(width)) for peak, base in zip(peaks, idle, strict=True))
    found = {"seconds": seconds, "rank_memory": max(ranks)}
    return found if program == "ddp" else found | {"coordinator_memory": coordinator}


def summary(turns: Sequence[dict[str, Found]]) -> dict[str, Found]:
    """Return the medians of a row by program."""
    for turn in turns:
        for found in turn.values():
            if "seconds" in found and "ddp" in turn:
                found["ratio"] = turn["ddp"]["seconds"] / found["seconds"]
    return {
        program: {name: round(statistics.median(turn[program][name] for turn in turns), 3) for name in found}
        for program, found in turns[0].items()
    }


def main() -> None:
    """Measure and print JSON."""
    parser = argparse.ArgumentParser(description="Measure real mode between two hosts against DDP over gloo.")
    parser.add_argument("--millions", type=float, default=100, help="of parameters")
    parser.add_argument("--turns", type=int, default=3, help="how often each is measured")
    parser.add_argument("--rows", default=",".join(ROWS), help="separated by commas")
    parser.add_argument("--programs", default=",".join(PROGRAMS), help="separated by commas")
    parser.add_argument("--jax", action="store_true", help="psgdsim trains its own perceptron, not PyTorch's")
    options = parser.parse_args()
    rows = options.rows.split(",")
    programs = options.programs.split(",")
    for given, known in ((rows, ROWS), (programs, PROGRAMS)):
        if unknown := set(given) - set(known):
            parser.error(f"expected some of {', '.join(known)}; got {', '.join(sorted(unknown))}")
    width = next(width for width in range(16, 2**16, 16) if num_parameters(width) >= 1e6 * options.millions)
    results = {}
    with two_hosts() as hosts:
        for row in rows:
            taking_part = [program for program in programs if program != "ddp" or not row.startswith("saved")]
            turns = [
                {program: measure(hosts, row, program, width, is_jax=options.jax) for program in taking_part}
                for _ in range(options.turns)
            ]
            results[row] = summary(turns)
    print_results(results, parameters=num_parameters(width))


if __name__ == "__main__":
    main()
