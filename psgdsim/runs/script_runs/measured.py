"""The outcome of a script in real mode: measured times, with the bytes sent by the back end's algorithms."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace

from msgspec import structs

from psgdsim.base.errors import Deadlock, ProgramError
from psgdsim.core.columns import ACTIVITIES, StepMeasurements, step_row
from psgdsim.core.trace import Outcome, RankReport
from psgdsim.runs.script_runs import clock
from psgdsim.runs.script_runs.clock import TimedRecord
from psgdsim.scenario import Scenario
from psgdsim.scenario.parts.families import FAMILIES
from psgdsim.scenario.script import script_section
from psgdsim.scenario.spec import read_spec
from psgdsim.scripts.record import RankRecord, ScriptRecord, SourceLine


def measured_timing(scenario: Scenario, record: ScriptRecord, num_steps: int) -> TimedRecord:
    """Return the first steps of a record with the measured times."""
    kinds = [tuple(recorded.steps[i].pattern for recorded in record.ranks) for i in range(num_steps)]
    firsts: dict[tuple[int, ...], int] = {}
    originals = [firsts.setdefault(kind, i) for i, kind in enumerate(kinds)]
    experiment, counted, _ = _count_bytes(scenario, record, sorted(firsts.values()))
    if isinstance(counted.error, Deadlock | ProgramError):  # the ranks do not agree on where their steps end
        originals = list(range(num_steps))
        experiment, counted, _ = _count_bytes(scenario, record, originals)
    if counted.error is not None:
        raise counted.error
    reports = [_measured_report(report, record.ranks[report.rank], originals) for report in counted.reports]
    return TimedRecord(
        experiment, Outcome(experiment.end_time(reports), reports, [], []), _wait_by_line(record, num_steps)
    )


def _count_bytes(scenario: Scenario, record: ScriptRecord, steps: list[int]) -> TimedRecord:
    """Simulate the given steps to count the bytes sent, which the back end does not report."""
    is_on_cpu = all(recorded.device in ("cpu", "") for recorded in record.ranks)
    script = script_section(scenario).model_copy(update={"backend": "gloo" if is_on_cpu else "nccl"})
    compute = read_spec(FAMILIES["compute"], {"kind": "constant", "time": "0 s"})
    plain = scenario.model_copy(update={"script": script, "compute": compute, "trace": "steps", "max_time": None})
    ranks = [structs.replace(recorded, steps=[recorded.steps[i] for i in steps]) for recorded in record.ranks]
    return clock.simulate(plain, structs.replace(record, ranks=ranks), len(steps))


def _measured_report(counted: RankReport, recorded: RankRecord, originals: list[int]) -> RankReport:
    """Return a rank's report; `originals` maps each step to the first equal step, which `counted` covers."""
    totals = [0, *(row["bytes"] for row in counted.rows)]
    sent = {step: totals[i + 1] - totals[i] for i, step in enumerate(sorted(set(originals)))}
    rows, nbytes, before = [], 0, 0.0
    for number, (step, original) in enumerate(zip(recorded.steps, originals, strict=False), 1):
        nbytes += sent[original]
        waited = min(step.time - before, sum(step.blocked.values()))
        activities = [step.time - before - waited, 0.0, 0.0, waited]
        rows.append(step_row(StepMeasurements(recorded.rank, number, step.time, nbytes, activities, 0)))
        before = step.time
    seconds: dict[str, float] = {name: sum(row[f"{name}_s"] for row in rows) for name in ACTIVITIES}
    payload_nbytes = round(nbytes * counted.payload_nbytes / max(1, counted.sent_nbytes))
    return replace(counted, rows=rows, seconds=seconds, sent_nbytes=nbytes, payload_nbytes=payload_nbytes)


def _wait_by_line(record: ScriptRecord, num_steps: int) -> Counter[SourceLine]:
    total = Counter[SourceLine]()
    for recorded in record.ranks:
        for step in recorded.steps[:num_steps]:
            total.update({recorded.lines[line]: seconds / record.world_size for line, seconds in step.blocked.items()})
    return total
