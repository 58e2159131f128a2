"""Choose the quantities that measured step times determine, and fit them."""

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
from psgdsim.report.fidelity.job.notes import notes
from psgdsim.report.fidelity.job.result import FittedRow, StepFit
from psgdsim.report.fidelity.job.solver import Solver
from psgdsim.report.fidelity.job.steps import Steps, read_steps
from psgdsim.report.fidelity.job.timing import UNDISTURBED, RowTimer, Values, as_written, overrides_of
from psgdsim.report.fidelity.job.unknowns import Unknown
from psgdsim.scenario import Scenario
from psgdsim.scenario.experiment import build
from psgdsim.scenario.load import Source
from psgdsim.scenario.script import refuse_script
from psgdsim.scenario.yaml.writer import write_flow

ENOUGH_ROWS: Final = 4
"""The rows that a third unknown needs, so that each can still be left out."""

CLOSE: Final = 0.005
"""The mean error below which a third unknown is not tried."""

GAIN: Final = 3
"""A third unknown must divide the mean errors by this: with few rows it would otherwise fit their noise."""


@dataclass
class _Fit:
    """The best values of one choice of unknowns."""

    timer: RowTimer
    rows: Mapping[int, float]
    solver: Solver
    values: Values

    @cached_property
    def left_out(self) -> dict[int, float]:
        """Each row's time [s] as predicted by a fit to the other rows, where such a fit is unique."""
        others = {row: {each: time for each, time in self.rows.items() if each != row} for row in self.rows}
        return {row: self.timer(row, found) for row, rest in others.items() if (found := self.solver.solve(rest))}

    @property
    def error(self) -> float:
        return self.error_of({row: self.timer(row, self.values) for row in self.rows}, self.rows)

    def is_hidden(self, unknown: Unknown) -> bool:
        """Whether halving an unknown changes no row, as when computation and communication overlap."""
        halved = {**self.values, unknown: self.values[unknown] / 2}
        return all(self.timer(row, halved) > 0.999 * self.timer(row, self.values) for row in reversed(list(self.rows)))

    def error_of(self, times: Mapping[int, float], rows: Iterable[int]) -> float:
        return statistics.fmean(abs(times[row] / self.rows[row] - 1) for row in rows)

    def beats(self, other: _Fit) -> bool:
        """Whether this fit has much smaller errors than `other`, also on left-out rows, and no value at a bound."""
        if self.error * GAIN > other.error or any(each.is_lowest(value) for each, value in self.values.items()):
            return False
        both = self.left_out.keys() & other.left_out.keys()
        is_checked = len(both) >= ENOUGH_ROWS - 1
        return is_checked and self.error_of(self.left_out, both) * GAIN < self.error_of(other.left_out, both)


def fit_steps(source: Source, steps: Steps, *, overrides: Sequence[str] = (), leave_out: bool = True) -> StepFit:
    """Fit a scenario's compute time and bandwidth to the step times of a real job, by simulating the scenario.

    The fit minimises the squares of the relative errors. With four rows or more it also tries a fixed time per round,
    the latency and the bandwidth within a host, and keeps one if that predicts rows that are left out much better.

    Args:
        source: as for `psgdsim.run`; it describes the job, and each row replaces its `world_size`.
        steps: the mean time of a step [s] by number of workers, or a table with the columns `workers,step_s`.
            Instead of `step_s`, it may have `tokens_per_s` or `samples_per_s`, each also with `_per_gpu`.
        overrides: changes of settings.
        leave_out: whether to predict each row from the others, which takes a further fit per row.

    Raises:
        PsgdsimError: the scenario or the table is not valid, or the scenario cannot have a row's number of workers.
    """
    given = scenario.read(source, overrides)
    refuse_script(given)
    times, converted = read_steps(steps, given)
    rows = {workers: statistics.median(each) for workers, each in times.items()}
    changes = [*overrides, *_with_stated_compute(given)]
    timer = RowTimer(source, changes)
    fit = _best(timer, rows, scenario.read(source, changes))
    fitted = [*changes, *overrides_of(fit.values)]
    written = as_written(source, fitted)
    sections = dict.fromkeys(each.partition("=")[0].partition(".")[0] for each in fitted[len(overrides) :])
    left_out = fit.left_out if leave_out else {}
    table = [FittedRow(row, rows[row], timer(row, fit.values, digits=4), left_out.get(row)) for row in rows]
    settings = {key: written[key] for key in sections}
    hidden = [each for each, value in fit.values.items() if not each.is_lowest(value) and fit.is_hidden(each)]
    return StepFit(given.name, settings, table, [*notes(given, times, fit.values, hidden, table), *converted])


def _with_stated_compute(given: Scenario) -> list[str]:
    """Return the overrides that state the compute time, and the samples that it refers to."""
    model = given.compute.build()
    rows = model.rows or max(1, round(given.global_rows / given.world_size))
    if model.resolve is None and "compute" in given.model_fields_set:
        return [f"compute.rows={rows}"]
    seconds = build(scenario.read(given, UNDISTURBED), time.perf_counter).compute.mean if model.resolve else 0.0
    constant = model.as_constant(float(f"{seconds:.4g}"), rows)
    return [f"compute={write_flow({key: value for key, value in constant.items() if value is not None})}"]


def _best(timer: RowTimer, rows: Mapping[int, float], resolved: Scenario) -> _Fit:
    shortest = min(rows.values())
    compute, loopback = unknowns.compute_time(resolved, shortest), unknowns.loopback(resolved)
    links = [each for each in (unknowns.bandwidth(resolved), loopback) if each is not None]
    first = {compute: shortest}
    slow = next(filter(None, (_slowed(timer, rows, first, link) for link in links)), {})
    fit = _solved(timer, rows, first | slow, is_unique=False) if slow else None
    if fit is None:
        return _one_unknown(timer, rows, compute, slow)
    if len(rows) < ENOUGH_ROWS or fit.error < CLOSE:
        return fit
    further = list(unknowns.fixed_times(resolved, shortest))
    if loopback is not None and loopback not in slow and min(rows) < resolved.hosts.ranks_per_host:
        further.append(loopback)
    promising = (each for each in further if 2 * fit.solver.least_error(rows, each) < fit.error)
    wider = (_solved(timer, rows, {**fit.values, each: each.start}) for each in promising)
    return min((each for each in wider if each and each.beats(fit)), key=lambda each: each.error, default=fit)


def _slowed(timer: RowTimer, rows: Mapping[int, float], values: Values, link: Unknown) -> dict[Unknown, float]:
    """Return a start bandwidth that limits the largest row, if any; otherwise the fit would see no slope."""
    workers, pace = max(rows), max(link.start, link.small)
    at_first = timer(workers, {**values, link: pace})
    while pace < 1 / unknowns.SLOWEST:
        if (slower := timer(workers, {**values, link: 10 * pace})) > max(1.5 * at_first, rows[workers]):
            return {link: 10 * pace}
        pace *= 1000 if slower == at_first else 10
    return {}


def _solved(timer: RowTimer, rows: Mapping[int, float], start: Values, *, is_unique: bool = True) -> _Fit | None:
    solver = Solver(timer, start)
    values = solver.solve(rows, is_unique=is_unique)
    return None if values is None else _Fit(timer, rows, solver, values)


def _one_unknown(timer: RowTimer, rows: Mapping[int, float], compute: Unknown, slow: Values) -> _Fit:
    """Fit the bandwidth if the scenario's compute time leaves time for the network, and otherwise the compute time."""
    fastest = {each: each.lowest for each in slow}
    has_room = bool(slow and compute.start) and all(timer(row, fastest) < rows[row] for row in rows)
    # The compute time begins above the step's, so that overlap cannot hide it.
    fit = _solved(timer, rows, slow if has_room else {compute: 2 * max(rows.values())})
    if fit is None:
        raise ScenarioError("steps: expected rows that determine a compute time or a bandwidth; add one of 1 worker")
    return fit
