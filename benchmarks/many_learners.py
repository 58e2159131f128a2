"""Does a simulation of many workers that learn cost more than their gradients and their clock?

    python benchmarks/many_learners.py methods [--workers 256 1024 4096] [--steps 20]
    python benchmarks/many_learners.py keys [--workers 8 64 1024] [--only tcp slow]

`methods` compares each strategy with a plain `vmap` loop in jax plus the same run of the model `sized`. `keys` changes
one key of a ring, or adds one worker. The model has 2,410 parameters, and `trace` and `execution` have their defaults.
Each run gets a new process, in which a shorter run compiles the programs first. Prints JSON: CPU seconds of the whole
run with its files, peak memory and disk in MB, and their ratios. A run that exceeds `--limit` is null.
"""

from __future__ import annotations

import argparse
import multiprocessing
import resource
import sys
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from typing import Any

from timing import print_results

import psgdsim

NUM_SAMPLES = 65_536
BATCH_SIZE = 8
WARM_UP_STEPS = 10
RING = {
    "name": "many",
    "model": {"kind": "mlp", "hidden": [32]},
    "data": {"kind": "synthetic_classification", "num_samples": NUM_SAMPLES, "num_features": 64, "num_classes": 10},
    "batch_size": BATCH_SIZE,
    "optimizer": {"kind": "sgd", "learning_rate": 0.05},
    "strategy": {"kind": "all_reduce"},
    "topology": {"kind": "star", "bandwidth": "1 Gbit/s", "latency": "200 us"},
    "compute": {"kind": "lognormal", "median": "100 ms", "sigma": 0.1},
}
SIZED = {"model": {"kind": "sized", "parameters": 2410}, "data": {"kind": "none", "num_samples": NUM_SAMPLES}}
METHODS = {
    "ring": {"kind": "all_reduce"},
    "server": {"kind": "parameter_server"},
    "diloco": {"kind": "diloco", "period": 5},
    "gossip": {"kind": "d_psgd"},
    "gradient_coding": {"kind": "gradient_coding", "stragglers": 3},
}
SLOWER_LINK = {"changes": [{"kind": "bandwidth_trace", "rows": [["1 s", "host1.*", "100 Mbit/s"]]}]}
KEYS: dict[str, dict[str, Any]] = {
    "slow": {"faults": [{"kind": "slow", "rank": 1, "at_step": 3, "for": "1 s", "factor": 3}]},
    "tcp": {"network": {"tcp": "linux"}},
    "changes": SLOWER_LINK,
    "changes_estimated": SLOWER_LINK | {"execution": "estimated"},
    "bucket_size": {"strategy": {"kind": "all_reduce", "bucket_size": "1 kB"}},
    "double_buffer": {"strategy": {"kind": "all_reduce", "double_buffer": True}},
    "accumulation": {"strategy": {"kind": "all_reduce", "accumulation": 2}},
    "tree": {"strategy": {"kind": "all_reduce", "algorithm": "tree"}},
    "on_peer_loss": {"strategy": {"kind": "all_reduce", "on_peer_loss": "drop"}},
    "timed_as": {"timed_as": {"parameters": 100_000_000}},
    "codec": {"codec": {"kind": "cast"}},
    "top_k": {"codec": {"kind": "top_k", "ratio": 0.1}},
    "crash": {
        "strategy": {"kind": "all_reduce", "on_peer_loss": "drop"},
        "faults": [{"kind": "crash", "rank": 1, "at_step": 3}],
    },
    "target_accuracy": {"target_accuracy": 1.0},
    "max_time": {"max_time": "1 h"},
    "checkpoint": {"checkpoint": {"every": "10 steps"}},
}
Cost = dict[str, float]


def run_cost(scenario: dict[str, Any]) -> Cost:
    """Return the cost of a run in this process."""
    with tempfile.TemporaryDirectory() as folder:
        psgdsim.run(
            scenario | {"max_steps": min(WARM_UP_STEPS, scenario["max_steps"])}, out=Path(folder, "warm"), quiet=True
        )
        start = time.process_time()
        run = psgdsim.run(scenario, out=Path(folder, "run"), quiet=True)
        seconds = time.process_time() - start
        nbytes = sum(file.stat().st_size for file in run.folder.rglob("*"))
    peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * (1 if sys.platform == "darwin" else 1024)
    return {"cpu_s": seconds, "memory_mb": peak / 1e6, "disk_mb": nbytes / 1e6}


def loop_cost(method: str, num_workers: int, num_steps: int) -> Cost:
    """Return the cost of a method's arithmetic in plain jax, without compilation, data loading or evaluations."""
    import plain_jax

    train = plain_jax.training_loop(method, (64, 32, 10), NUM_SAMPLES, (num_workers, BATCH_SIZE))
    train(plain_jax.PERIOD)
    start = time.process_time()
    train(num_steps)
    return {"cpu_s": time.process_time() - start}


def in_new_process(limit: float, measure: Callable[..., Cost], *arguments: Any) -> Cost | None:
    """Return the result of a measurement, or None after `limit` seconds."""
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
        try:
            return pool.submit(measure, *arguments).result(limit)
        except TimeoutError:
            for child in multiprocessing.active_children():  # a run that compiles does not react to SIGTERM
                child.kill()
            return None


def compare_methods(ring: dict[str, Any], only: list[str] | None, limit: float) -> dict[str, Any]:
    """Return each method's cost, and its ratio to the cost of its two halves."""
    results = {}
    for name in only or METHODS:
        scenario = ring | {"strategy": METHODS[name]}
        whole = in_new_process(limit, run_cost, scenario)
        sized = in_new_process(limit, run_cost, scenario | SIZED)
        loop = in_new_process(limit, loop_cost, name, ring["world_size"], ring["max_steps"])
        ratio = whole and sized and loop and whole["cpu_s"] / (sized["cpu_s"] + loop["cpu_s"])
        results[name] = {"run": whole, "sized": sized, "vmap": loop, "ratio": ratio}
    return results


def compare_keys(ring: dict[str, Any], only: list[str] | None, limit: float) -> dict[str, Any]:
    """Return the cost of the ring, and the ratios to that cost with each key."""
    base = in_new_process(limit, run_cost, ring)
    changes = KEYS | {"one_more_worker": {"world_size": ring["world_size"] + 1}}
    ratios = {}
    for name in only or changes:
        cost = in_new_process(limit, run_cost, ring | changes[name])
        ratios[name] = base and cost and {key.partition("_")[0]: cost[key] / base[key] for key in base}
    return {"ring": base, "ratios": ratios}


def main() -> None:
    """Measure and print JSON."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("table", choices=["methods", "keys"])
    parser.add_argument("--workers", type=int, nargs="+", default=[256, 1024, 4096])
    parser.add_argument("--steps", type=int, default=20)
    parser.add_argument("--only", nargs="+", help="the methods or keys to measure")
    parser.add_argument("--limit", type=float, default=120.0, help="the seconds after which a run is given up")
    options = parser.parse_args()
    compare = compare_methods if options.table == "methods" else compare_keys
    rings = {num: RING | {"world_size": num, "max_steps": options.steps} for num in options.workers}
    print_results({num: compare(ring, options.only, options.limit) for num, ring in rings.items()}, **vars(options))


if __name__ == "__main__":
    main()
