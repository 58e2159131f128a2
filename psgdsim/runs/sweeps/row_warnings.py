"""Warn about rows of a sweep that are not the experiment that their names suggest."""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from psgdsim.base.errors import format_list
from psgdsim.base.grouping import group_pairs
from psgdsim.base.output.diagnostics import Diagnostic, with_code
from psgdsim.runs.results.backup import read_summary
from psgdsim.runs.sweeps.outcome import format_setting
from psgdsim.runs.sweeps.plan import SweepJob
from psgdsim.scenario.schema import TIME_KEYS
from psgdsim.scenario.sweep import distinguishing_keys

MAX_WARNINGS: Final = 3
"""The most warnings about rows that are one experiment."""


def row_warnings(jobs: Sequence[SweepJob], folder: Path) -> list[Diagnostic]:
    """Return the warnings about a sweep's ended jobs."""
    return list(with_code("same-experiment", [*dict.fromkeys(_duplicate_rows(jobs, folder))][:MAX_WARNINGS]))


def _duplicate_rows(jobs: Sequence[SweepJob], folder: Path) -> Iterator[str]:
    for group in group_pairs((_experiment_key(job, folder), job) for job in jobs).values():
        keys = distinguishing_keys([job.settings for job in group])
        if len(group) > 1 and keys:
            rows = [format_setting({key: job.settings[key] for key in keys if key in job.settings}) for job in group]
            reason = "the same scenario" if len({job.key for job in group}) == 1 else "exactly the same results"
            yield f"the rows {format_list(rows, 4, '; ')} are one experiment: they have {reason}"


def _experiment_key(job: SweepJob, folder: Path) -> str:
    """Return a text that is equal for two jobs with one scenario, or whose different settings have had no effect."""
    summary = read_summary(folder / job.name)
    if summary.get("status") != "completed" or not summary.get("params_sha256"):
        return job.key
    timing = {key: value for key, value in json.loads(job.text).items() if key in TIME_KEYS}
    seconds = summary["time_s"] if summary["mode"] == "sim" else None
    results = summary["params_sha256"], summary["final"], summary["steps"], summary["bytes"]["total"], seconds
    return json.dumps([job.resolved.seed, timing, results])
