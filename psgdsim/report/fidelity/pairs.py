"""One scenario in both modes, quantity by quantity."""

from __future__ import annotations

import contextlib
import math
import os
import statistics
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import combinations
from pathlib import Path
from typing import Any, Literal, NamedTuple

import numpy as np

from psgdsim import scenario
from psgdsim.base.errors import PsgdsimError
from psgdsim.base.output.log import logger
from psgdsim.core.columns import ACTIVITIES
from psgdsim.real.launchers.launch import ensure_fork_server
from psgdsim.report.compare.statistics import cost_to_target, model_throughput
from psgdsim.runs.preflight import require_unused
from psgdsim.runs.results import StoredRun
from psgdsim.runs.results.claim import OUTDATED_FOLDER, claim_folder
from psgdsim.runs.results.recovery import holds_run
from psgdsim.runs.run import run
from psgdsim.runs.sweeps import outdated
from psgdsim.scenario import Scenario
from psgdsim.scenario.building.privacy import has_noise
from psgdsim.scenario.schema import NULL_IN_REAL_MODE
from psgdsim.scenario.script import refuse_script

Emulation = Literal["none", "user", "kernel"]
Source = Scenario | Mapping[str, Any] | str | os.PathLike[str]


class Quantity(NamedTuple):
    """A simulated value, and the corresponding value of each real run."""

    unit: str
    predicted: float
    measurements: tuple[float, ...]

    @property
    def measured(self) -> float:
        """The median of the real runs."""
        return statistics.median(self.measurements)

    @property
    def error(self) -> float:
        """The signed relative error of the prediction; NaN if the measurement is 0 or a target was never reached."""
        return self._relative_error(self.predicted - self.measured)

    @property
    def spread(self) -> float:
        """Half the range of the real runs, relative to their median; NaN for a single run."""
        half = (max(self.measurements) - min(self.measurements)) / 2
        return self._relative_error(half) if len(self.measurements) > 1 else math.nan

    def _relative_error(self, difference: float) -> float:
        if difference == 0:
            return 0.0
        return difference / self.measured if self.measured and math.isfinite(difference) else math.nan


class Distance(NamedTuple):
    """The mean distance from the simulation to the real runs, and between the real runs (NaN for a single run)."""

    simulated: float
    repeated: float


@dataclass(frozen=True)
class Comparison:
    """A simulation beside real runs of the same scenario.

    Attributes:
        emulation: how the real runs were emulated.
        quantities: the quantities of the whole run, by name: `step, median`, `time`, `bytes`, ...
        ranks: each rank's seconds by activity.
        distances: the distances for `loss against seconds` and the `staleness distribution`.
        is_lock_step: whether ranks finish every step together; if not, messages may depend on the order of
            arrival.
        remarks: warnings of the real runs, such as that the machine was too slow.
    """

    emulation: Emulation
    quantities: dict[str, Quantity]
    ranks: list[dict[str, Quantity]]
    distances: dict[str, Distance]
    is_lock_step: bool
    remarks: list[str]


def compare(
    source: Source,
    *,
    repeat: int = 3,
    emulate: Emulation | None = None,
    overrides: Sequence[str] = (),
    hosts: str | os.PathLike[str] | None = None,
    out: str | os.PathLike[str] | None = None,
    announce: Callable[[str], None] | None = None,
) -> Comparison:
    """Simulate a scenario, run it for real, and compare the two.

    Args:
        source: as for `psgdsim.run`.
        repeat: the number of real runs.
        emulate: `none` uses the machines without emulation. By default the scenario's setting, else `user`, but `none`
            with hosts.
        overrides: changes of settings.
        hosts: a file with the machines of the real runs.
        out: a folder in which the runs are kept, as `sim`, `real-1`, ...; earlier ones move to `outdated/` in it.
        announce: called with messages for the user.

    Raises:
        PsgdsimError: the scenario is not valid, or a run failed.
    """
    if repeat < 1:
        raise PsgdsimError(f"repeat: expected at least 1; got {repeat}")
    original = scenario.read(source, overrides)
    refuse_script(original)
    if has_noise(original):
        raise PsgdsimError(
            "strategy.privacy: a real private run saves no steps to compare; with noise: 0 it takes the same time"
        )
    emulation = emulate or ("user" if original.real.emulate == "none" and hosts is None else original.real.emulate)
    changes = [f"real.emulate={emulation}", *(f"{key}=null" for key in NULL_IN_REAL_MODE)]
    if original.trace == "off":
        changes.append("trace=steps")
    with folder_for(out) as folder, claim_for_pairs(folder, repeat), ensure_fork_server():
        simulated = run(original, quiet=True, out=folder / "sim", overrides=changes)
        resolved = scenario.load(simulated.folder / "scenario.yaml")  # a measured compute time is measured once
        real = [
            run(resolved, mode="real", quiet=True, out=folder / f"real-{i + 1}", hosts=hosts, announce=announce)
            for i in range(repeat)
        ]
        return pair(simulated, real)


@contextlib.contextmanager
def claim_for_pairs(folder: Path, repeat: int, own_files: Sequence[str] = ()) -> Iterator[None]:
    """Claim the folder of a comparison, and move earlier runs aside: a machine's speed may have changed since."""
    with claim_folder(folder, own_files):
        earlier = [run for run in (folder / "sim", *folder.glob("real-[0-9]*")) if holds_run(run)]
        for name in ("sim", *(f"real-{i + 1}" for i in range(repeat))):
            if folder / name not in earlier:
                require_unused(folder / name)
        if earlier:
            outdated.move_aside(earlier, folder / OUTDATED_FOLDER)
            logger.info(f"{folder}: measuring again; the earlier runs are in {folder / OUTDATED_FOLDER}")
        yield


@contextlib.contextmanager
def folder_for(out: str | os.PathLike[str] | None) -> Iterator[Path]:
    """Yield `out`, or a temporary folder if `out` is None."""
    with tempfile.TemporaryDirectory() as folder:
        yield Path(folder if out is None else out)


def pair(simulated: StoredRun, real: Sequence[StoredRun]) -> Comparison:
    """Compare a finished simulation with finished real runs."""
    resolved = scenario.load(real[0].folder / "scenario.yaml")
    strategy = resolved.strategy.build()
    first = strategy.counting_ranks(resolved.world_size)[0]

    def quantity(unit: str, measure: Callable[..., Any], *arguments: Any) -> Quantity:
        predicted, *measured = (float(measure(result, *arguments)) for result in (simulated, *real))
        return Quantity(unit, predicted, tuple(measured))

    def distance(between: Callable[[StoredRun, StoredRun], float]) -> Distance:
        among = [between(*two) for two in combinations(real, 2)] or [math.nan]
        return Distance(statistics.fmean(between(simulated, result) for result in real), statistics.fmean(among))

    quantities = {
        "step, median": quantity("s", _step_time, first, 50),
        "step, 95 %": quantity("s", _step_time, first, 95),
        "time": quantity("s", lambda result: result.summary["time_s"]),
    }
    if (target := resolved.target_accuracy or _common_accuracy([simulated, *real])) is not None:
        quantities[f"time to accuracy {target:.3g}"] = quantity("s", cost_to_target(target, "time"))
    quantities["throughput"] = quantity("rows/s", model_throughput)
    distances = {"loss against seconds": distance(loss_area)}
    if not strategy.is_lock_step:
        quantities["staleness, mean"] = quantity("", lambda result: result.summary["staleness"]["mean"])
        distances["staleness distribution"] = distance(staleness_distance)
    quantities["bytes"] = quantity("B", lambda result: result.summary["bytes"]["total"])
    ranks: list[dict[str, Quantity]] = [
        {name: quantity("s", _activity_seconds, rank, name) for name in ACTIVITIES}
        for rank in range(resolved.num_ranks)
    ]
    remarks = dict.fromkeys(line for result in real for line in result.summary.get("remarks", ()))
    return Comparison(resolved.real.emulate, quantities, ranks, distances, strategy.is_lock_step, list(remarks))


def _step_time(result: StoredRun, rank: int, percentile: float) -> float:
    ends = np.sort(result.steps["time"][result.steps["rank"] == rank])
    return float(np.percentile(np.diff(ends, prepend=0.0), percentile)) if len(ends) else math.nan


def _activity_seconds(result: StoredRun, rank: int, activity: str) -> float:
    return float(result.steps[f"{activity}_s"][result.steps["rank"] == rank].sum())


def _common_accuracy(results: Sequence[StoredRun]) -> float | None:
    """Return a test accuracy that all runs reach before levelling off; None if the models do not classify."""
    finals = [result.summary["final"]["test_accuracy"] for result in results]
    return None if None in finals else math.floor(90 * min(finals)) / 100


def loss_area(one: StoredRun, other: StoredRun) -> float:
    """Return the area between two curves of the workers' mean loss while both run, relative to the second's."""
    times = np.linspace(0.0, min(one.summary["time_s"], other.summary["time_s"]), 1001)
    first, second = _interpolate_loss(one, times), _interpolate_loss(other, times)
    under = float(np.abs(second).sum())
    return float(np.abs(first - second).sum()) / under if under else math.nan


def _interpolate_loss(result: StoredRun, times: np.ndarray) -> np.ndarray:
    order = np.argsort(result.steps["time"])
    known = order[np.isfinite(result.steps["loss"][order])]
    ranks, ends, losses = (result.steps[name][known] for name in ("rank", "time", "loss"))
    curves = [np.interp(times, ends[ranks == rank], losses[ranks == rank]) for rank in np.unique(ranks)]
    return np.mean(curves, axis=0) if curves else np.zeros_like(times)


def staleness_distance(one: StoredRun, other: StoredRun) -> float:
    """Return the total variation distance between the staleness distributions of two runs."""
    first, second = (side.summary["staleness"]["histogram"] for side in (one, other))
    num_first, num_second = (max(1, sum(counts.values())) for counts in (first, second))
    return math.fsum(abs(first.get(key, 0) / num_first - second.get(key, 0) / num_second) for key in first | second) / 2
