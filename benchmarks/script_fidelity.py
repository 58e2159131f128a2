"""How well does a script's simulation predict its step time with real gloo on slow links?

    python benchmarks/script_fidelity.py [--kinds ddp power_sgd fsdp pipeline] [--networks lan metro wan] [--turns 3]

Two ranks train a perceptron of 4 MB with `tests/support/scripts/train.py`. A simulated run executes the script on the
loopback, and its record is timed on each network. A real run then crosses the kernel's links (`--emulate kernel`),
which needs root. Nothing is fitted. Each number is the median over the turns of the mean step after the first few.
"""

from __future__ import annotations

import argparse
import os
import statistics
import sys
import tempfile
from pathlib import Path
from typing import Any

from timing import print_results

import psgdsim
from psgdsim.runs.emulation.kernel_links import MTU

SCRIPT = Path(__file__).parents[1] / "tests" / "support" / "scripts" / "train.py"

KINDS = ("ddp", "power_sgd", "fsdp", "pipeline")
NETWORKS = {"lan": ("1 Gbit/s", "0.2 ms"), "metro": ("200 Mbit/s", "5 ms"), "wan": ("50 Mbit/s", "20 ms")}

WARM_UP = 3
"""The steps that are left out: DDP rebuilds its buckets, PowerSGD sends plain gradients, and TCP finds its rate."""


def scenario_of(kind: str, options: argparse.Namespace) -> dict[str, Any]:
    """Return the scenario of a way of training, without its topology."""
    steps = WARM_UP + options.steps
    sizes = f"--width {options.width} --rows {options.rows} --bucket-mb 1 --steps {steps}"
    return {
        "name": kind,
        "world_size": options.ranks,
        "script": {"path": str(SCRIPT), "args": f"{kind} {sizes}"},
        "compute": {"kind": "measured"},
        "network": {"tcp": tcp_here()},
        "trace": "steps",
    }


def tcp_here() -> dict[str, Any]:
    """Return the preset `linux`, with the links' packets; with BBR, an idle connection keeps its window."""
    control = Path("/proc/sys/net/ipv4/tcp_congestion_control").read_text(encoding="ascii").strip()
    return {"window": "3 MiB", "slow_start": control != "bbr", "mtu": MTU}


def on(network: str) -> dict[str, Any]:
    """Return the topology of a network."""
    bandwidth, latency = NETWORKS[network]
    return {"topology": {"kind": "star", "bandwidth": bandwidth, "latency": latency}}


def step_time(scenario: dict[str, Any], folder: Path, mode: Any = "sim") -> float:
    """Run a scenario, and return the mean time of a step after the warm-up [s]."""
    rows = psgdsim.run(scenario, mode=mode, out=folder, quiet=True).steps
    ends = dict(zip(rows["step"][rows["rank"] == 0], rows["time"][rows["rank"] == 0], strict=True))
    return float((ends[max(ends)] - ends[WARM_UP]) / (max(ends) - WARM_UP))


def one_turn(scenario: dict[str, Any], networks: list[str], folder: Path) -> dict[str, tuple[float, float]]:
    """Return the predicted and the measured step time on each network [s]; the predictions share one execution."""
    recorded = scenario | {"script": {"record": str(folder / networks[0])}}
    predicted = [step_time((recorded if i else scenario) | on(name), folder / name) for i, name in enumerate(networks)]
    emulated = scenario | {"real": {"emulate": "kernel"}}
    measured = [step_time(emulated | on(name), folder / f"real {name}", "real") for name in networks]
    return dict(zip(networks, zip(predicted, measured, strict=True), strict=True))


def rows_of(kind: str, options: argparse.Namespace, folder: Path) -> list[dict[str, Any]]:
    """Return a row for each network, with the machine's load, which lengthens only the measured steps."""
    scenario = scenario_of(kind, options)
    turns = [one_turn(scenario, options.networks, folder / f"{kind} {turn}") for turn in range(options.turns)]
    rows = []
    for network in options.networks:
        predictions, measurements = zip(*(turn[network] for turn in turns), strict=True)
        predicted, measured = statistics.median(predictions), statistics.median(measurements)
        times = {"predicted_s": predicted, "measured_s": measured, "error": predicted / measured - 1}
        rows.append({"kind": kind, "network": network, **times, "turns_s": measurements, "load": os.getloadavg()[0]})
        print(f"{kind:10} {network:6} {predicted:7.3f} s {measured:7.3f} s {times['error']:+7.1%}", file=sys.stderr)
    return rows


def main() -> None:
    """Print all rows, and the median of their absolute errors."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--kinds", nargs="+", choices=KINDS, default=KINDS)
    parser.add_argument("--networks", nargs="+", choices=NETWORKS, default=list(NETWORKS))
    parser.add_argument("--turns", type=int, default=3)
    parser.add_argument("--ranks", type=int, default=2)
    parser.add_argument("--steps", type=int, default=8)
    parser.add_argument("--width", type=int, default=512)
    parser.add_argument("--rows", type=int, default=1024)
    parser.add_argument("--out", type=Path, help="a folder in which to keep the runs")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        rows = [row for kind in options.kinds for row in rows_of(kind, options, options.out or Path(folder))]
    print_results({"rows": rows, "median_error": statistics.median(abs(row["error"]) for row in rows)})


if __name__ == "__main__":
    main()
