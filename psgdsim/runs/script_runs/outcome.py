"""The outcome of a script's run: simulated or measured times, combined with the recorded values."""

from __future__ import annotations

from typing import Any, Final

from psgdsim.core.metrics.base import STANDARD_GOALS
from psgdsim.core.trace import Outcome, ProgressCallback
from psgdsim.runs.results.summary import replace_nonfinite
from psgdsim.runs.script_runs import clock
from psgdsim.runs.script_runs.clock import TimedRecord
from psgdsim.runs.script_runs.measured import measured_timing
from psgdsim.runs.script_runs.stop_rules import RunEnd, eval_interval, find_end
from psgdsim.runs.workload import Mode
from psgdsim.scenario import Scenario
from psgdsim.scenario.script import device_capacity, script_backend, script_section
from psgdsim.scripts import tables
from psgdsim.scripts.description import describe
from psgdsim.scripts.record import ScriptRecord

MAX_WAIT_LINES: Final = 10
"""The number of lines, the most waited for first, that the summary lists."""


def timed_outcome(
    scenario: Scenario, record: ScriptRecord, mode: Mode, progress: ProgressCallback | None
) -> tuple[TimedRecord, RunEnd]:
    """Return a record's outcome in a mode, and how the run has ended."""
    end = find_end(scenario, record, mode)
    if mode == "real":
        timed = measured_timing(scenario, record, end.step)
    else:
        timed = clock.simulate(scenario, record, end.step, progress)
    ends = clock.step_ends(timed.outcome)
    if (timed.outcome.error is None and max(ends) < end.step) or _exceeds_max_time(scenario, timed, end):
        end = RunEnd(max(ends, default=0), "max_time")
    _add_values(timed.outcome, scenario, record, ends)
    devices = [rank.device or "cpu" for rank in record.ranks]
    timed.outcome.devices = devices if mode == "real" else devices[:1]
    return timed, end


def _exceeds_max_time(scenario: Scenario, timed: TimedRecord, end: RunEnd) -> bool:
    return end.key == "script" and scenario.max_time is not None and timed.outcome.time >= scenario.max_time


def samples_per_step(scenario: Scenario, record: ScriptRecord) -> int:
    """Return the samples of one step of all ranks."""
    return scenario.global_rows or tables.guess_samples(record)


def _samples_by_rank(scenario: Scenario, record: ScriptRecord) -> dict[int, int]:
    """Divide the samples of a step among the workers."""
    ranks = record.workers
    quotient, rest = divmod(samples_per_step(scenario, record), len(ranks))
    return {rank: quotient + (place < rest) for place, rank in enumerate(ranks)}


def _add_values(outcome: Outcome, scenario: Scenario, record: ScriptRecord, ends: dict[int, float]) -> None:
    samples = _samples_by_rank(scenario, record)
    for report in outcome.reports:
        steps = record.ranks[record.copies[report.rank]].steps
        for row in report.rows:
            losses = tables.loss_columns(steps[row["step"] - 1]) if record.has_values else {}
            row |= {"samples": samples.get(report.rank, 0), **losses}
    rows = tables.eval_rows(record, max(ends), eval_interval(scenario)) if ends else []
    outcome.evals = [{"time": ends.get(row["step"], 0.0), **row} for row in rows]


# --- the summary --------------------------------------------------------------------------------------------------


def summary_entries(scenario: Scenario, record: ScriptRecord, timed: TimedRecord, end: RunEnd) -> dict[str, Any]:
    """Return the entries of `summary.json` that come from the record instead of the placeholder parts."""
    outcome = timed.outcome
    goals = tables.logged_goals(record)
    entries: dict[str, Any] = {
        "samples": end.step * samples_per_step(scenario, record),
        "final": tables.latest_values(outcome.evals, [*STANDARD_GOALS, *goals]),
        **({"metrics": goals} if goals else {}),
        **({"ended_by": end.key} if outcome.error is None else {}),
        "script": _script_entry(scenario, record, timed),
    }
    plain: dict[str, Any] = replace_nonfinite(entries)
    return plain


def _script_entry(scenario: Scenario, record: ScriptRecord, timed: TimedRecord) -> dict[str, Any]:
    peaks = [rank.peak_nbytes for rank in record.ranks if rank.peak_nbytes is not None]
    waits = [
        {"op": line.op, "place": line.place, "text": line.text, "seconds": seconds}
        for line, seconds in timed.wait_seconds.most_common(MAX_WAIT_LINES)
    ]
    return {
        "name": script_section(scenario).name,
        "has_values": record.has_values,
        "torch": record.torch,
        "gpu": record.gpu or None,
        "uses_gpu": any(rank.uses_gpu for rank in record.ranks),
        "seen": describe(record),
        "backend": script_backend(timed.experiment.scenario),
        "distinct_ranks": len(record.ranks),
        "peak_nbytes": max(peaks, default=None),
        "is_peak_a_bound": record.is_compiled,
        "host_peak_nbytes": max(rank.host_peak_nbytes or 0 for rank in record.ranks),
        "capacity": device_capacity(scenario),
        "waits": waits,
    }
