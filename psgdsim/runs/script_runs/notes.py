"""Notes for the user on a script's run: assumptions, guesses and omissions."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from psgdsim.base.errors import format_list, plural
from psgdsim.base.output.diagnostics import Diagnostic, with_code
from psgdsim.runs.script_runs.clock import TimedRecord
from psgdsim.runs.script_runs.stop_rules import interval_warnings, unknown_target_warning
from psgdsim.runs.script_runs.timing_notes import timing_notes
from psgdsim.runs.workload import Mode
from psgdsim.scenario import Scenario
from psgdsim.scenario.script import device_capacity
from psgdsim.scripts import tables
from psgdsim.scripts.record import Call, ScriptRecord, flatten_entries

NOTABLE_BYTE_SHARE: Final = 0.01
"""The share of omitted bytes that warrants a note."""


def run_notes(scenario: Scenario, record: ScriptRecord, timed: TimedRecord, mode: Mode) -> Iterator[Diagnostic]:
    """Yield one line for each assumption, guess or omission."""
    yield from with_code(
        "script-recording",
        (f"script: {note}" for note in dict.fromkeys(note for recorded in record.ranks for note in recorded.notes)),
    )
    if mode == "sim":
        yield from with_code("script-timing", timing_notes(scenario, record, timed))
    yield from with_code("script-mistake", (f"script: {mistake}" for mistake in record.mistakes))
    yield from with_code("script-ranks", _rank_notes(record))
    yield from with_code("script-recording", _trailing_call_notes(record))
    yield from with_code("low-memory", _memory_notes(scenario, record))
    if not scenario.global_rows:
        yield Diagnostic(
            "assumed-samples",
            f"samples: {tables.guess_samples(record):,} per step are assumed, from the first dimension of the "
            "model's input; otherwise set global_batch_size",
        )
    if any((row["test_accuracy"] or 0) > 1 for row in timed.outcome.evals):
        yield Diagnostic(
            "script-recording", "psgdsim.log: test_accuracy is above 1; the tools expect 0 to 1, not a percentage"
        )
    yield from with_code("renamed-columns", _metric_name_notes(record))
    yield from interval_warnings(scenario, record)
    if warning := unknown_target_warning(scenario, timed.outcome.evals):
        yield Diagnostic("suspect-target", warning)


def _metric_name_notes(record: ScriptRecord) -> Iterator[str]:
    columns = {name: tables.metric_column(name) for name in tables.logged_names(record)}
    if moved := [f"{name} is in {column}" for name, column in columns.items() if column != name]:
        yield f"psgdsim.log: psgdsim uses some of these names too; in evals.csv, {', '.join(moved)}"


def _rank_notes(record: ScriptRecord) -> Iterator[str]:
    longest = max(len(recorded.steps) for recorded in record.ranks)
    if longest > record.num_steps + 1:  # one more can come of a stop
        yield f"script: its ranks made {record.num_steps} to {longest} steps; the run has those that all have made"
    if len(record.ranks) < record.world_size:
        ranks = format_list([str(recorded.rank) for recorded in record.ranks])
        yield f"script.values: the other ranks are taken for copies of {plural('rank', len(record.ranks))} {ranks}"
    alone = not any(recorded.groups for recorded in record.ranks)
    if alone and record.world_size > 1:
        yield f"script: its {record.world_size} ranks never communicate, so each trains alone"


def _trailing_call_notes(record: ScriptRecord) -> Iterator[str]:
    """Name the largest call after the last step, if such calls would have added to the bytes."""
    for rank in record.ranks:
        if rank.rest is None:
            continue
        calls = [[item for item in flatten_entries(pattern) if isinstance(item, Call)] for pattern in rank.patterns]
        nbytes = [sum(call.nbytes for call in pattern_calls) for pattern_calls in calls]
        if nbytes[rank.rest.pattern] > NOTABLE_BYTE_SHARE * sum(nbytes[step.pattern] for step in rank.steps):
            line = rank.lines[max(calls[rank.rest.pattern], key=lambda call: call.nbytes).line]
            yield f"script: the calls after its last step are not counted, such as {line.op} at {line.place}"
            return


def _memory_notes(scenario: Scenario, record: ScriptRecord) -> Iterator[str]:
    capacity = device_capacity(scenario)
    peak = max(recorded.peak_nbytes or 0 for recorded in record.ranks)
    if capacity is None or peak <= capacity:
        return
    sizes = f"{peak / 1e9:,.4g} GB per device, which has {capacity / 1e9:.4g}"
    if record.is_compiled:
        yield f"compute: it is unknown whether the script fits: without torch.compile, its tensors take {sizes}"
    else:
        yield f"compute: the script's tensors take {sizes}"
