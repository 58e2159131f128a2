"""Does `psgdsim plan` find what an exhaustive sweep finds, and for which share of its gradients?

    python benchmarks/plan_quality.py [PROBLEM ...] [--out DIR]

Both get six variants of four methods and three seeds. The sweep runs each with five learning rates, to the target or to
`max_steps`. It trains once for all bandwidths, and takes the times of the others from the plan's clock. `regret` is the
time of the plan's winner over the sweep's best mean, at each bandwidth. For `digits`, the best three at the lowest
bandwidth also run as real processes with emulated links, ten times slower so that this machine's own speed matters
little: `emulated` has their planned and their real seconds.
"""

from __future__ import annotations

import argparse
import json
import tempfile
from collections import defaultdict
from pathlib import Path
from statistics import fmean

import psgdsim
from psgdsim import scenario
from psgdsim.planning.clock import Clocks

BANDWIDTHS = ["1 Mbit/s", "10 Mbit/s", "1 Gbit/s"]
TEN_TIMES_SLOWER = [
    "real.emulate=user",
    "topology.bandwidth=100 kbit/s",
    "topology.latency=10 ms",
    "compute.time=200 ms",
]
TOP_K = {"kind": "error_feedback", "codec": {"kind": "top_k", "ratio": 0.05}}
VARIANTS = {
    "top-k": {"codec": TOP_K},
    "local SGD 4": {"strategy": {"kind": "local_sgd", "period": 4}},
    "local SGD 16": {"strategy": {"kind": "local_sgd", "period": 16}},
    "DiLoCo 4": {"strategy": {"kind": "diloco", "period": 4}},
    "DiLoCo 16": {"strategy": {"kind": "diloco", "period": 16}},
}
COMMON = {
    "world_size": 4,
    "batch_size": 16,
    "strategy": {"kind": "all_reduce"},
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
        "optimizer": {"kind": "adamw", "learning_rate": 0.01},
        "target": {"metric": "test_loss", "value": 1.8},
    },
}


def exhaustive(base: dict, out: Path) -> tuple[list[dict[str, float]], int]:
    """Return the mean time of each variant and rate at each bandwidth, and the samples of all runs."""
    rate = base["optimizer"]["learning_rate"]
    rates = [float(f"{rate * 10 ** (i / 2) * 1.06:.1g}") for i in range(-2, 3)]
    settings = [{"name": name, **each} for name, each in {"all-reduce": {}, **VARIANTS}.items()]
    done = psgdsim.sweep(base | {"sweep": {"settings": settings}}, {"optimizer.learning_rate": rates}, seeds=3, out=out)
    table, times, clocks = done.table, [defaultdict(list) for _ in BANDWIDTHS], {}
    for name, each in ((each["name"], VARIANTS.get(each["name"], {})) for each in settings):
        clocks[name] = Clocks([scenario.read(base | each, [f"topology.bandwidth={value}"]) for value in BANDWIDTHS])
    columns = (table[key].tolist() for key in ("name", "optimizer.learning_rate", "ended_by", "steps"))
    for name, rate, ended_by, steps in zip(*columns, strict=True):
        for i, found in enumerate(times):
            time = clocks[name].cost(i, int(steps)).time if ended_by == "target" else float("inf")
            found[f"{name}, rate {rate:g}"].append(time)
    return [{arm: fmean(each) for arm, each in found.items()} for found in times], sum(
        r.summary["samples"] for r in done.runs
    )


def emulated(base: dict, points: list) -> dict[str, list[float]]:
    times = {}
    for point in points:
        overrides = [*(f"{key}={value}" for key, value in point.setting.items()), *TEN_TIMES_SLOWER]
        with tempfile.TemporaryDirectory() as folder:
            run = psgdsim.run(base, mode="real", overrides=overrides, out=Path(folder) / "run")
        times[point.name] = [round(10 * point.times[0], 2), round(run.summary["time_s"], 2)]
    return times


def measure(name: str, out: Path) -> dict:
    base = {"name": name, **COMMON, **PROBLEMS[name]}
    settings = [{"name": label, **each} for label, each in VARIANTS.items()]
    found = psgdsim.plan(base | {"sweep": {"settings": settings}}, {"topology.bandwidth": BANDWIDTHS}, out=out / "plan")
    means, samples = exhaustive(base, out / "sweep")
    winners = [next(iter(points.values())) for points in found.points]
    return {
        "problem": name,
        "plan": [each.name for each in winners],
        "sweep": [min(each, key=each.get) for each in means],
        "regret": [round(fmean(each.times) / min(best.values()), 3) for each, best in zip(winners, means, strict=True)],
        "share_of_gradients": round(found.samples / samples, 3),
        **({"emulated": emulated(base, list(found.points[0].values())[:3])} if name == "digits" else {}),
    }


def main() -> None:
    """Print a line for each problem."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("problems", nargs="*", default=list(PROBLEMS))
    parser.add_argument("--out", type=Path, help="keeps the runs, for the next call")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        for name in options.problems:
            print(json.dumps(measure(name, (options.out or Path(folder)) / name)), flush=True)


if __name__ == "__main__":
    main()
