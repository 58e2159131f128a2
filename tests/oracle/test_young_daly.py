"""The best interval between checkpoints and its efficiency, against the formulas of Young and Daly."""

from __future__ import annotations

import math

from builders.scenarios import sized_scenario

from psgdsim.cli.verify.checks import compare
from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import build
from psgdsim.sim.simulation import Simulation
from psgdsim.sim.values.shapes import ShapeBackend

MTBF, WRITE, RESTART, SECONDS = 1000, 20, 40, 100_000
YOUNG = "Young, CACM 17(9), 1974: sqrt(2 M delta)"
DALY = "Daly, FGCS 22(3), 2006: tau / (M exp(R / M) (exp((tau + delta) / M) - 1))"


def _efficiency(interval: int) -> float:
    scenario = sized_scenario(
        "daly", world_size=1,
        model={"kind": "sized", "parameters": 5 * 10**8, "layers": 1}, compute={"kind": "constant", "time": "1 s"},
        faults=[{"kind": "crash", "mtbf": f"{MTBF} s", "restart_after": "0 s"}],
        checkpoint={"every": f"{interval} steps", "write_rate": "100 MB/s", "read_rate": "200 MB/s"},
        real={"startup_time": "30 s"}, trace="off", max_time=f"{SECONDS} s", without=["max_steps"],
    )  # fmt: skip
    outcome = Simulation(build(from_dict(scenario)), values=ShapeBackend()).run_totals()
    return outcome.rows[-1]["step"] / outcome.time


def test_the_best_interval_and_its_efficiency_are_those_of_young_and_daly(row):
    found = {interval: _efficiency(interval) for interval in (100, 200, 400)}
    best = max(found, key=found.__getitem__)
    row(compare("best of 100, 200 and 400 s between checkpoints", math.sqrt(2 * MTBF * WRITE), best, YOUNG))
    for interval, efficiency in found.items():
        expected = interval / (MTBF * math.exp(RESTART / MTBF) * math.expm1((interval + WRITE) / MTBF))
        row(compare(f"efficiency with a checkpoint every {interval} s", expected, efficiency, DALY, tolerance=0.03))
