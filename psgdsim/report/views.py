"""The lines and tables that a run or a sweep prints as."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any, Final

from psgdsim.base.errors import format_count
from psgdsim.base.io.file_list import suppress_unless_damaged
from psgdsim.base.output.display import DisplayBlock, TextTable
from psgdsim.core.metrics.workers import STATISTIC_SUFFIXES
from psgdsim.report.compare.formats import mean_text, setting_names
from psgdsim.report.compare.groups import short_value
from psgdsim.report.compare.ranking import format_setting_names
from psgdsim.report.compare.statistics import MEASURES, mean_interval
from psgdsim.report.compare.steps import STEP_MEASURES, STEP_TIME, UTILISATION
from psgdsim.report.metrics import metric_value
from psgdsim.report.summary import summary_blocks
from psgdsim.report.units import round_long_decimals
from psgdsim.runs.results import StoredRun, load_run
from psgdsim.runs.results.progress import num_models
from psgdsim.runs.sweeps import StoredSweep, outcome
from psgdsim.runs.sweeps.result import resumed_runs
from psgdsim.scenario.sweep import distinguishing_keys

MAX_ROWS: Final = 30
"""Of a longer sweep, only the first and the last rows are shown."""

_HEADERS: Final = {
    "steps": "steps",
    "time [s]": "time",
    STEP_TIME: "time per step",
    UTILISATION: UTILISATION,
    "sent [MB]": "sent",
    "rows/s": "samples/s",
    "test accuracy": "test accuracy",
    "test loss": "test loss",
}


def run_blocks(run: StoredRun) -> Iterator[DisplayBlock]:
    """Yield the summary that `psgdsim run` prints, and the run's error."""
    name = run.summary.get("scenario")
    yield from summary_blocks(run.summary, run.folder, above=[("scenario", name)] if name else [])
    if error := run.summary.get("error"):
        yield f"error: {error['message']}"


def sweep_blocks(sweep: StoredSweep) -> Iterator[DisplayBlock]:
    """Yield a line about a sweep, a table with a row for each run, and the sweep's failures."""
    yield f"{sweep.folder}: {_format_run_counts(sweep)}"
    names = list(sweep.settings)
    keys = distinguishing_keys(list(sweep.settings.values()))
    is_cut = len(names) > MAX_ROWS
    shown = [*names[: MAX_ROWS // 2], *names[-MAX_ROWS // 2 :]] if is_cut else names
    status = dict(zip(names, map(str, sweep.table["status"]), strict=True))
    results = _result_columns([_load_if_completed(sweep, name, status[name]) for name in shown])
    columns = [
        [header, *(round_long_decimals(short_value(sweep.settings[name].get(key, ""))) for name in shown)]
        for key, header in setting_names(keys).items()
    ]
    if "failed" in status.values():
        columns.append(["status", *(status[name] for name in shown)])
    if not (columns or results):
        return
    head, *rows = zip(*columns, *results, strict=True)
    if is_cut:
        rows.insert(MAX_ROWS // 2, ("...",) * len(head))
    yield TextTable(head, rows, num_keys=len(keys) or 1)
    if is_cut:
        yield f"{len(names) - MAX_ROWS} more rows are in to_pandas()"
    if resumed := [folder.name for folder in resumed_runs(sweep)]:
        yield (
            "resumed since the sweep, so sweep.csv and to_pandas() have earlier results: "
            f"{format_setting_names(resumed)}"
        )
    yield from outcome.failure_lines(sweep)


def _format_run_counts(sweep: StoredSweep) -> str:
    num = len(sweep.settings)
    others = {
        "failed": int((sweep.table["status"] == "failed").sum()) if num else 0,
        "not run yet": sweep.num_planned - num,
        "skipped as invalid": len(sweep.refused),
    }
    counts = [f"{count} {state}" for state, count in others.items() if count > 0]
    return ", ".join([format_count(num, "run"), *counts])


def _load_if_completed(sweep: StoredSweep, name: str, status: str) -> StoredRun | None:
    with suppress_unless_damaged():  # the run folder was removed after the sweep
        return load_run(sweep.folder / name) if status == "completed" else None
    return None


def _result_columns(runs: Sequence[StoredRun | None]) -> list[list[str]]:
    """Return the columns, with headers, that have a number for at least one run."""
    cells: dict[str, Callable[[StoredRun], str]] = {}
    if any(run and num_models(run) > 1 for run in runs):
        cells["models"] = lambda run: str(num_models(run))
    cells |= {header: _cell_formatter(name, (MEASURES | STEP_MEASURES)[name]) for name, header in _HEADERS.items()}
    cells |= {
        name: _cell_formatter(name, partial(metric_value, metric=name))
        for run in runs
        if run
        for name in _extra_metrics(run.summary)
    }
    columns = [[header, *(cell(run) if run else "" for run in runs)] for header, cell in cells.items()]
    return [column for column in columns if any(column[1:])]


def _extra_metrics(summary: Mapping[str, Any]) -> list[str]:
    """Return the metrics that a scenario has added, and the training loss if there is no other."""
    names = [name for name in summary.get("metrics", ()) if not name.endswith(STATISTIC_SUFFIXES)]
    return ["train_loss", *names] if summary["final"]["test_loss"] is None else names


def _cell_formatter(name: str, measure: Callable[[StoredRun], float]) -> Callable[[StoredRun], str]:
    def cell(run: StoredRun) -> str:
        value = mean_interval([measure(run)])
        return mean_text(name, value) if value.num else ""

    return cell
