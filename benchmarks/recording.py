"""Which part of a real step goes into recording it?

An asynchronous parameter server trains a perceptron without a record, with `order` and with `hashes`, in turns. Of each
turn, the time of a step is measured on the wall and in CPU time of all ranks and the coordinator, which depends
less on what else the machine does. `cost` is the median over turns of the ratio to the run without a record, less 1.
Runs differ by more than `order` costs, so `noting_s` is the CPU time in which ranks note and send the order.
"""

from __future__ import annotations

import argparse
import json
import statistics
import tempfile
import time
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np

import psgdsim
from psgdsim.real.launchers import launch
from psgdsim.real.worker.recorder import RecordingNode
from psgdsim.runs.results import versions
from psgdsim.strategies import Strategy, parameter_server, register_strategy


def clock_notes(node: Any) -> list[float]:
    """Return a list whose one element counts the CPU time of a node's notes from now on."""
    spent = [0.0]

    def timed(method: Any, *arguments: Any, **keywords: Any) -> None:
        start = time.thread_time()
        method(*arguments, **keywords)
        spent[0] += time.thread_time() - start

    for name in ("_note", "_flush") if isinstance(node, RecordingNode) else ():
        setattr(node, name, partial(timed, getattr(node, name)))
    return spent


def clocked() -> Strategy:
    """Train asynchronously, with the CPU time that a rank has used in each of its rows."""
    strategy = parameter_server("async", "drop")  # workers that may be lost send their record most often

    async def program(node: Any, task: Any) -> None:
        record, begin = node.record, time.process_time()
        spent = clock_notes(node)
        node.record = lambda **values: record(**values, processor_s=time.process_time() - begin, noting_s=spent[0])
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
        ranks, noting = (
            [np.max(run.steps[name][run.steps["rank"] == rank]) for rank in set(run.steps["rank"])]
            for name in ("processor_s", "noting_s")
        )
        totals = {
            "wall_s": run.summary["time_s"],
            "processor_s": sum(ranks) + at["collecting reports"] - at["training"],
            "noting_s": sum(noting),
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
    with launch.kept_template():
        turns = [{how: measure(how, arguments) for how in (None, "order", "hashes")} for _ in range(arguments.turns)]
    found: dict[str, Any] = {}
    for how, names in turns[0].items():
        row = found[how or "without"] = {name: statistics.median(turn[how][name] for turn in turns) for name in names}
        for name in ("wall", "processor") if how else ():
            costs = [turn[how][f"{name}_s"] / turn[None][f"{name}_s"] - 1 for turn in turns]
            row |= {f"{name}_cost": statistics.median(costs), f"{name}_least": min(costs), f"{name}_most": max(costs)}
    print(json.dumps({**vars(arguments), **found, "versions": versions()}, indent=2))


if __name__ == "__main__":
    main()
else:  # the ranks import it as a plugin
    register_strategy("clocked")(clocked)
