"""A run's progress in samples and bytes, whether or not the ranks are in lock step."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

from psgdsim.base.lazy import np
from psgdsim.core.columns import NON_METRIC_COLUMNS
from psgdsim.scenario.stored import scenario_data

if TYPE_CHECKING:
    from psgdsim.core.trace import Outcome, RankReport
    from psgdsim.runs.results.read import StoredRun
    from psgdsim.scenario.experiment import Experiment

CALIBRATIONS: Final = "calibrations.txt"
"""The file that lists the calibrations of a `psgdsim fidelity` sweep."""


def step_metrics(run: StoredRun) -> list[str]:
    """Return the columns of `steps.csv` that can be averaged over ranks."""
    return [name for name, column in run.steps.items() if column.dtype.kind in "iuf" and name not in NON_METRIC_COLUMNS]


def count_samples(experiment: Experiment, outcome: Outcome, steps: int, models: int) -> int:
    """Return the training samples that the workers have computed gradients on by the time of the final model.

    A sample counts once for each model that uses it, even if several workers compute the sample. Only the last row of
    each rank is read, so the result is the same at every level of `trace`.
    """
    counted = _reported_samples(outcome)
    if _has_unused_gradients(experiment, outcome):
        return min(counted, steps * experiment.task.global_rows * models)
    if any(report.rows and report.rows[-1].get("dropped") for report in outcome.reports):
        return _cap_to_used_samples(experiment, counted, steps)
    return round(counted / experiment.redundancy)


def _reported_samples(outcome: Outcome) -> int:
    """Return the samples of all ranks, including lost ranks, minus samples known to be dropped by a server."""
    shares = _used_shares(outcome)
    total = float(outcome.lost_samples)
    total += sum(row.get("samples", 0) * shares.get(row["rank"], 1) for row in outcome.lost_rows)
    for report in outcome.reports:
        total += report.samples * shares[report.rank] if report.rank in shares else _samples_until(report, outcome.time)
    return round(total)


def used_gradients(outcome: Outcome, world_size: int) -> dict[float, float]:
    """Return the number of the workers' gradients or updates that the model got, for each staleness."""
    shares = _used_shares(outcome)
    counts = defaultdict[float, float](float)
    for report in outcome.reports:
        if report.rank < world_size:
            for staleness, count in report.staleness.items():
                counts[staleness] += count * shares.get(report.rank, 1)
    return counts


def _used_shares(outcome: Outcome) -> dict[int, float]:
    """Return the share of each worker's work that a server has used, if a server counts that share."""
    work = {worker: counts for report in outcome.reports for worker, counts in report.work.items()}
    return {worker: used / received for worker, (received, used) in work.items() if received}


def _cap_to_used_samples(experiment: Experiment, counted: int, steps: int) -> int:
    """Cap the count at the samples in a server's updates; the last update may extend past the last step."""
    declared = experiment.strategy.steps
    if declared.has_epochs or declared.num_updates is None:
        return counted
    per_step = declared.num_updates(experiment.world_size)
    num_updates = math.ceil(round(steps * per_step, 6))
    return min(counted, round(num_updates / per_step * experiment.task.global_rows))


def _has_unused_gradients(experiment: Experiment, outcome: Outcome) -> bool:
    """Whether the number of unused gradients is unknown, so that a step counts at most one global batch per model."""
    strategy = experiment.strategy
    if strategy.steps.has_epochs:
        return False
    num_updates = strategy.steps.num_updates
    applies_each_gradient = num_updates is not None and num_updates(experiment.world_size) == experiment.world_size
    if (experiment.is_server_driven and applies_each_gradient) or experiment.has_undeclared_redundancy(outcome):
        return True
    if experiment.leading_server(outcome.reports) is not None:
        return True
    return experiment.redundancy > 1 and not strategy.is_lock_step  # slow workers abandon their copies


def _samples_until(report: RankReport, time: float) -> float:
    """Return a rank's sample count at `time` [s], interpolated linearly if the rank computed for longer."""
    end = report.rows[-1]["time"] - report.rows[-1]["transfer_s"] if report.rows else 0.0
    return report.samples * time / end if end > time else report.samples


def is_emulated(run: StoredRun) -> bool:
    """Whether real mode is set to emulate the links and compute times of a run's scenario."""
    return bool(scenario_data(run.folder).get("real", {}).get("emulate", "none") != "none")


def is_calibrated(run: StoredRun) -> bool:
    """Whether a real run is in a `psgdsim fidelity` sweep, whose scenario describes the actual machines."""
    return (run.folder.resolve().parent / CALIBRATIONS).exists()


def num_models(run: StoredRun) -> int:
    """Return the number of models that a run trains at once."""
    return int(run.summary.get("num_models", 1))


def model_period(run: StoredRun) -> int:
    """Return the most steps between two changes of a run's scored model; 0 if it changes between steps too."""
    return int(run.summary.get("model_period", 1))


def evals_with(run: StoredRun, metric: str) -> Mapping[str, np.ndarray]:
    """Return the columns of `evals.csv`; for a metric of the training samples, without the brief evaluations."""
    evals = run.evals
    if not (metric.startswith("train_") and metric in evals):
        return evals
    is_brief = np.isnan(evals[metric]) & np.isfinite(evals["test_loss"])
    return {name: column[~is_brief] for name, column in evals.items()}


def trained_samples(run: StoredRun) -> float | None:
    """Return a run's training samples, summed over all models; None if the summary lacks the count."""
    samples = run.summary.get("samples")
    return None if samples is None else float(samples)


def is_lock_step(run: StoredRun) -> bool:
    """Whether all ranks of a run count the same steps."""
    if "is_lock_step" in run.summary:  # the status of an unfinished run
        return bool(run.summary["is_lock_step"])
    return "histogram" not in run.summary.get("staleness", {})  # only ranks that run freely have one


def step_times(run: StoredRun) -> tuple[np.ndarray, np.ndarray]:
    """Return the steps of the evaluated model and their completion times [s]; times never decrease."""
    rows, evals = run.steps, run.evals
    first = run.summary["world_size"] if "num_servers" in run.summary and not is_lock_step(run) else 0
    first = run.summary.get("leading_server", first)
    counting = np.flatnonzero(rows["rank"] >= first)
    counting = counting[np.argsort(rows["rank"][counting], kind="stable")]
    steps, places = np.unique(np.concatenate([evals["step"], rows["step"][counting]]), return_index=True)
    times = np.concatenate([evals["time"], rows["time"][counting]])[places].astype(float)
    is_evaluated = places < len(evals["step"])
    next_evaluation = np.minimum.accumulate(np.where(is_evaluated, times, np.inf)[::-1])[::-1]
    return steps.astype(int), np.minimum(np.maximum.accumulate(times), np.where(is_evaluated, times, next_evaluation))


def model_steps(run: StoredRun, steps: np.ndarray, times: np.ndarray) -> np.ndarray:
    """Map each row of `steps.csv` to the index of the matching model step, or else to `len(steps)`.

    `steps` are steps of the model, ascending, and `times` their completion times [s].
    """
    rows = run.steps
    if not is_lock_step(run):
        return np.searchsorted(times, rows["time"])
    places = np.searchsorted(steps, rows["step"])
    is_elastic = "members" in rows and ("membership" in run.summary or "versions" not in run.summary)  # or unfinished
    if "incarnation" in rows and not is_elastic:  # a rank that was restarted counts from 1 again
        return np.where(rows["incarnation"] > 1, np.searchsorted(times, rows["time"]), places)
    return places


def step_means(run: StoredRun, name: str, places: np.ndarray, num_steps: int) -> np.ndarray:
    """Return the mean of a column of `steps.csv` in each step of the model; NaN for steps without a value.

    The mean is over the workers, or over the servers if no worker records the value. `places` is the result of
    `model_steps` for `num_steps` steps.
    """
    values = run.steps[name].astype(float)
    is_known = np.isfinite(values)
    is_worker = is_known & (run.steps["rank"] < run.summary["world_size"])
    counts = is_worker if is_worker.any() else is_known
    sums, nums = (np.bincount(places[counts], weights, num_steps + 1) for weights in (values[counts], None))
    with np.errstate(invalid="ignore"):  # 0 / 0 for steps without values
        return sums[:-1] / nums[:-1]


def cumulative_bytes(run: StoredRun, steps: np.ndarray, times: np.ndarray) -> np.ndarray:
    """Return the bytes that all ranks had sent by the given model steps; arguments as in `model_steps`."""
    rows = run.steps
    order = np.lexsort([rows["time"], rows["rank"]])
    ranks, nbytes = rows["rank"][order], rows["bytes"][order]
    sent = np.diff(nbytes, prepend=0)
    is_first = (np.diff(ranks, prepend=-1) > 0) | (sent < 0)  # a new process counts from 0
    sent[is_first] = nbytes[is_first]
    return np.cumsum(np.bincount(model_steps(run, steps, times)[order], sent, len(steps) + 1))[: len(steps)]
