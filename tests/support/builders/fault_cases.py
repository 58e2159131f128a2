"""What the tests of faults share: a small scenario, and ways to run programs in it."""

from __future__ import annotations

import numpy as np

from builders.scenarios import small_scenario, star
from psgdsim.core.node import Kernel
from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import build
from psgdsim.sim.simulation import Simulation
from psgdsim.strategies.base import Strategy

# A frame of 1,000,000 float32 takes about 4 s; small ones take about 1 ms.
BASE = small_scenario(
    "faults",
    seed=5,
    world_size=4,
    batch_size=2,
    max_steps=6,
    model={"kind": "quadratic", "dim": 4, "noise": 0.5},
    data={"kind": "none"},
    evaluate={"max_rows": 1024},  # the noise of all samples takes longer than the run
    strategy={"kind": "all_reduce", "algorithm": "ring"},
    topology=star("8 Mbit/s", "1 ms"),
    compute={"kind": "constant", "time": "100 ms"},
    real={"heartbeat_timeout": "2 s"},
)
BIG = np.zeros(1_000_000, np.float32)
WORK = Kernel("work", lambda: 0, kind="gradient", rows=lambda: 2)


def simulation(program=None, **changes):
    experiment = build(from_dict({**BASE, **changes}))
    if program is not None:
        object.__setattr__(experiment, "strategy", Strategy(program))
    return Simulation(experiment)


def simulate(program=None, **changes):
    return simulation(program, **changes).run()


def only(*programs):
    """Return a program that runs the n-th of some programs on rank n, and nothing on the others."""

    async def worker(node, task):
        if node.rank < len(programs):
            await programs[node.rank](node)

    return worker


def faults_of(outcome):
    return {
        report.rank: [(event.name, event.start, event.end) for event in report.events if event.kind == "fault"]
        for report in outcome.reports
        if any(event.kind == "fault" for event in report.events)
    }
