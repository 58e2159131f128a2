"""Numbers of runs that plots, comparisons and reports share: throughput, speed-up, metrics over time."""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Literal, SupportsFloat

from psgdsim.base.errors import PsgdsimError, name_hint
from psgdsim.base.io.model_metadata import is_protected
from psgdsim.base.lazy import np
from psgdsim.base.output.log import logger, warn
from psgdsim.core.columns import ACTIVITIES
from psgdsim.core.metrics.base import RESULT_KEY
from psgdsim.core.privacy import EPSILON_COLUMN
from psgdsim.report.large_models import metric_label_suffix
from psgdsim.report.personal import metric_column
from psgdsim.runs.results import StoredRun, progress
from psgdsim.runs.sweeps.table import added_baselines
from psgdsim.scenario.stored import scenario_data

Quantity = Literal["time", "bytes", "step", "samples", "epsilon"]

METRICS = {"test_accuracy": "test accuracy", "test_loss": "test loss", "train_loss": "training loss"}
"""Columns of `evals.csv` and their labels, the most informative first."""

LOSSES = ("test_loss", "train_loss")


def worker_seconds(result: StoredRun) -> dict[str, float]:
    """Return the mean time that a worker has spent on each activity [s]; servers do not count."""
    summary = result.summary
    if is_protected(summary):
        return dict.fromkeys(ACTIVITIES, math.nan)
    return dict(summary.get("worker_seconds") or summary["seconds"])


def rows_per_second(result: StoredRun, *, all_models: bool = True) -> float:
    """Return a run's throughput in training samples per second (virtual time in `sim`, wall time in `real`).

    A sample counts once per step, however many ranks computed it.

    Args:
        result: a run of at least one step that took time.
        all_models: whether to add up the samples of all models, if the run trains several. Tables and plots show the
            throughput of one model.

    Raises:
        PsgdsimError: the run has no step, took no time, or did not record its samples.
    """
    steps, time = result.summary["steps"], result.summary["time_s"]
    if not steps or not time:
        raise PsgdsimError(f"{result.folder}: {steps} steps in {time} s: expected at least one step that takes time")
    samples = progress.trained_samples(result)
    if samples is None:
        raise PsgdsimError(f"{result.folder}: the run did not record its samples; run it again to get its throughput")
    return float(samples / time / (1 if all_models else progress.num_models(result)))


def speedups(
    runs: Sequence[StoredRun], baseline: StoredRun | None = None, *, all_models: bool = False
) -> dict[int, float]:
    """Return the speed-up of each run: the throughput relative to a single rank.

    Args:
        runs: one run per world size. A fixed global batch gives strong scaling; a fixed batch per rank gives weak
            scaling.
        baseline: the single-rank run; by default taken from `runs`, or else the baseline added by the sweep.
        all_models: whether to add up the samples of all models that a run trains; by default only one model counts.

    Returns:
        world size -> speed-up, in the order of the world sizes.

    Raises:
        PsgdsimError: there is no run of one rank to compare with, or two runs have the same world size.
    """
    by_size: dict[int, StoredRun] = {}
    for result in sorted(runs, key=lambda result: int(result.summary["world_size"])):
        size = result.summary["world_size"]
        if size in by_size:
            raise PsgdsimError(
                f"two runs of world size {size}, {by_size[size].folder} and {result.folder}; expected one of each"
            )
        by_size[size] = result
    reference = baseline or by_size.get(1) or next(iter(added_baselines(runs)), None)
    if reference is None or reference.summary["world_size"] != 1:
        raise PsgdsimError(f"speed-up compares with one rank; got runs of world size {list(by_size)} and no baseline")
    unit = rows_per_second(reference)
    return {size: rows_per_second(result, all_models=all_models) / unit for size, result in by_size.items()}


def metric_label(metric: str, results: Iterable[StoredRun] = ()) -> str:
    """Return the label that plots and tables give a metric of the given runs."""
    return METRICS.get(metric, metric) + metric_label_suffix(result.summary for result in results)


def added_metrics(results: Iterable[StoredRun]) -> list[str]:
    """Return the columns of `evals.csv` that the runs' scenarios have added."""
    return list(dict.fromkeys(name for result in results for name in result.summary.get("metrics", ())))


def recorded_metrics(results: Iterable[StoredRun]) -> list[str]:
    """Return the columns of `steps.csv` that can be used like a metric."""
    return list(dict.fromkeys(name for result in results for name in progress.step_metrics(result)))


def is_evaluated(results: Iterable[StoredRun], metric: str) -> bool:
    """Whether a metric is a column of `evals.csv` in any of the runs, rather than of `steps.csv`."""
    return metric in METRICS or metric in added_metrics(results)


def is_minimised(results: Iterable[StoredRun], metric: str) -> bool:
    """Whether smaller values of a metric are better, as is assumed for the values that strategies record."""
    goals = (result.summary.get("metrics", {}).get(metric) for result in results)
    return metric not in ("test_accuracy", "test_accuracy_mean") and "max" not in goals


def metric_value(result: StoredRun, metric: str) -> float:
    """Return the final value of a metric, or the mean over the steps of a recorded value; NaN if there is none."""
    metric = metric_column(result, metric)
    if is_evaluated([result], metric):
        value = result.summary["final"].get(metric)
        return math.nan if value is None else float(value)
    values = metric_over(result, metric, "step")[1]
    return float(values.mean()) if len(values) else math.nan


def best_value(result: StoredRun, metric: str) -> float:
    """Return the best value that a metric had during a run; NaN if there is none."""
    best = np.fmin if is_minimised([result], metric) else np.fmax
    return float(best.reduce(metric_over(result, metric, "step")[1], initial=math.nan))


def scenario_target(results: Iterable[StoredRun]) -> tuple[str, float] | None:
    """Return the metric and the value at which all runs' scenarios stop; None without a common target."""
    targets: set[tuple[str, float] | None] = set()
    for result in results:
        if is_protected(result.summary):  # its time to the target is not known
            return None
        data = scenario_data(result.folder)
        accuracy = "test_accuracy_mean" if data.get("strategy", {}).get("local_parameters") else "test_accuracy"
        target = data.get("target") or {"metric": accuracy, "value": data.get("target_accuracy")}
        is_budget = target["metric"] == EPSILON_COLUMN and data.get("strategy", {}).get("privacy") is not None
        targets.add(None if is_budget or target["value"] is None else (str(target["metric"]), float(target["value"])))
    return targets.pop() if len(targets) == 1 else None


def first_metric(results: Collection[StoredRun], among: Iterable[str] = METRICS) -> str | None:
    """Return the first metric in `among` for which any of the runs has a value."""

    def has_metric(result: StoredRun, metric: str) -> bool:
        if not is_evaluated([result], metric):
            return metric in recorded_metrics([result]) and bool(np.isfinite(result.steps[metric]).any())
        return result.summary["final"].get(metric) is not None or any(map(math.isfinite, result.evals.get(metric, ())))

    return next((metric for metric in among if any(has_metric(result, metric) for result in results)), None)


def check_target(target: object, metric: str | None) -> None:
    """Raise `PsgdsimError` unless a target is a number, and warn of a test accuracy that looks like a percentage."""
    if target is None:
        return
    if not isinstance(target, SupportsFloat):
        raise PsgdsimError(f"target: expected a number, such as 0.9; got {target!r}")
    if metric in (None, "test_accuracy") and float(target) > 1:
        warn("suspect-target", f"target: no run reaches {float(target):g}, because a test accuracy is from 0 to 1")


def require_metric(results: Collection[StoredRun], metric: str, instead: str) -> None:
    """Raise `PsgdsimError` if no run has the metric; the message suggests `instead` if the runs have a loss."""
    if not results or first_metric(results, [metric]) is not None:
        return
    if metric in METRICS:
        why = f"have only a loss: use {instead}" if first_metric(results) else "have no evaluation with numbers"
        raise PsgdsimError(f"expected runs with a {METRICS[metric]}; these {why}")
    known = [*METRICS, *added_metrics(results), *recorded_metrics(results)]
    why = "it is empty in all of them" if metric in known else name_hint(metric, known)
    raise PsgdsimError(f"expected runs with the metric {metric!r} in evals.csv or steps.csv; {why}")


def middle_run(results: Sequence[StoredRun], metric: str) -> StoredRun:
    """Return the run with the median final value of a metric, so that the plotted curve is an actual run."""

    def merit(result: StoredRun) -> float:
        value = metric_value(result, metric)
        if math.isnan(value):
            return -math.inf
        return -value if is_minimised(results, metric) else value

    return sorted(results, key=merit)[len(results) // 2]


def metric_over(result: StoredRun, metric: str, x: Quantity) -> tuple[np.ndarray, np.ndarray]:
    """Return the quantity and the metric at each evaluation, or a recorded value's mean in each step."""
    metric = metric_column(result, metric)
    steps, times, values = (_evaluation_series if is_evaluated([result], metric) else _step_series)(result, metric)
    if x == "step":
        return steps, values
    if x == "time" or not len(steps):
        return times, values
    if x == "epsilon":
        return _metric_vs_epsilon(result, steps, values)
    if is_protected(result.summary):  # it saves neither samples nor bytes
        return np.full(len(steps), np.nan), values
    if x == "samples":
        return _samples_until(result, steps, times), values
    return _bytes_until(result, steps, times) / 1e6, values


def _bytes_until(result: StoredRun, steps: np.ndarray, times: np.ndarray) -> np.ndarray:
    """Return the bytes that all ranks have sent until each evaluation."""
    rows = result.steps
    if (traced := _traced_rank_mask(rows)) is not None:  # assume that the others send at the same pace
        sent = np.interp(steps, rows["step"][traced], rows["bytes"][traced], 0) / max(1, rows["bytes"][traced].max())
        return np.asarray(sent * result.summary["bytes"]["total"])
    return progress.cumulative_bytes(result, steps, times)


def untraced_notes(results: Iterable[StoredRun]) -> list[str]:
    """Return a note if `metric_over` has to estimate the bytes and samples of any of the runs."""
    if all(_traced_rank_mask(result.steps) is None for result in results):
        return []
    return [
        "with trace: off, the bytes and samples before a run's end are estimated from one rank's pace; "
        "trace: steps counts them"
    ]


def _metric_vs_epsilon(result: StoredRun, steps: np.ndarray, values: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Return the epsilon and the metric's value at each step that was evaluated with a finite epsilon."""
    evaluated, _, epsilons = _evaluation_series(result, EPSILON_COLUMN)
    has_number = np.isfinite(epsilons)
    _, value_indices, epsilon_indices = np.intersect1d(steps, evaluated[has_number], return_indices=True)
    return epsilons[has_number][epsilon_indices], values[value_indices]


def require_quantity(results: Mapping[str, Sequence[StoredRun]], x: Quantity) -> None:
    """Raise `PsgdsimError` if no setting can be drawn over a quantity."""
    if x == "epsilon":
        _require_epsilon(results)
    elif x != "step" and has_protected(runs[0] for runs in results.values()):
        raise PsgdsimError(f"x: a real private run records no {x}; draw it over steps or epsilon")


def has_protected(results: Iterable[StoredRun]) -> bool:
    """Whether any run is a real private one, which saves no times, bytes or losses."""
    return any(is_protected(result.summary) for result in results)


def _require_epsilon(results: Mapping[str, Sequence[StoredRun]]) -> None:
    """Raise `PsgdsimError` if no setting has an epsilon; log the settings that have none."""
    lacking = [name for name, runs in results.items() if not runs[0].summary.get("privacy", {}).get("noise")]
    if len(lacking) == len(results):
        raise PsgdsimError("x: expected runs with noise in strategy.privacy to draw over epsilon; these have none")
    if lacking:
        logger.info(f"without noise there is no epsilon, so this is not drawn: {'; '.join(lacking)}")


def _samples_until(result: StoredRun, steps: np.ndarray, times: np.ndarray) -> np.ndarray:
    """Return one model's cumulative samples at each step, without redundant or dropped samples."""
    total, rows = progress.trained_samples(result), result.steps
    if total is None:
        raise PsgdsimError(f"{result.folder}: the run did not record its samples; run it again to plot over them")
    share: np.ndarray = steps / max(1, result.summary["steps"])
    if "samples" in rows and len(rows["step"]) and _traced_rank_mask(rows) is None:
        counts = np.bincount(progress.model_steps(result, steps, times), np.nan_to_num(rows["samples"]), len(steps) + 1)
        share = share[-1] * counts[:-1].cumsum() / counts[:-1].sum() if counts[:-1].any() else share
    return np.asarray(total / progress.num_models(result) * share)


def _evaluation_series(result: StoredRun, metric: str) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
    """Return the steps, the times [s] and the values of the evaluations; see `result_metrics`."""
    evals = progress.evals_with(result, metric)
    order = np.argsort(evals["step"], kind="stable")
    if RESULT_KEY in evals:
        order = order[evals[RESULT_KEY][order] == 1]
    steps, starts, counts = np.unique(evals["step"][order], return_index=True, return_counts=True)
    column = evals[metric][order] if metric in evals else np.full(len(order), math.nan)
    return steps, np.maximum.reduceat(evals["time"][order], starts), np.add.reduceat(column, starts) / counts


def _step_series(result: StoredRun, name: str) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
    """Return the steps, the times [s] and the means over ranks of the steps that have a recorded value."""
    if name not in recorded_metrics([result]) or not len(result.steps[name]):
        return np.zeros(0, int), np.zeros(0), np.zeros(0)
    steps, times = progress.step_times(result)
    values = progress.step_means(result, name, progress.model_steps(result, steps, times), len(steps))
    is_known = np.isfinite(values)
    return steps[is_known], times[is_known], values[is_known]


def _traced_rank_mask(rows: Mapping[str, np.ndarray]) -> np.ndarray | None:
    """Return a mask of the rows of the one rank whose steps `trace: off` keeps; None for other runs."""
    ranks, counts = np.unique(rows["rank"], return_counts=True)
    if (counts > 1).sum() != 1:
        return None
    traced = rows["rank"] == ranks[counts.argmax()]
    return traced if (rows["step"][~traced] > 1).any() else None
