"""Notes on the assumptions of a fit, and on quantities that the measured rows cannot determine."""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from psgdsim.base.units import BANDWIDTH
from psgdsim.report.fidelity.job.result import FittedRow
from psgdsim.report.fidelity.job.timing import Values
from psgdsim.report.fidelity.job.unknowns import COMPUTE_TIME, MAX_BANDWIDTH, NETWORK_BANDWIDTH, FitParameter
from psgdsim.scenario import Scenario
from psgdsim.scenario.non_defaults import non_default_settings

NOISE: Final = 0.03
"""The relative difference between two rows that is not worth a note."""

SUSPICIOUS_RATIO: Final = 100
"""A bandwidth this many times below the scenario's suggests milliseconds or throughputs in the table."""

POOR_FIT_ERROR: Final = 0.2
"""The relative error of a row that is worth a note."""


def fit_notes(
    scenario: Scenario,
    times: Mapping[int, Sequence[float]],
    values: Values,
    hidden: Sequence[FitParameter],
    rows: Sequence[FittedRow],
) -> Iterator[str]:
    """Yield the notes on a fit of `values` to all measured `times`; `hidden` unknowns hardly affect any row."""
    yield f"Fitted: {', '.join(f'{unknown.name} {unknown.text(value)}' for unknown, value in values.items())}."
    yield from _assumption_notes(scenario)
    yield from _undetermined_notes(scenario, values, rows)
    yield from _value_notes(values)
    yield from (f"The {unknown.name} is only a bound: faster values fit the rows as well." for unknown in hidden)
    yield from _row_notes(scenario, times, rows)


def _assumption_notes(scenario: Scenario) -> Iterator[str]:
    batch = "global_batch_size" if scenario.global_batch_size else "batch_size"
    size, per_host = scenario.global_batch_size or scenario.batch_size, scenario.hosts.ranks_per_host
    yield (
        f"Assumed in all rows, from the scenario: {scenario.strategy.kind}, {batch} {size}, ranks_per_host {per_host}."
    )
    strategy = scenario.strategy.build()
    if strategy.num_servers and not strategy.is_lock_step:
        yield "A step is one of the server's, as in a run's summary."
    elif strategy.steps.period > 1:
        yield f"step_s is the mean over a round of {strategy.steps.period} steps, with its exchange."
    if scenario.compute.build().resolve is not None and "compute" in non_default_settings(scenario):
        yield f"A constant time replaces compute {scenario.compute.kind}."
    if scenario.faults or scenario.changes or scenario.checkpoint:
        yield "The fit leaves out the scenario's faults, changes and checkpoints."


def _undetermined_notes(scenario: Scenario, values: Values, rows: Sequence[FittedRow]) -> Iterator[str]:
    names, per_host = {unknown.name for unknown in values}, scenario.hosts.ranks_per_host
    if COMPUTE_TIME not in names:
        yield "The rows cannot tell compute from communication, so the compute time is the scenario's. Add a row."
    elif NETWORK_BANDWIDTH not in names and rows[-1].workers <= per_host:
        yield "No row uses the network between hosts, so its bandwidth is the scenario's. Add a row with more hosts."
    elif NETWORK_BANDWIDTH not in names:
        yield "The rows do not determine the network's bandwidth, so it is the scenario's."
    elif rows[0].workers > per_host:
        yield "No row is of a single host, so the split into compute and communication is uncertain. Add one."
    if len(rows) <= len(values):
        yield "There are only as many rows as fitted values, so nothing checks the fit."
    elif len(values) < 3:
        reason = "that needs four rows" if len(rows) < 4 else "these rows do not single one out"
        yield f"No latency or fixed time per round was fitted: {reason}. The fitted values absorb them."


def _value_notes(values: Values) -> Iterator[str]:
    for unknown, value in values.items():
        if len(unknown.keys) > 1:
            yield f"The {unknown.name} is {next(iter(unknown.keys))}; the others keep their ratios to it."
        is_stated_bandwidth = unknown.dimension is BANDWIDTH and unknown.start > 1 / MAX_BANDWIDTH
        if unknown.is_at_bound(value):
            yield f"The {unknown.name} is at its limit, not a measurement: the rows leave no time for it."
        elif is_stated_bandwidth and value * (1 + NOISE) < unknown.start:
            yield (
                f"The {unknown.name} exceeds the scenario's {unknown.text(unknown.start)}: check size, dtype and "
                "overlap."
            )
        elif is_stated_bandwidth and value > SUSPICIOUS_RATIO * unknown.start:
            yield (
                f"The {unknown.name} is far below the scenario's {unknown.text(unknown.start)}: is step_s a time in "
                "seconds?"
            )
        if "strategy.round_time" in unknown.keys:
            yield "This file sets `strategy`, and so replaces the strategy of a scenario that includes it."


def _row_notes(scenario: Scenario, times: Mapping[int, Sequence[float]], rows: Sequence[FittedRow]) -> Iterator[str]:
    for workers, seconds in times.items():
        if len(seconds) > 1:
            yield f"workers={workers}: the median of {len(seconds)} rows, from {min(seconds):g} to {max(seconds):g} s."
    for fewer, more in itertools.pairwise(rows):
        if more.measured < (1 - NOISE) * fewer.measured and more.fitted >= fewer.fitted:
            is_split = more is rows[-1] and more.measured < rows[0].measured and not scenario.global_batch_size
            hint = " If the job divides one batch among its workers, set global_batch_size." if is_split else ""
            yield f"Steps get shorter from {fewer.workers} to {more.workers} workers, but not in the simulation.{hint}"
    if abs((worst := max(rows, key=lambda row: abs(row.error))).error) > POOR_FIT_ERROR:
        yield f"The fit misses workers={worst.workers} by {abs(worst.error):.0%}: check that row, strategy and hosts."
