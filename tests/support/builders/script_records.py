"""Records of scripts, written by hand, and the runs that time them. Nothing here needs PyTorch."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import psgdsim
from builders.scenarios import star
from psgdsim.scenario.script import TIME_KEYS_OF_SCRIPT
from psgdsim.scripts import record as records
from psgdsim.scripts.record import (
    Call,
    Compute,
    Entry,
    LoggedMetrics,
    RankRecord,
    RecordedGroup,
    RecordedStep,
    ScriptRecord,
    SourceLine,
    flatten_entries,
)

SCRIPTS = Path(__file__).parents[1] / "scripts"

MB = 1_000_000
"""It takes 1 s on the links of `ON_A_STAR` [byte]."""

ON_A_STAR: dict[str, Any] = {
    "name": "script",
    "topology": star("1 MB/s", "0 s"),
    "network": {"tcp": "none"},
    "compute": {"kind": "flops", "rate": "1 GFLOP/s"},
}

LINES = [
    SourceLine("all_reduce", "train.py:10", "loss.backward()"),
    SourceLine("all_gather", "train.py:20", "gather()"),
]


def work(seconds: float) -> Compute:
    """Return a computation that takes this long with the `compute` of `ON_A_STAR`."""
    return Compute(round(seconds * 1e9), 0, 0, 1)


def call(op: Any, nbytes: int, *, group: int = 0, line: int = 0, **others: Any) -> Call:
    return Call(op, group, nbytes, 4, line, **others)


def rank_record(
    rank: int,
    steps: Sequence[Sequence[Entry]],
    groups: Sequence[Sequence[int]],
    *,
    setup: Sequence[Entry] = (),
    logged: Sequence[LoggedMetrics] = (),
    loads: Sequence[float] = (),
) -> RankRecord:
    """Return a rank's record. Its loss in step n is (rank + 1) / n, and each computation is measured as 0.5 s."""
    patterns = list(dict.fromkeys(map(tuple, steps)))
    made = []
    for number, entries in enumerate(steps, 1):
        seconds = [0.5 for entry in flatten_entries(entries) if isinstance(entry, Compute)]
        made.append(
            RecordedStep(
                patterns.index(tuple(entries)), float(number), seconds, [(rank + 1) / number], samples=8, loads=[*loads]
            )
        )
    named = [RecordedGroup(str(i), tuple(ranks)) for i, ranks in enumerate(groups)]
    return RankRecord(rank, named, LINES, patterns, list(setup), made, list(logged), device="cpu")


def record_of(*ranks: RankRecord) -> ScriptRecord:
    return ScriptRecord(
        world_size=len(ranks), has_values=True, torch="2", ranks=list(ranks), copies=[*range(len(ranks))]
    )


def alike(world_size: int, entries: Sequence[Entry], *, steps: int = 1, **others: Any) -> ScriptRecord:
    """Return the record of ranks that all do the same in each step, in one group."""
    return record_of(
        *(rank_record(rank, [entries] * steps, [range(world_size)], **others) for rank in range(world_size))
    )


def scenario_of(record: ScriptRecord, folder: Path, **changes: Any) -> dict[str, Any]:
    """Write a record beside a folder, and return a scenario that times it; `backend` and `chunk` are its script's."""
    source = folder.with_name(f"{folder.name}-record")
    source.mkdir(exist_ok=True)
    records.write(record, source)
    script = {"record": str(source), **{key: changes.pop(key, None) for key in TIME_KEYS_OF_SCRIPT}}
    return ON_A_STAR | {"world_size": record.world_size, "script": script} | changes


def run_record(record: ScriptRecord, folder: Path, **changes: Any) -> psgdsim.RunResult:
    return psgdsim.run(scenario_of(record, folder, **changes), out=folder, quiet=True)


def script_scenario(file: str | Path, *args: Any, values: bool = True, **changes: Any) -> dict[str, Any]:
    """Return a scenario that runs one of `SCRIPTS`, or another file, on two A100."""
    return {
        "name": "script",
        "world_size": 2,
        "script": {"path": str(SCRIPTS / file), "args": [*args], "values": values},
        "topology": star("100 Mbit/s", "1 ms"),
        "compute": {"kind": "flops", "device": "a100"},
    } | changes


def printed(run: psgdsim.RunResult, rank: int) -> str:
    return (run.folder / "output" / f"rank_{rank}.txt").read_text(encoding="utf-8")
