"""The tables of a run up to 0.27. No list has their checksums, so they are checked against the summary."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

from psgdsim.base.io.file_list import DamagedFile, read_list
from psgdsim.base.io.files import read_json_object
from psgdsim.base.io.model_metadata import is_protected
from psgdsim.base.lazy import np
from psgdsim.runs.migrate.summaries import ScenarioReader, is_of_first_releases

_NUMERIC_COLUMNS: Final = {
    "steps.csv": ("rank", "step", "time", "loss", "bytes"),
    "evals.csv": ("time", "step", "train_loss", "test_loss", "test_accuracy"),
    "worker_evals.csv": ("time", "step", "worker"),
    "links.csv": ("nbytes", "utilisation"),
    "link_series.csv": ("start", "end", "nbytes", "utilisation"),
}
"""Columns that every release has written."""


def upgrade_table(path: Path, table: dict[str, np.ndarray], read_scenario: ScenarioReader) -> dict[str, np.ndarray]:
    """Return a run's table in today's form; raise `DamagedFile` if it is not the one that was written."""
    if path.name in read_list(path.parent):
        return table
    summary = read_json_object(path.with_name("summary.json"))
    _check_table(path, table, summary)
    if path.name == "steps.csv" and is_of_first_releases(summary):
        # Only a strategy could record a column of that name then, and with a meaning of its own.
        return {"recorded_samples" if name == "samples" else name: column for name, column in table.items()}
    if path.name == "evals.csv" and "is_result" not in table and "model" in table and table["model"].any():
        return _with_result_column(table, read_scenario(path.parent))
    return table


def _with_result_column(evals: dict[str, np.ndarray], scenario: Mapping[str, Any]) -> dict[str, np.ndarray]:
    """Mark the learning rate with the lowest training loss in each evaluation; otherwise all models are seeds."""
    rates = scenario.get("strategy", {}).get("learning_rates")
    if not rates:
        return evals
    rate_of_row, is_result = np.take(rates, evals["model"]), np.zeros(len(evals["step"]), int)
    for step in np.unique(evals["step"]):
        groups = [(evals["step"] == step) & (rate_of_row == rate) for rate in rates]
        losses = np.nan_to_num([evals["train_loss"][rows].mean() for rows in groups], nan=np.inf)
        is_result[groups[losses.argmin()]] = 1
    return evals | {"is_result": is_result}


def _check_table(path: Path, table: Mapping[str, np.ndarray], summary: Mapping[str, Any]) -> None:
    """Raise `DamagedFile` if a table cannot be the one that was written with a summary."""
    for name in _NUMERIC_COLUMNS[path.name]:
        if name not in table or table[name].dtype.kind not in "if":
            raise DamagedFile(path, f"expected a column {name} of numbers, with commas between the cells")
    if "step" in table and not (np.diff(table["step"], prepend=0) >= 0).all():
        raise DamagedFile(path, "expected a step in each row, and the rows in the order of steps")
    if path.name == "evals.csv" and not is_protected(summary) and not np.isfinite(table["time"]).all():
        raise DamagedFile(path, "expected a time in each row")
    if path.name == "link_series.csv" and len(set(np.unique(table["name"], return_counts=True)[1])) > 1:
        raise DamagedFile(path, "cut off: expected the same number of rows for each link")
    if summary.get("status") == "completed" and (lacking := _lacking_rows(path.name, table, summary)):
        raise DamagedFile(path, f"cut off or changed: expected {lacking}, as in summary.json")


def _lacking_rows(name: str, table: Mapping[str, np.ndarray], summary: Mapping[str, Any]) -> str | None:
    """Describe the rows that the summary refers to and the table lacks, if any."""
    if name in ("steps.csv", "worker_evals.csv") and table["step"].max(initial=0) < summary["steps"]:
        return f"rows up to step {summary['steps']}"
    if name == "evals.csv":
        last = summary.get("models", [summary["final"]])[-1]
        final = {key: value for key, value in last.items() if key in table and value is not None}
        return next((f"a last {key} of {value}" for key, value in final.items() if value not in table[key]), None)
    if name == "links.csv":
        return next((f"the link {link}" for link in summary.get("links", ()) if link not in table["name"]), None)
    return None
