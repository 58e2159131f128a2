"""The folder of a run of two ranks and three steps, written by hand: tests that only read one need not wait for one."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

from psgdsim.base.io import file_list
from psgdsim.base.io.csv_files import rows_to_csv
from psgdsim.core.columns import STEP_COLUMNS
from psgdsim.runs.results.summary import EVAL_COLUMNS

EARLIER_VERSION = "0.27.0"

SCENARIO = """\
name: by_hand
world_size: 2
model: {kind: mlp, hidden: [8, 8]}
data: {kind: digits}
batch_size: 4
optimizer: {kind: sgd, learning_rate: 0.1}
strategy: {kind: all_reduce, algorithm: ring}
topology: {kind: star, bandwidth: 1 Gbit/s, latency: 1 ms}
max_steps: 3
max_time: null
"""
STEPS = [(rank, step, step + 0.1 * rank, rank + 1 / step, 100 * step, 0, 0.5, 0, 0.25, 0.25) for step in (1, 2, 3)
         for rank in (0, 1)]  # fmt: skip
EVALS = [(0.0, 0, 0, 2.5, 2.5, 0.1), (3.1, 3, 0, 0.5, 0.75, 0.9)]
SUMMARY: dict[str, Any] = {
    "status": "completed", "mode": "sim", "scenario": "by_hand", "seed": 1, "world_size": 2, "steps": 3, "time_s": 3.1,
    "wall_s": 0.5, "bytes": {"sent": [300, 300], "total": 600}, "links": {},
    "final": {"train_loss": 0.5, "test_loss": 0.75, "test_accuracy": 0.9},
    "seconds": {"compute": 1.5, "encode": 0.0, "transfer": 0.75, "wait": 0.75}, "staleness": {"mean": 0, "max": 0},
}  # fmt: skip


def accept_edits(folder: Path) -> None:
    """List the files of a run as they are now, so that a test's edits do not count as damage."""
    names = {*file_list.read_list(folder), *(path.name for path in folder.iterdir() if path.is_file())}
    file_list.list_files(folder, names - {file_list.FILE})


def backdate(run: Path, **changes: float) -> None:
    """Make a run look like one of an earlier release, with some other entries in its summary."""
    identity = json.loads((run / "fingerprint.json").read_bytes())
    (run / "fingerprint.json").write_text(json.dumps(identity | {"version": EARLIER_VERSION}))
    if (run / "summary.json").exists():  # a killed run has none
        summary = json.loads((run / "summary.json").read_bytes())
        summary["versions"]["psgdsim"] = EARLIER_VERSION
        (run / "summary.json").write_text(json.dumps(summary | changes))
        accept_edits(run)


def write_run(folder: Path, **summary: Any) -> Path:
    """Write such a run folder, its summary with some changes."""
    folder.mkdir()
    links = "name,nbytes,utilisation,queue_mean,queue_max\nhost0.up,300,0.5,0,1\n"
    texts = {
        "scenario.yaml": SCENARIO,
        "steps.csv": rows_to_csv(STEP_COLUMNS, STEPS),
        "evals.csv": rows_to_csv(EVAL_COLUMNS, EVALS),
        "links.csv": links,
        "link_series.csv": "start,end,name,nbytes,utilisation\n0.0,3.1,host0.up,300,0.5\n",
        "summary.json": json.dumps({**SUMMARY, **summary}),
    }
    for name, text in texts.items():
        (folder / name).write_text(text, encoding="utf-8")
    return folder
