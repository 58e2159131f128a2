"""The outcome of a script in real mode: its measured times, with the bytes that its back end's algorithms send."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace

from msgspec import structs

from psgdsim.base.errors import Deadlock, ProgramError
from psgdsim.core.columns import ACTIVITIES, Step, row_of
from psgdsim.core.trace import Outcome, RankReport
from psgdsim.runs.of_scripts import clock
from psgdsim.runs.of_scripts.clock import Timed
from psgdsim.scenario import Scenario
from psgdsim.scenario.script import script_of
from psgdsim.scripts.record import Line, RankRecord, Record


def as_measured(scenario: Scenario, record: Record, num_steps: int) -> Timed:
    """Return the first steps of a record as they were executed."""
    kinds = [tuple(own.steps[i].pattern for own in record.ranks) for i in range(num_steps)]
    firsts: dict[tuple[int, ...], int] = {}
    originals = [firsts.setdefault(kind, i) for i, kind in enumerate(kinds)]
    experiment, counted, _ = _count(scenario, record, sorted(firsts.values()))
    if isinstance(counted.error, Deadlock | ProgramError):  # the ranks do not agree on where their steps end
        originals = list(range(num_steps))
        experiment, counted, _ = _count(scenario, record, originals)
    if counted.error is not None:
        raise counted.error
    reports = [_report(each, record.ranks[each.rank], originals) for each in counted.reports]
    return Timed(experiment, Outcome(experiment.end_time(reports), reports, [], []), _blocked(record, num_steps))


def _count(scenario: Scenario, record: Record, steps: list[int]) -> Timed:
    """Simulate the given steps to count their bytes, which the back end does not report."""
    is_on_cpu = all(own.device in ("cpu", "") for own in record.ranks)
    script = script_of(scenario).model_copy(update={"backend": "gloo" if is_on_cpu else "nccl"})
    compute = Scenario.model_fields["compute"].default
    plain = scenario.model_copy(update={"script": script, "compute": compute, "trace": "steps", "max_time": None})
    ranks = [structs.replace(own, steps=[own.steps[i] for i in steps]) for own in record.ranks]
    return clock.simulate(plain, structs.replace(record, ranks=ranks), len(steps))


def _report(counted: RankReport, own: RankRecord, originals: list[int]) -> RankReport:
    """Return a rank's report; `originals` maps each step to the first equal step, which `counted` covers."""
    totals = [0, *(row["bytes"] for row in counted.rows)]
    sent = {step: totals[i + 1] - totals[i] for i, step in enumerate(sorted(set(originals)))}
    rows, nbytes, before = [], 0, 0.0
    for number, (step, original) in enumerate(zip(own.steps, originals, strict=False), 1):
        nbytes += sent[original]
        waited = min(step.time - before, sum(step.blocked.values()))
        rows.append(
            row_of(Step(own.rank, number, step.time, nbytes, [step.time - before - waited, 0.0, 0.0, waited], 0))
        )
        before = step.time
    seconds: dict[str, float] = {name: sum(row[f"{name}_s"] for row in rows) for name in ACTIVITIES}
    payload_nbytes = round(nbytes * counted.payload_nbytes / max(1, counted.sent_nbytes))
    return replace(counted, rows=rows, seconds=seconds, sent_nbytes=nbytes, payload_nbytes=payload_nbytes)


def _blocked(record: Record, num_steps: int) -> Counter[Line]:
    total = Counter[Line]()
    for own in record.ranks:
        for step in own.steps[:num_steps]:
            total.update({own.lines[line]: seconds / record.world_size for line, seconds in step.blocked.items()})
    return total
