"""The errors of simulated speed-up curves against measured points, as a table and as a plot."""

from __future__ import annotations

import csv
import io
import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from itertools import permutations
from pathlib import Path
from statistics import fmean, median
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from psgdsim.base.errors import format_count
from psgdsim.base.io.file_list import rewriting
from psgdsim.base.output.diagnostics import Diagnostic
from psgdsim.base.output.display import DisplayableResult, DisplayBlock, TextTable
from psgdsim.base.output.text_tables import VerbatimText
from psgdsim.base.units import time_text
from psgdsim.report.compare.groups import WORLD_SIZE, SeedGroup
from psgdsim.report.compare.speedup import ADDED_BASELINE_NAME
from psgdsim.report.compare.statistics import model_throughput
from psgdsim.report.plots.files import save_plot
from psgdsim.report.plots.prediction import plot_prediction
from psgdsim.report.results import SweepResult
from psgdsim.report.units import number_text
from psgdsim.runs.results import StoredRun, write_listed
from psgdsim.runs.results.summary import replace_nonfinite
from psgdsim.runs.sweeps import outcome
from psgdsim.runs.sweeps.table import added_baselines
from psgdsim.scenario.sweep import distinguishing_keys

if TYPE_CHECKING:
    from matplotlib.axes import Axes
    from matplotlib.figure import Figure

MIN_ORDER_RATIO: Final = 1.2
"""Two methods have an order if one is this many times as fast, in either mode."""

ERRORS_FILE: Final = "errors.csv"
PLOT_FILE: Final = "speedup.png"

_Runs = Mapping[tuple[str, int], Sequence[StoredRun]]
"""The runs of each method and size, one for each seed."""


class CurvePoint(NamedTuple):
    """A method at one world size; values that were not measured are NaN.

    Attributes:
        method: the settings that distinguish the method.
        world_size: the number of workers.
        simulated_s: the mean time of a simulated step [s].
        measured_s: the mean time of a real step [s].
        error: positive if the simulation is too slow, relative to the measurement.
        simulated_speedup: one model's samples per second, relative to the measured ones of a single worker.
        measured_speedup: likewise.
    """

    method: str
    world_size: int
    simulated_s: float
    measured_s: float
    error: float
    simulated_speedup: float
    measured_speedup: float


@dataclass(frozen=True, repr=False)
class CurveComparison(DisplayableResult):
    """A comparison of a simulated and a measured sweep, which prints as a table of errors.

    Attributes:
        folder: the folder with both sweeps, the calibrations, the table and the plot.
        simulated: the simulations.
        real: the real runs.
        calibrations: the files that describe the machines.
        guesses: notes on values that the calibrations could not measure.
    """

    folder: Path
    simulated: SweepResult
    real: SweepResult
    calibrations: Sequence[Path] = ()
    guesses: Sequence[str] = ()

    @property
    def sources(self) -> Sequence[SweepResult]:
        """Both sweeps, for `psgdsim.plot`, `compare` and `report`."""
        return self.simulated, self.real

    @cached_property
    def points(self) -> list[CurvePoint]:
        """Each method at each size."""
        simulated, real = self._runs_by_method(self.simulated), self._runs_by_method(self.real)
        methods = list(dict.fromkeys(method for method, _ in simulated))
        units = {method: _baseline_runs(method, real) or _baseline_runs(method, simulated) for method in methods}
        places = sorted(simulated, key=lambda place: (methods.index(place[0]), place[1]))
        return [_build_point(*place, simulated[place], real.get(place, ()), units[place[0]]) for place in places]

    @cached_property
    def baseline(self) -> CurvePoint:
        """Plain SGD on one worker, with the model and the batch of the first measured run."""
        first = list(self._runs_by_method(self.real).items())[:1]
        real = [run for _, runs in first for run in added_baselines(runs)]
        runs = self._runs_by_method(self.simulated)
        simulated = [run for place, _ in first for run in added_baselines(runs.get(place, ()))]
        return _build_point(ADDED_BASELINE_NAME, 1, simulated, real, real)

    def _runs_by_method(self, sweep: SweepResult) -> _Runs:
        keys = [
            key
            for key in distinguishing_keys(list(self.simulated.settings.values()))
            if key not in (WORLD_SIZE, "seed")
        ]
        runs: dict[tuple[str, int], list[StoredRun]] = {}
        for run in sweep.runs:
            settings = {key: value for key, value in sweep.settings[run.folder.name].items() if key in keys}
            method = SeedGroup(settings, ()).name if settings else run.summary["scenario"]
            runs.setdefault((method, run.summary[WORLD_SIZE]), []).append(run)
        return runs

    @property
    def measured(self) -> list[CurvePoint]:
        """The points that were measured."""
        return [point for point in self.points if math.isfinite(point.error)]

    @property
    def median_error(self) -> float:
        """The median of the absolute errors; NaN if nothing was measured."""
        return median([abs(point.error) for point in self.measured] or [math.nan])

    @property
    def ordered_pairs(self) -> list[tuple[CurvePoint, CurvePoint]]:
        """The methods of one size that differ by a fifth; the first of a pair was measured as the faster one."""
        pairs = ((a, b) for a, b in permutations(self.measured, 2) if a.world_size == b.world_size)
        return [(a, b) for a, b in pairs if a.measured_speedup > b.measured_speedup and _are_apart(a, b)]

    @property
    def wrong_pairs(self) -> list[tuple[CurvePoint, CurvePoint]]:
        """The pairs of `ordered_pairs` that the simulation orders differently."""
        return [(a, b) for a, b in self.ordered_pairs if a.simulated_speedup <= b.simulated_speedup]

    @property
    def failures(self) -> list[str]:
        """A line for each cause that has made runs fail."""
        return [*outcome.failure_lines(self.simulated), *outcome.failure_lines(self.real)]

    def document(self) -> dict[str, Any]:
        """Return the comparison as plain data."""
        return {
            "points": [replace_nonfinite(point._asdict()) for point in self.points],
            "baseline": replace_nonfinite(self.baseline._asdict()),
            "median_error": replace_nonfinite(self.median_error),
            "num_ordered_pairs": len(self.ordered_pairs),
            "num_wrong_pairs": len(self.wrong_pairs),
            "calibrations": list(map(str, self.calibrations)),
            "guesses": list(self.guesses),
        }

    def plot(self, *, title: str | None = None) -> Axes:
        """Draw the simulated curves with the measured points, and the errors underneath."""
        import matplotlib.pyplot as plt

        return self._draw(plt.figure(layout="constrained"), title)

    def _draw(self, figure: Figure, title: str | None = None) -> Axes:
        simulated, measured, errors = map(self._curves_by_method, ("simulated_speedup", "measured_speedup", "error"))
        return plot_prediction(figure, simulated, measured, errors, title)

    def _curves_by_method(self, field: str) -> dict[str, dict[int, float]]:
        curves: dict[str, dict[int, float]] = {}
        for point in self.points:
            if math.isfinite(value := getattr(point, field)):
                curves.setdefault(point.method, {})[point.world_size] = value
        return curves

    def save(self) -> None:
        """Write the error table and the plot into the folder."""
        from matplotlib.backends.backend_agg import FigureCanvasAgg
        from matplotlib.figure import Figure

        text = io.StringIO()
        csv.writer(text, lineterminator="\n").writerows(
            [CurvePoint._fields, *replace_nonfinite([self.baseline, *self.points])]
        )
        write_listed(self.folder / ERRORS_FILE, text.getvalue())
        if self._curves_by_method("simulated_speedup"):
            canvas = FigureCanvasAgg(Figure(layout="constrained"))  # pyplot would show it in a notebook
            with rewriting(self.folder / PLOT_FILE) as file:
                save_plot(self._draw(canvas.figure), file)

    def _display_blocks(self) -> Iterator[DisplayBlock]:
        head = ("method", "workers", "simulated step", "measured step", "error", "measured speed-up")
        yield TextTable(
            head, list(map(_format_row, [self.baseline, *self.points])), right=range(1, len(head)), num_keys=2
        )
        if self.measured:
            yield from self._verdict_lines()
        yield from (f"note: {guess}" for guess in self.guesses)
        yield from self.failures
        files = [("picture", self.folder / PLOT_FILE), ("table", self.folder / ERRORS_FILE)]
        files += [("calibration", file) for file in self.calibrations]
        yield TextTable((), [(name, VerbatimText(str(file))) for name, file in files if file.exists()])

    def _verdict_lines(self) -> Iterator[str]:
        worst = max(self.measured, key=lambda point: abs(point.error))
        largest = f"largest {worst.error:+.1%} ({worst.method}, {format_count(worst.world_size, 'worker')})"
        yield f"{format_count(len(self.measured), 'point')} measured: median error {self.median_error:.1%}, {largest}"
        if abs(self.baseline.error) > abs(worst.error):
            yield f"the single worker is {self.baseline.error:+.1%} off; both modes' speed-ups use its measured time"
        if num := len(self.ordered_pairs):
            yield f"right order in {num - len(self.wrong_pairs)} of {num} pairs of methods that differ by a fifth"
        for faster, slower in self.wrong_pairs:
            yield Diagnostic(
                "uncertain-time",
                f"warning: {faster.method} beat {slower.method} on {faster.world_size} workers only in real mode",
            )


def _baseline_runs(method: str, runs: _Runs) -> list[StoredRun]:
    """Return the runs on one worker that a method's speed-ups refer to."""
    return list(added_baselines(run for (name, _), same in runs.items() if name == method for run in same))


def _build_point(
    method: str, size: int, simulated: Sequence[StoredRun], real: Sequence[StoredRun], alone: Sequence[StoredRun]
) -> CurvePoint:
    predicted, measured = _step_seconds(simulated), _step_seconds(real)
    speedups = (_mean_throughput(runs) / _mean_throughput(alone) for runs in (simulated, real))
    return CurvePoint(method, size, predicted, measured, predicted / measured - 1, *speedups)


def _step_seconds(runs: Sequence[StoredRun]) -> float:
    return fmean([run.summary["time_s"] / run.summary["steps"] for run in runs if run.summary["steps"]] or [math.nan])


def _mean_throughput(runs: Sequence[StoredRun]) -> float:
    return fmean(list(map(model_throughput, runs)) or [math.nan])


def _are_apart(point: CurvePoint, other: CurvePoint) -> bool:
    simulated = point.simulated_speedup / other.simulated_speedup
    return max(point.measured_speedup / other.measured_speedup, simulated, 1 / simulated) >= MIN_ORDER_RATIO


def _format_row(point: CurvePoint) -> list[str]:
    steps = ["-" if math.isnan(seconds) else time_text(seconds) for seconds in (point.simulated_s, point.measured_s)]
    error = "-" if math.isnan(point.error) else f"{point.error:+.1%}"
    speedup = "-" if math.isnan(point.measured_speedup) else number_text(point.measured_speedup)
    return [point.method, str(point.world_size), *steps, error, speedup]
