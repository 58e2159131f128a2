"""Notes for the user on a script's run: assumptions, guesses and omissions."""

from __future__ import annotations

import math
from collections.abc import Iterator
from typing import Final

from psgdsim.base.diagnostics import Diagnostic, with_code
from psgdsim.base.errors import listed
from psgdsim.core.trace import Outcome
from psgdsim.runs.of_scripts.clock import Timed
from psgdsim.runs.of_scripts.ending import unknown_target
from psgdsim.runs.workload import Mode
from psgdsim.scenario import Scenario
from psgdsim.scenario.script import backend_of
from psgdsim.scripts import tables
from psgdsim.scripts.record import Call, Record, flattened

REAL_CLOCKS: Final = "the script's own clocks and timers show this machine's time, not the simulated one"
MEASURED: Final = "script: times are measured while it is watched; bytes are counted by the back end's algorithms"

NOTABLE: Final = 0.01
"""A share of the bytes that is worth a remark if it is left out."""


def notes_on(scenario: Scenario, record: Record, timed: Timed, mode: Mode) -> Iterator[Diagnostic]:
    """Yield one line for each assumption, guess or omission."""
    yield from with_code(
        "script-recording",
        (f"script: {note}" for note in dict.fromkeys(note for own in record.ranks for note in own.notes)),
    )
    yield from with_code("script-timing", [MEASURED] if mode == "real" else _on_time(scenario, timed))
    yield from with_code("script-ranks", _on_ranks(record))
    yield from with_code("script-recording", _on_rest(record))
    yield from with_code("low-memory", _on_memory(scenario, record))
    if not scenario.global_rows:
        yield (
            Diagnostic(
                "assumed-samples",
                f"samples: {tables.guess_samples(record):,} per step are assumed, from the first dimension of the "
                "model's input; otherwise set global_batch_size",
            )
        )
    yield from with_code("script-recording", _on_values(timed.outcome))
    yield from with_code("renamed-columns", _on_names(record))
    if warning := unknown_target(scenario, timed.outcome.evals):
        yield Diagnostic("suspect-target", warning)


def _on_time(scenario: Scenario, timed: Timed) -> Iterator[str]:
    library = {"nccl": "NCCL on GPUs", "gloo": "gloo on CPUs"}[backend_of(scenario)]
    yield f"script: its calls are timed as with {library} (script.backend); {REAL_CLOCKS}"
    compute, seconds = scenario.compute.build(), timed.experiment.compute.mean
    if compute.is_measured:
        yield f"compute: a step takes {seconds:.3g} s of this machine's CPU, the watcher included"
    elif compute.flop_rate is not None:
        device = compute.device
        yield (
            f"compute: a step takes {seconds:.3g} s: products at {device.rate / 1e12:.3g} TFLOP/s whatever their "
            f"type, memory at {device.memory_bandwidth / 1e9:.4g} GB/s, {device.launch_time * 1e6:g} us per kernel"
        )
    elif seconds == 0:
        yield "compute: steps take no time; give one, or a device, such as compute: {kind: flops, device: a100}"


def _on_values(outcome: Outcome) -> Iterator[str]:
    if any((row["test_accuracy"] or 0) > 1 for row in outcome.evals):
        yield "psgdsim.log: test_accuracy is above 1; the tools expect 0 to 1, not a percentage"
    odd = [row["step"] for row in outcome.rows if not math.isfinite(row.get("loss", 0.0))]
    if odd and max(odd) == max(row["step"] for row in outcome.rows):
        yield Diagnostic(
            "diverged", f"the training has diverged: the script's loss is NaN or infinity, first in step {min(odd)}"
        )


def _on_names(record: Record) -> Iterator[str]:
    columns = {name: tables.column_of(name) for name in tables.logged_names(record)}
    if moved := [f"{name} is in {column}" for name, column in columns.items() if column != name]:
        yield f"psgdsim.log: psgdsim uses some of these names too; in evals.csv, {', '.join(moved)}"


def _on_ranks(record: Record) -> Iterator[str]:
    longest = max(len(own.steps) for own in record.ranks)
    if longest > record.num_steps + 1:  # one more can come of a stop
        yield f"script: its ranks made {record.num_steps} to {longest} steps; the run has those that all have made"
    if len(record.ranks) < record.world_size:
        ranks = listed([str(own.rank) for own in record.ranks])
        noun = "ranks" if len(record.ranks) > 1 else "rank"
        yield f"script.values: the other ranks are taken for copies of {noun} {ranks}"
    alone = not any(own.groups for own in record.ranks)
    if alone and record.world_size > 1:
        yield f"script: its {record.world_size} ranks never communicate, so each trains alone"


def _on_rest(record: Record) -> Iterator[str]:
    """Name the largest call after the last step, if such calls would have added to the bytes."""
    for own in record.ranks:
        if own.rest is None:
            continue
        calls = [[each for each in flattened(pattern) if isinstance(each, Call)] for pattern in own.patterns]
        nbytes = [sum(call.nbytes for call in each) for each in calls]
        if nbytes[own.rest.pattern] > NOTABLE * sum(nbytes[step.pattern] for step in own.steps):
            line = own.lines[max(calls[own.rest.pattern], key=lambda call: call.nbytes).line]
            yield f"script: the calls after its last step are not counted, such as {line.op} at {line.place}"
            return


def _on_memory(scenario: Scenario, record: Record) -> Iterator[str]:
    device = scenario.compute.build().device
    peak = max(own.peak_nbytes or 0 for own in record.ranks)
    if device is not None and device.memory is not None and peak > device.memory:
        yield f"compute: the script's tensors take {peak / 1e9:,.4g} GB per device, which has {device.memory / 1e9:.4g}"
