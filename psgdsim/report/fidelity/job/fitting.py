"""Choose and fit the quantities that measured step times determine."""

from __future__ import annotations

import statistics
import time
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Final

from psgdsim import scenario
from psgdsim.base.errors import ScenarioError
from psgdsim.report.fidelity.job import unknowns
from psgdsim.report.fidelity.job.notes import fit_notes
from psgdsim.report.fidelity.job.result import FittedRow, StepFit
from psgdsim.report.fidelity.job.solver import StepTimeSolver
from psgdsim.report.fidelity.job.steps import Steps, read_steps
from psgdsim.report.fidelity.job.timing import TIMING_OVERRIDES, RowTimer, Values, value_overrides
from psgdsim.report.fidelity.job.unknowns import FitParameter
from psgdsim.scenario import Scenario
from psgdsim.scenario.experiment import build
from psgdsim.scenario.load import Source, read_with_data
from psgdsim.scenario.non_defaults import non_default_settings
from psgdsim.scenario.script import refuse_script
from psgdsim.scenario.yaml.writer import write_flow

ENOUGH_ROWS: Final = 4
"""The rows that a third unknown needs, so that each can still be left out."""

GOOD_FIT_ERROR: Final = 0.005
"""The mean error below which a third unknown is not tried."""

MIN_GAIN: Final = 3
"""A third unknown must divide the mean errors by this factor, to avoid fitting the noise of a few rows."""


@dataclass
class _CandidateFit:
    """The best values of one choice of unknowns."""

    timer: RowTimer
    rows: Mapping[int, float]
    solver: StepTimeSolver
    values: Values

    @cached_property
    def left_out(self) -> dict[int, float]:
        """Each row's time [s] as predicted by a fit to the other rows, where such a fit is unique."""
        others = {row: {other: time for other, time in self.rows.items() if other != row} for row in self.rows}
        return {row: self.timer(row, values) for row, rest in others.items() if (values := self.solver.solve(rest))}

    @property
    def error(self) -> float:
        return self.mean_error({row: self.timer(row, self.values) for row in self.rows}, self.rows)

    def is_hidden(self, unknown: FitParameter) -> bool:
        """Whether halving an unknown changes no row, as when computation and communication overlap."""
        halved = {**self.values, unknown: self.values[unknown] / 2}
        return all(self.timer(row, halved) > 0.999 * self.timer(row, self.values) for row in reversed(list(self.rows)))

    def mean_error(self, times: Mapping[int, float], rows: Iterable[int]) -> float:
        return statistics.fmean(abs(times[row] / self.rows[row] - 1) for row in rows)

    def beats(self, other: _CandidateFit) -> bool:
        """Whether this fit has much smaller errors than `other`, also on left-out rows, and no value at a bound."""
        if self.error * MIN_GAIN > other.error or any(
            unknown.is_at_bound(value) for unknown, value in self.values.items()
        ):
            return False
        both = self.left_out.keys() & other.left_out.keys()
        is_checked = len(both) >= ENOUGH_ROWS - 1
        return is_checked and self.mean_error(self.left_out, both) * MIN_GAIN < self.mean_error(other.left_out, both)


def fit_steps(source: Source, steps: Steps, *, overrides: Sequence[str] = (), leave_out: bool = True) -> StepFit:
    """Fit a scenario's compute time and bandwidth to the step times of a real job, by simulating the scenario.

    The fit minimises the squares of the relative errors. With four rows or more the fit also tries a fixed time per
    round, the latency and the bandwidth within a host, and keeps one such unknown if held-out rows are then predicted
    much better.

    Args:
        source: the scenario that describes the job, as for `psgdsim.run`; each row replaces `world_size`.
        steps: the mean time of a step [s] by number of workers, or a table with the columns `workers,step_s`.
            Instead of `step_s`, the table may have `tokens_per_s` or `samples_per_s`, each also with `_per_gpu`.
        overrides: changes of settings.
        leave_out: whether to predict each row from the others, which takes a further fit per row.

    Raises:
        PsgdsimError: the scenario or the table is not valid, or the scenario cannot have a row's number of workers.
    """
    original = scenario.read(source, overrides)
    refuse_script(original)
    times, converted = read_steps(steps, original)
    rows = {workers: statistics.median(seconds) for workers, seconds in times.items()}
    changes = [*overrides, *_with_stated_compute(original)]
    timer = RowTimer(source, changes)
    fit = _best_fit(timer, rows, scenario.read(source, changes))
    fitted = [*changes, *value_overrides(fit.values)]
    _, written = read_with_data(source, fitted)
    sections = dict.fromkeys(override.partition("=")[0].partition(".")[0] for override in fitted[len(overrides) :])
    left_out = fit.left_out if leave_out else {}
    table = [FittedRow(row, rows[row], timer(row, fit.values, digits=4), left_out.get(row)) for row in rows]
    settings = {key: written[key] for key in sections}
    hidden = [
        unknown for unknown, value in fit.values.items() if not unknown.is_at_bound(value) and fit.is_hidden(unknown)
    ]
    return StepFit(original.name, settings, table, [*fit_notes(original, times, fit.values, hidden, table), *converted])


def _with_stated_compute(original: Scenario) -> list[str]:
    """Return the overrides that state the compute time and the corresponding number of samples."""
    model = original.compute.build()
    rows = model.rows or max(1, round(original.global_rows / original.world_size))
    if model.resolve is None:
        return [f"compute.rows={rows}"]
    seconds = build(scenario.read(original, TIMING_OVERRIDES), time.perf_counter).compute.mean if model.resolve else 0.0
    constant = model.as_constant(float(f"{seconds:.4g}"), rows)
    if "compute" not in non_default_settings(original):  # the job has not run on the default device
        constant["device"] = None
    return [f"compute={write_flow({key: value for key, value in constant.items() if value is not None})}"]


def _best_fit(timer: RowTimer, rows: Mapping[int, float], resolved: Scenario) -> _CandidateFit:
    shortest = min(rows.values())
    compute, loopback = unknowns.compute_time(resolved, shortest), unknowns.loopback(resolved)
    links = [link for link in (unknowns.bandwidth(resolved), loopback) if link is not None]
    first = {compute: shortest}
    slow = next(filter(None, (_limiting_bandwidth(timer, rows, first, link) for link in links)), {})
    fit = _fit_candidate(timer, rows, first | slow, is_unique=False) if slow else None
    if fit is None:
        return _fit_one_unknown(timer, rows, compute, slow)
    if len(rows) < ENOUGH_ROWS or fit.error < GOOD_FIT_ERROR:
        return fit
    further = list(unknowns.fixed_times(resolved, shortest))
    if loopback is not None and loopback not in slow and min(rows) < resolved.hosts.ranks_per_host:
        further.append(loopback)
    promising = (unknown for unknown in further if 2 * fit.solver.estimate_error_with(rows, unknown) < fit.error)
    wider = (_fit_candidate(timer, rows, {**fit.values, unknown: unknown.start}) for unknown in promising)
    return min((other for other in wider if other and other.beats(fit)), key=lambda other: other.error, default=fit)


def _limiting_bandwidth(
    timer: RowTimer, rows: Mapping[int, float], values: Values, link: FitParameter
) -> dict[FitParameter, float]:
    """Return a start bandwidth that limits the largest row, if any; otherwise the fit would see no slope."""
    workers, pace = max(rows), max(link.start, link.small)
    at_first = timer(workers, {**values, link: pace})
    while pace < 1 / unknowns.MIN_BANDWIDTH:
        if (slower := timer(workers, {**values, link: 10 * pace})) > max(1.5 * at_first, rows[workers]):
            return {link: 10 * pace}
        pace *= 1000 if slower == at_first else 10
    return {}


def _fit_candidate(
    timer: RowTimer, rows: Mapping[int, float], start: Values, *, is_unique: bool = True
) -> _CandidateFit | None:
    solver = StepTimeSolver(timer, start)
    values = solver.solve(rows, is_unique=is_unique)
    return None if values is None else _CandidateFit(timer, rows, solver, values)


def _fit_one_unknown(timer: RowTimer, rows: Mapping[int, float], compute: FitParameter, slow: Values) -> _CandidateFit:
    """Fit the bandwidth if the scenario's compute time leaves time for the network, and otherwise the compute time."""
    fastest = {unknown: unknown.lower_bound for unknown in slow}
    has_room = bool(slow and compute.start) and all(timer(row, fastest) < rows[row] for row in rows)
    # The compute time begins above the step's, so that overlap cannot hide it.
    fit = _fit_candidate(timer, rows, slow if has_room else {compute: 2 * max(rows.values())})
    if fit is None:
        raise ScenarioError("steps: expected rows that determine a compute time or a bandwidth; add one of 1 worker")
    return fit
