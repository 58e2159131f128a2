"""Runs that take their values from another run, and the comparison of whole run folders."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from psgdsim import scenario
from psgdsim.base.io import file_list
from psgdsim.runs.execute import execute, prepare
from psgdsim.runs.folder import RunStart
from psgdsim.runs.results import StoredRun
from psgdsim.runs.reused_run import ReusedRun, TaskCache

OWN_KEYS = ("wall_s", "compile_s", "values_from", "ways")
OWN_FILES = ("summary.json", "params.npz", file_list.FILE)


def retimed(settings: dict[str, Any], source: Path, out: Path, cache: TaskCache | None = None) -> StoredRun:
    """Run a scenario as a sweep does when the run in `source` differs from it only in its clock."""
    resolved, written = scenario.read_as_written(settings)
    start = RunStart(written, reused_run=ReusedRun(source), cache=cache)
    with prepare(resolved, "sim", start) as prepared:
        return execute(prepared, out, start)


def assert_same_results(got: StoredRun, expected: StoredRun) -> None:
    def files(run: StoredRun) -> dict[str, bytes]:
        found = {file.relative_to(run.folder).as_posix(): file for file in run.folder.rglob("*") if file.is_file()}
        return {name: file.read_bytes() for name, file in found.items() if name not in OWN_FILES}

    summaries = [{key: value for key, value in run.summary.items() if key not in OWN_KEYS} for run in (got, expected)]
    assert summaries[0] == summaries[1]
    first, second = files(got), files(expected)
    assert [name for name in first | second if first.get(name) != second.get(name)] == []
    assert list(got.params) == list(expected.params)


def way_of_values(summary: dict[str, Any]) -> str:
    """Return a run's engine, or `tape` for the event-driven engine on a tape."""
    return "tape" if summary["engine"] == "event-driven" and "tape" in summary["ways"] else summary["engine"]
