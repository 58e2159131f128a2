"""The outcome of a script's run: the times of its simulation or of its execution, with the values of its record."""

from __future__ import annotations

from typing import Any, Final

from psgdsim.core.metrics.base import GOALS
from psgdsim.core.trace import Outcome, Progress
from psgdsim.runs.of_scripts import clock
from psgdsim.runs.of_scripts.clock import Timed
from psgdsim.runs.of_scripts.ending import End, end_of, interval_of
from psgdsim.runs.of_scripts.measured import as_measured
from psgdsim.runs.results.summary import finite
from psgdsim.runs.workload import Mode
from psgdsim.scenario import Scenario
from psgdsim.scenario.script import backend_of, script_of
from psgdsim.scripts import tables
from psgdsim.scripts.record import Record

MAX_LINES: Final = 10
"""The number of lines, the most waited for first, that the summary lists."""


def timed_outcome(scenario: Scenario, record: Record, mode: Mode, progress: Progress | None) -> tuple[Timed, End]:
    """Return a record's outcome in a mode, and how the run has ended."""
    end = end_of(scenario, record, mode)
    if mode == "real":
        timed = as_measured(scenario, record, end.step)
    else:
        timed = clock.simulate(scenario, record, end.step, progress)
    ends = clock.step_ends(timed.outcome)
    if (timed.outcome.error is None and max(ends) < end.step) or _is_late(scenario, timed, end):
        end = End(max(ends, default=0), "max_time")
    _add_values(timed.outcome, scenario, record, ends)
    devices = [own.device or "cpu" for own in record.ranks]
    timed.outcome.devices = devices if mode == "real" else devices[:1]
    return timed, end


def _is_late(scenario: Scenario, timed: Timed, end: End) -> bool:
    return end.key == "script" and scenario.max_time is not None and timed.outcome.time >= scenario.max_time


def samples_per_step(scenario: Scenario, record: Record) -> int:
    """Return the samples of one step of all ranks."""
    return scenario.global_rows or tables.guess_samples(record)


def _samples_by_rank(scenario: Scenario, record: Record) -> dict[int, int]:
    """Divide the samples of a step among the workers."""
    ranks = record.workers
    quotient, rest = divmod(samples_per_step(scenario, record), len(ranks))
    return {rank: quotient + (place < rest) for place, rank in enumerate(ranks)}


def _add_values(outcome: Outcome, scenario: Scenario, record: Record, ends: dict[int, float]) -> None:
    samples = _samples_by_rank(scenario, record)
    for report in outcome.reports:
        steps = record.ranks[record.copies[report.rank]].steps
        for row in report.rows:
            losses = tables.loss_columns(steps[row["step"] - 1]) if record.has_values else {}
            row |= {"samples": samples.get(report.rank, 0), **losses}
    rows = tables.evaluations(record, max(ends), interval_of(scenario)) if ends else []
    outcome.evals = [{"time": ends.get(row["step"], 0.0), **row} for row in rows]


# --- the summary --------------------------------------------------------------------------------------------------


def summary_of(scenario: Scenario, record: Record, timed: Timed, end: End) -> dict[str, Any]:
    """Return the entries of `summary.json` that come from the record instead of the placeholder parts."""
    outcome = timed.outcome
    goals = tables.goals_of(record)
    found: dict[str, Any] = {
        "samples": end.step * samples_per_step(scenario, record),
        "final": tables.latest(outcome.evals, [*GOALS, *goals]),
        **({"metrics": goals} if goals else {}),
        **({"ended_by": end.key} if outcome.error is None else {}),
        "script": _facts(scenario, record, timed),
    }
    plain: dict[str, Any] = finite(found)
    return plain


def _facts(scenario: Scenario, record: Record, timed: Timed) -> dict[str, Any]:
    device = scenario.compute.build().device
    peaks = [own.peak_nbytes for own in record.ranks if own.peak_nbytes is not None]
    waits = [
        {"op": line.op, "place": line.place, "text": line.text, "seconds": seconds}
        for line, seconds in timed.waited.most_common(MAX_LINES)
    ]
    return {
        "name": script_of(scenario).name,
        "has_values": record.has_values,
        "torch": record.torch,
        "backend": backend_of(timed.experiment.scenario),
        "distinct_ranks": len(record.ranks),
        "peak_nbytes": max(peaks, default=None),
        "capacity": round(device.memory) if device and device.memory else None,
        "waits": waits,
    }
