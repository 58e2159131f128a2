"""Does `psgdsim plan` find what an exhaustive sweep finds, and for which share of its gradients?

    python benchmarks/plan_quality.py [PROBLEM ...] [--emulate 3] [--out DIR]

Both get six variants of four methods and three seeds. The sweep runs each with five learning rates, to the target or to
`max_steps`. It trains once for all bandwidths, so its gradients count once. `regret` is the mean time of the plan's
winner over that of the sweep's best, at each bandwidth; both are run again from the start, so neither clock is trusted.
With `--emulate 3`, the best three at the lowest bandwidth also run as real processes with emulated links, ten times
slower so that this machine's own speed matters little: `emulated` has their planned and their real seconds.
"""

from __future__ import annotations

import argparse
import math
import tempfile
from collections import defaultdict
from collections.abc import Iterable
from pathlib import Path
from statistics import fmean

import numpy as np
from timing import print_results

import psgdsim

BANDWIDTHS = ["1 Mbit/s", "10 Mbit/s", "1 Gbit/s"]
TEN_TIMES_SLOWER = [
    "real.emulate=user",
    "topology.bandwidth=100 kbit/s",
    "topology.latency=10 ms",
    "compute.time=200 ms",
]
TOP_K = {"kind": "error_feedback", "codec": {"kind": "top_k", "ratio": 0.05}}
RING = {"algorithm": "ring"}  # or the plan would win by choosing an algorithm, which the sweep does not vary
VARIANTS = {
    "top-k": {"strategy.algorithm": "broadcast", "codec": TOP_K},
    "local SGD 4": {"strategy": {"kind": "local_sgd", "period": 4, **RING}},
    "local SGD 16": {"strategy": {"kind": "local_sgd", "period": 16, **RING}},
    "DiLoCo 4": {"strategy": {"kind": "diloco", "period": 4, **RING}},
    "DiLoCo 16": {"strategy": {"kind": "diloco", "period": 16, **RING}},
}
COMMON = {
    "world_size": 4,
    "batch_size": 16,
    "strategy": {"kind": "all_reduce", **RING},
    "topology": {"kind": "star", "bandwidth": "10 Mbit/s", "latency": "1 ms"},
    "compute": {"kind": "constant", "time": "20 ms"},
    "max_steps": 160,
    "evaluate": {"every": "4 steps", "max_rows": 400},
    "trace": "steps",
}
PROBLEMS = {
    "digits": {
        "model": {"kind": "mlp", "hidden": [64]},
        "data": {"kind": "digits"},
        "optimizer": {"kind": "sgd", "learning_rate": 0.3},
        "target": {"metric": "test_accuracy", "value": 0.93},
    },
    "skewed": {
        "model": {"kind": "softmax_regression"},
        "data": {"kind": "digits", "partition": {"kind": "dirichlet", "alpha": 1}},
        "optimizer": {"kind": "momentum", "learning_rate": 0.1},
        "target": {"metric": "test_loss", "value": 0.3},
    },
    "text": {
        "model": {"kind": "transformer", "width": 16, "depth": 1, "heads": 1},
        "data": {"kind": "text", "context": 8},
        "optimizer": {"kind": "adamw", "learning_rate": 0.01, "weight_decay": 1e-4},
        "target": {"metric": "test_loss", "value": 1.8},
    },
}


def exhaustive(base: dict, variants: list[dict], options: argparse.Namespace, out: Path) -> tuple[list, int]:
    """Return the folders of the best variant and rate at each bandwidth, and the samples of the runs at one."""
    rate, first = base["optimizer"]["learning_rate"], -(options.rates // 2)
    rates = [float(f"{rate * 10 ** (i / 2) * 1.06:.1g}") for i in range(first, first + options.rates)]
    scenario = base | {"sweep": {"settings": [{"name": "all-reduce"}, *variants]}}
    grid = {"optimizer.learning_rate": rates, "topology.bandwidth": BANDWIDTHS}
    table = psgdsim.sweep(scenario, grid, seeds=options.seeds, out=out).table
    runs = {bandwidth: defaultdict(dict) for bandwidth in BANDWIDTHS}
    columns = (table[key].tolist() for key in ("name", *grid, "ended_by", "time_s", "folder"))
    for name, rate, bandwidth, ended_by, time, folder in zip(*columns, strict=True):
        runs[bandwidth][f"{name}, rate {rate:g}"][out / folder] = time if ended_by == "target" else math.inf
    samples = table["samples"][table["topology.bandwidth"] == BANDWIDTHS[0]]
    best = [min(found.items(), key=lambda item: fmean(item[1].values())) for found in runs.values()]
    return best, int(np.nansum(samples))


def time_of(folders: Iterable[Path]) -> float:
    """Run the scenarios of some run folders again, and return their mean time to the target [s]."""
    with tempfile.TemporaryDirectory() as out:
        runs = [psgdsim.run(each / "scenario.yaml", out=Path(out) / each.name).summary for each in folders]
    return fmean(run["time_s"] if run["ended_by"] == "target" else math.inf for run in runs)


def emulated(base: dict, points: list) -> dict[str, list[float]]:
    """Return the planned and the real time of some of a plan's candidates [s]."""
    times = {}
    for point in points:
        overrides = [*(f"{key}={value}" for key, value in point.setting.items()), *TEN_TIMES_SLOWER]
        with tempfile.TemporaryDirectory() as folder:
            run = psgdsim.run(base, mode="real", overrides=overrides, out=Path(folder) / "run")
        times[point.name] = [round(10 * point.times[0], 2), round(run.summary["time_s"], 2)]
    return times


def measure(name: str, options: argparse.Namespace, out: Path) -> dict:
    """Plan one problem, and sweep it."""
    base = {"name": name, **COMMON, **PROBLEMS[name]}
    if options.target is not None:
        base["target"] = base["target"] | {"value": options.target}
    variants = [{"name": label, **VARIANTS[label]} for label in options.variant or VARIANTS]
    scenario = base | {"sweep": {"settings": variants}}
    found = psgdsim.plan(scenario, {"topology.bandwidth": BANDWIDTHS}, seeds=options.seeds, out=out / "plan")
    best, samples = exhaustive(base, variants, options, out / "sweep")
    winners = [next(iter(points.values())) for points in found.points]
    return {
        "plan": [each.name for each in winners],
        "sweep": [name for name, _ in best],
        "regret": [
            round(time_of(own.folders) / time_of(runs), 3) for own, (_, runs) in zip(winners, best, strict=True)
        ],
        "share_of_gradients": round(found.samples / samples, 3),
        "emulated": emulated(base, list(found.points[0].values())[: options.emulate]),
    }


def main() -> None:
    """Measure and print JSON."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("problems", nargs="*", default=list(PROBLEMS))
    parser.add_argument("--emulate", type=int, default=0, metavar="N", help="run the best N for real")
    parser.add_argument("--variant", action="append", choices=VARIANTS, help="beside all-reduce; repeatable")
    parser.add_argument("--seeds", type=int, default=3)
    parser.add_argument("--rates", type=int, default=5, help="the number of the sweep's learning rates")
    parser.add_argument("--target", type=float, help="replaces the value of the problem's target")
    parser.add_argument("--out", type=Path, help="keeps the runs, for the next call")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        out = options.out or Path(folder)
        print_results({name: measure(name, options, out / name) for name in options.problems})


if __name__ == "__main__":
    main()
