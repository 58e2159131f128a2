"""Compare simulations that know only the links and the compute time with real runs of the same file.

Nine methods run on the hosts of `shaped_hosts.py`, without a calibration. A gradient waits instead of computing. Each
cluster in `CLUSTERS` is named after its latency and its hosts' default congestion control; real mode's way of sending
was chosen on those named `trial`, which therefore do not count by default.

    python benchmarks/real/default_fidelity.py [--clusters near_cubic,far_bbr] [--workers 2,4,6] [--methods ring,ASGD]
                                               [--steps 10] [--out DIR]

The same `--out` continues, and simulates again. Prints JSON.
"""

from __future__ import annotations

import argparse
import itertools
import json
import statistics
import sys
import tempfile
from pathlib import Path
from typing import Any, NamedTuple

HERE = Path(__file__).resolve().parent
sys.path[:0] = [str(HERE), str(HERE.parent)]

from shaped_hosts import Host, Links, by_address, run_on  # noqa: E402
from timing import print_results  # noqa: E402

import psgdsim  # noqa: E402

METHODS = {
    "broadcast": {"kind": "all_reduce", "algorithm": "broadcast"},
    "ring": {"kind": "all_reduce", "algorithm": "ring"},
    "SSGD": {"kind": "ssgd"},
    "ASGD": {"kind": "asgd"},
    "CCDC": {"kind": "ccdc", "redundancy": "all but one"},
    "linear code": {"kind": "coded_shuffle", "code": "linear", "redundancy": 2},
    "gradient code": {"kind": "gradient_coding", "stragglers": 0, "pieces": 2},
    "SSP": {"kind": "ssp", "staleness": 2},
    "EASGD": {"kind": "easgd", "period": 2},
}

DISTINCT_RATIO = 1.2
"""Two methods count as different if one takes this many times as long."""


class Cluster(NamedTuple):
    """Equal hosts with a rate [Mbit/s], and a job: the perceptron's width (300 bytes each) and a sample's time [s]."""

    rate: float
    links: Links
    width: int
    seconds_per_sample: float


CLUSTERS = {
    "trial_near": Cluster(4, Links(2048, 0, "cubic"), 350, 0.002),
    "trial_far": Cluster(20, Links(400, 40, "bbr"), 500, 0.003),
    "trial_incast": Cluster(30, Links(500, 50, "bbr"), 800, 0.005),
    "near_cubic": Cluster(10, Links(150, 0, "cubic"), 600, 0.004),
    "near_bbr": Cluster(6, Links(1000, 0, "bbr"), 280, 0.0025),
    "far_cubic": Cluster(12, Links(600, 25, "cubic"), 450, 0.0035),
    "far_bbr": Cluster(24, Links(350, 45, "bbr"), 700, 0.0045),
}

StepTimes = dict[tuple[str, int], float]
"""The mean time of a step [s], by method and number of workers."""


def scenario_of(cluster: Cluster, method: str, workers: int, steps: int) -> dict[str, Any]:
    """Return the scenario that both modes run."""
    return {
        "name": f"{method}-{workers}".replace(" ", "-"),
        "plugins": ["waiting_model"],
        "world_size": workers,
        "model": {"kind": "waiting_mlp", "width": cluster.width},
        "data": "digits",
        "global_batch_size": 120,
        "optimizer": {"kind": "sgd", "learning_rate": 0.05},
        "strategy": METHODS[method],
        "topology": {"kind": "star", "bandwidth": f"{cluster.rate} Mbit/s", "latency": f"{cluster.links.latency} ms"},
        "compute": {"kind": "constant", "time": f"{cluster.seconds_per_sample} s", "rows": 1},
        "max_steps": steps,
        "evaluate": {"every": None},
    }


def measure(cluster: Cluster, folder: Path, options: argparse.Namespace) -> tuple[StepTimes, StepTimes]:
    """Return the simulated and the real times on one cluster."""
    folder.mkdir(parents=True, exist_ok=True)
    files = {}
    for method, workers in itertools.product(options.methods, options.workers):
        scenario = scenario_of(cluster, method, workers, options.steps)
        files[method, workers] = folder / f"{scenario['name']}.yaml"
        files[method, workers].write_text(json.dumps(scenario), encoding="utf-8")
    missing = [file.name for file in files.values() if not (file.with_suffix("") / "summary.json").exists()]
    if missing:
        host = Host(cluster.rate, cluster.rate, cluster.seconds_per_sample)
        hosts = by_address([host] * (max(options.workers) + 1))
        run_on(hosts, cluster.links, folder, [str(HERE / "forked_runs.py"), *missing])
    simulated, real = {}, {}
    for point, file in files.items():
        with tempfile.TemporaryDirectory() as scratch:
            simulated[point] = psgdsim.run(file, out=scratch, quiet=True).summary["time_s"] / options.steps
        real[point] = psgdsim.load_run(file.with_suffix("")).summary["time_s"] / options.steps
    return simulated, real


def score(simulated: StepTimes, real: StepTimes) -> dict[str, Any]:
    """Return the errors, and how often the simulation puts two clearly different methods into the wrong order."""
    errors = {point: simulated[point] / real[point] - 1 for point in simulated}
    pairs = [
        (slow, fast)
        for slow, fast in itertools.permutations(simulated, 2)
        if slow[1] == fast[1] and real[slow] >= DISTINCT_RATIO * real[fast]
    ]
    points: dict[str, dict[int, dict[str, float]]] = {}
    for (method, workers), error in errors.items():
        points.setdefault(method, {})[workers] = {"real_s": round(real[method, workers], 4), "error": round(error, 4)}
    return {
        "median_error": statistics.median(map(abs, errors.values())),
        "largest_error": max(errors.values(), key=abs),
        "num_ordered_pairs": len(pairs),
        "num_wrong_pairs": sum(simulated[slow] <= simulated[fast] for slow, fast in pairs),
        "points": points,
    }


def _names(text: str) -> list[str]:
    return text.split(",")


def main() -> None:
    """Measure the clusters one after the other."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--clusters", type=_names, default=[name for name in CLUSTERS if "trial" not in name])
    parser.add_argument("--workers", type=lambda text: list(map(int, _names(text))), default=[2, 4, 6])
    parser.add_argument("--methods", type=_names, default=list(METHODS))
    parser.add_argument("--steps", type=int, default=10)
    parser.add_argument("--out", type=Path)
    options = parser.parse_args()
    for flag, names, known in (("clusters", options.clusters, CLUSTERS), ("methods", options.methods, METHODS)):
        if not set(names) <= set(known):
            parser.error(f"--{flag}: expected some of {', '.join(known)}; got {','.join(names)}")
    with tempfile.TemporaryDirectory() as scratch:
        out = (options.out or Path(scratch)).resolve()
        print_results({name: score(*measure(CLUSTERS[name], out / name, options)) for name in options.clusters})


if __name__ == "__main__":
    main()
