"""Which part of a real step goes into recording it?

An asynchronous parameter server trains a perceptron without a record, with `order` and with `hashes`, in turns. Of each
turn, the time of a step is measured on the wall and in CPU time of all ranks and the coordinator, which depends
less on what else the machine does. `cost` is the median over turns of the ratio to the run without a record, less 1.
"""

from __future__ import annotations

import argparse
import statistics
import tempfile
import time
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
from timing import print_results

import psgdsim
from psgdsim.real.launch import kept_template
from psgdsim.strategies import Strategy, parameter_server, register_strategy


def clocked() -> Strategy:
    """Train asynchronously, with the CPU time that a rank has used in each of its rows."""
    strategy = parameter_server("async", "drop")  # workers that may be lost send their record most often

    async def program(node: Any, task: Any) -> None:
        record, begin = node.record, time.process_time()
        node.record = lambda **values: record(**values, cpu_s=time.process_time() - begin)
        await strategy.program(node.rank, node.world_size)(node, task)

    return replace(strategy, worker=program, server=program)


def measure(record: str | None, arguments: argparse.Namespace) -> dict[str, float]:
    """Return what a step of one run takes."""
    scenario = {
        "name": "recording",
        "plugins": [Path(__file__).stem],
        "world_size": arguments.workers,
        "batch_size": 128,
        "max_steps": arguments.steps,
        "model": {"kind": "mlp", "hidden": arguments.hidden},
        "data": {"kind": "digits"},
        "optimizer": {"kind": "sgd", "learning_rate": 0.01},
        "strategy": {"kind": "clocked"},
        "topology": {"kind": "star", "bandwidth": None, "latency": "0 s"},
        "evaluate": {"every": None},
        "real": {"record": record},
    }
    at: dict[str, float] = {}
    with tempfile.TemporaryDirectory() as folder:
        run = psgdsim.run(scenario, mode="real", out=folder, stage=lambda name: at.update({name: time.process_time()}))
        ranks = [np.max(run.steps["cpu_s"][run.steps["rank"] == rank]) for rank in set(run.steps["rank"])]
        totals = {
            "wall_s": run.summary["time_s"],
            "cpu_s": sum(ranks) + at["collecting reports"] - at["training"],
            "nbytes": sum(path.stat().st_size for path in Path(folder).glob("record/*")),
        }
    return {name: float(total) / arguments.steps for name, total in totals.items()}


def main() -> None:
    """Print the results as JSON."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--hidden", type=int, nargs="+", default=[1024, 1024])
    parser.add_argument("--workers", type=int, default=2)
    parser.add_argument("--steps", type=int, default=100)
    parser.add_argument("--turns", type=int, default=5)
    arguments = parser.parse_args()
    with kept_template():
        turns = [{how: measure(how, arguments) for how in (None, "order", "hashes")} for _ in range(arguments.turns)]
    found: dict[str, Any] = {}
    for how, names in turns[0].items():
        row = found[how or "without"] = {name: statistics.median(turn[how][name] for turn in turns) for name in names}
        for name in ("wall", "cpu") if how else ():
            costs = [turn[how][f"{name}_s"] / turn[None][f"{name}_s"] - 1 for turn in turns]
            row |= {f"{name}_cost": statistics.median(costs), f"{name}_least": min(costs), f"{name}_most": max(costs)}
    print_results(found, **vars(arguments))


if __name__ == "__main__":
    main()
else:  # the ranks import it as a plugin
    register_strategy("clocked")(clocked)
