"""The time and bytes of any number of steps, from a short simulation without values."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import replace
from time import perf_counter
from typing import Any, Final, NamedTuple

from psgdsim.base.lazy import np
from psgdsim.base.xla.jit import use_cache_on_disk
from psgdsim.runs.results import RunResult
from psgdsim.scenario import Scenario
from psgdsim.scenario.experiment import Experiment, build, with_clock

MIN_CYCLE: Final = 8
"""The fewest steps whose duration stands for all later ones, with constant compute times; otherwise four times that."""

TOLERANCE: Final = 0.01
"""The largest relative error in bytes at which cycles count as alike."""


class Cost(NamedTuple):
    """The time [s] and the bytes sent until the target; infinite if it is not reached."""

    time: float = math.inf
    bytes: float = math.inf


class Clocks:
    """The clocks of scenarios that differ only in their keys of time; the steps must not depend on time."""

    def __init__(self, scenarios: Sequence[Scenario]) -> None:
        use_cache_on_disk()
        self._scenarios = [each.model_copy(update={"trace": "steps"}) for each in scenarios]
        self._first = build(self._scenarios[0], perf_counter)
        self._totals: dict[int, np.ndarray] = {}

    def cost(self, index: int, steps: int, trained: RunResult) -> Cost:
        """Return the cost of some steps in one scenario. Two cycles are simulated, and the second is repeated.

        All steps are simulated if that would not predict the bytes of `trained`, a run of these steps on any clock:
        after a warm-up, for example.
        """
        scenario = self._scenarios[index]
        period = scenario.strategy.parameters.get("period") or 1
        least = MIN_CYCLE if scenario.compute.kind == "constant" else 4 * MIN_CYCLE
        cycle, rows = period * math.ceil(least / period), trained.steps
        sent, usual = np.bincount(rows["step"], rows["bytes"]), steps - 1  # the last step may cut a round short
        if scenario.changes or not math.isclose(_repeated(sent, cycle, usual), sent[usual], rel_tol=TOLERANCE):
            cycle = steps
        needed = min(2 * cycle, steps)
        if len(self._totals.get(index, ())) <= needed:
            experiment = with_clock(self._first, scenario, perf_counter)
            self._totals[index] = _totals(experiment, needed)
        return Cost(*_repeated(self._totals[index], cycle, steps).tolist())


def _repeated(totals: np.ndarray, cycle: int, steps: int) -> Any:
    """Return the totals after some steps, if all later cycles are like the second."""
    num_skipped = max(0, steps // cycle - 1)
    skipped = num_skipped * (totals[2 * cycle] - totals[cycle]) if num_skipped else 0.0
    return totals[steps - num_skipped * cycle] + skipped


def _totals(experiment: Experiment, steps: int) -> np.ndarray:
    """Return the time and the bytes at the end of step 0, 1, ..., `steps`; infinite from a failure on."""
    from psgdsim.sim.run import run_clock

    schedule = replace(experiment.task.schedule, last_step=steps + 1)  # the last step may cut a round short
    schedule = replace(schedule, target=None, target_accuracy=None, evaluate_every=None, keep_best=None)
    outcome = run_clock(replace(experiment, task=replace(experiment.task, schedule=schedule)))
    totals = np.zeros((steps + 2, 2))
    for row in outcome.rows:
        totals[row["step"]] = max(totals[row["step"], 0], row["time"]), totals[row["step"], 1] + row["bytes"]
    if outcome.error is not None:
        totals[experiment.num_steps(outcome.rows) :] = math.inf
    return totals[:-1]
