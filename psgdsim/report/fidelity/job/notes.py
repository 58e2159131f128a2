"""Notes on the assumptions of a fit, and on quantities that the measured rows cannot determine."""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from psgdsim.base.units import BANDWIDTH
from psgdsim.report.fidelity.job.result import FittedRow
from psgdsim.report.fidelity.job.timing import Values
from psgdsim.report.fidelity.job.unknowns import FASTEST, Unknown
from psgdsim.scenario import Scenario

NOISE: Final = 0.03
"""The relative difference between two rows that is not worth a note."""

FAR: Final = 100
"""A bandwidth this many times below the scenario's suggests milliseconds or throughputs in the table."""

POOR: Final = 0.2
"""The relative error of a row that is worth a note."""


def notes(
    given: Scenario,
    times: Mapping[int, Sequence[float]],
    values: Values,
    hidden: Sequence[Unknown],
    rows: Sequence[FittedRow],
) -> Iterator[str]:
    """Yield the notes on a fit of `values` to all measured `times`; `hidden` unknowns hardly affect any row."""
    yield f"Fitted: {', '.join(f'{each.name} {each.text(value)}' for each, value in values.items())}."
    yield from _assumed(given)
    yield from _not_determined(given, values, rows)
    yield from _of_values(values)
    yield from (f"The {each.name} is only a bound: faster values fit the rows as well." for each in hidden)
    yield from _of_rows(given, times, rows)


def _assumed(given: Scenario) -> Iterator[str]:
    batch = "global_batch_size" if given.global_batch_size else "batch_size"
    size, per_host = given.global_batch_size or given.batch_size, given.hosts.ranks_per_host
    yield f"Assumed in all rows, from the scenario: {given.strategy.kind}, {batch} {size}, ranks_per_host {per_host}."
    strategy = given.strategy.build()
    if strategy.num_servers and not strategy.is_lock_step:
        yield "A step is one of the server's, as in a run's summary."
    elif strategy.steps.period > 1:
        yield f"step_s is the mean over a round of {strategy.steps.period} steps, with its exchange."
    if given.compute.build().resolve is not None:
        yield f"A constant time replaces compute {given.compute.kind}."
    if given.faults or given.changes or given.checkpoint:
        yield "The fit leaves out the scenario's faults, changes and checkpoints."


def _not_determined(given: Scenario, values: Values, rows: Sequence[FittedRow]) -> Iterator[str]:
    names, per_host = {each.name for each in values}, given.hosts.ranks_per_host
    if "compute time" not in names:
        yield "The rows cannot tell compute from communication, so the compute time is the scenario's. Add a row."
    elif "bandwidth" not in names and rows[-1].workers <= per_host:
        yield "No row uses the network between hosts, so its bandwidth is the scenario's. Add a row with more hosts."
    elif "bandwidth" not in names:
        yield "The rows do not determine the network's bandwidth, so it is the scenario's."
    elif rows[0].workers > per_host:
        yield "No row is of a single host, so the split into compute and communication is uncertain. Add one."
    if len(rows) <= len(values):
        yield "There are only as many rows as fitted values, so nothing checks the fit."
    elif len(values) < 3:
        reason = "that needs four rows" if len(rows) < 4 else "these rows do not single one out"
        yield f"No latency or fixed time per round was fitted: {reason}. The fitted values absorb them."


def _of_values(values: Values) -> Iterator[str]:
    for each, value in values.items():
        if len(each.keys) > 1:
            yield f"The {each.name} is {next(iter(each.keys))}; the others keep their ratios to it."
        if each.is_lowest(value):
            yield f"The {each.name} is at its limit, not a measurement: the rows leave no time for it."
        elif each.dimension is BANDWIDTH and value * (1 + NOISE) < each.start and each.start > 1 / FASTEST:
            yield f"The {each.name} exceeds the scenario's {each.text(each.start)}: check size, dtype and overlap."
        elif each.dimension is BANDWIDTH and value > FAR * each.start and each.start > 1 / FASTEST:
            yield f"The {each.name} is far below the scenario's {each.text(each.start)}: is step_s a time in seconds?"
        if "strategy.round_time" in each.keys:
            yield "This file sets `strategy`, and so replaces the strategy of a scenario that includes it."


def _of_rows(given: Scenario, times: Mapping[int, Sequence[float]], rows: Sequence[FittedRow]) -> Iterator[str]:
    for workers, each in times.items():
        if len(each) > 1:
            yield f"workers={workers}: the median of {len(each)} rows, from {min(each):g} to {max(each):g} s."
    for fewer, more in itertools.pairwise(rows):
        if more.measured < (1 - NOISE) * fewer.measured and more.fitted >= fewer.fitted:
            is_split = more is rows[-1] and more.measured < rows[0].measured and not given.global_batch_size
            hint = " If the job divides one batch among its workers, set global_batch_size." if is_split else ""
            yield f"Steps get shorter from {fewer.workers} to {more.workers} workers, but not in the simulation.{hint}"
    if abs((worst := max(rows, key=lambda row: abs(row.error))).error) > POOR:
        yield f"The fit misses workers={worst.workers} by {abs(worst.error):.0%}: check that row, strategy and hosts."
