"""The tables of a run as one point per step."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from itertools import groupby
from operator import itemgetter
from typing import TYPE_CHECKING

import numpy as np

from psgdsim.runs.results import StoredRun, progress
from psgdsim.runs.results.summary import final_metrics

if TYPE_CHECKING:
    from psgdsim.runs.tracking.trackers import MetricPoint


def last_complete_step(run: StoredRun) -> int:
    """Return the last step that all workers finished; a worker silent for half of the run's time counts as lost."""
    if not progress.is_lock_step(run):
        return int(progress.step_times(run)[0].max(initial=0))
    last, ends = np.zeros((2, run.summary["world_size"]))
    ranks = run.steps["rank"].astype(int)  # an empty column has another type
    is_worker = ranks < len(last)
    for known, column in ((last, "step"), (ends, "time")):
        np.maximum.at(known, ranks[is_worker], run.steps[column][is_worker])
    return int(last[ends >= ends.max() / 2].min())


def points(run: StoredRun, *, has_bytes: bool = True) -> list[MetricPoint]:
    """Return one point per step of the evaluated model, at that step's completion time.

    A point holds the `step_means` of each column of `steps.csv`, the best model's evaluation, and the bytes sent
    by all ranks so far. If ranks count steps independently, a point covers the rows that ended since the previous
    point. Unknown and non-finite values are omitted, and so are bytes unless `steps.csv` has the rows of all ranks
    (`has_bytes`).
    """
    steps, times = progress.step_times(run)
    places = progress.model_steps(run, steps, times)
    columns = {"time_s": times, **({"bytes": progress.cumulative_bytes(run, steps, times)} if has_bytes else {})}
    columns |= {name: progress.step_means(run, name, places, len(steps)) for name in sorted(progress.step_metrics(run))}
    evaluations = dict(_metrics_by_step(run.evals))
    series: list[MetricPoint] = []
    for step, *values in zip(steps.tolist(), *(column.tolist() for column in columns.values()), strict=True):
        point = {"step": step, **dict(zip(columns, values, strict=True)), **evaluations.get(step, {})}
        series.append({name: value for name, value in point.items() if np.isfinite(value)})
    return series


def _metrics_by_step(evals: Mapping[str, np.ndarray]) -> Iterator[tuple[int, dict[str, float]]]:
    """Yield each step that was evaluated, with the metrics of its result."""
    rows = (dict(zip(evals, row, strict=True)) for row in zip(*(c.tolist() for c in evals.values()), strict=True))
    for step, models in groupby(rows, itemgetter("step")):
        model_rows = [
            {**row, "test_accuracy": row["test_accuracy"] if row["test_accuracy"] >= 0 else None} for row in models
        ]
        metrics = {name: value for name, value in final_metrics(model_rows).items() if value is not None}
        yield step, {"time_s": model_rows[0]["time"], **metrics}
