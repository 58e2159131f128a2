"""The series that matplotlib and plotly draw, prepared from finished or running runs."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Sequence
from itertools import pairwise
from typing import Final, NamedTuple

from psgdsim.base.errors import PsgdsimError, name_hint
from psgdsim.base.lazy import np
from psgdsim.core.columns import ACTIVITIES, Activity
from psgdsim.core.metrics.workers import STATISTIC_SUFFIXES
from psgdsim.report.compare.groups import LabelledRun
from psgdsim.report.compare.speedup import ScalingCurve, baselines_by_mode, scaling_curves, speedup_measure
from psgdsim.report.metrics import Quantity, metric_over, worker_seconds
from psgdsim.runs.results import StoredRun
from psgdsim.runs.results.summary import CLIENT_COLUMN, WORKER_COLUMNS

AXIS_LABELS: Final[dict[Quantity, str]] = {
    "time": "time [s]",
    "bytes": "total bytes sent [MB]",
    "step": "step",
    "samples": "training samples",
    "epsilon": "epsilon",
}

MAX_POINTS: Final = 400
MAX_TIME_BINS: Final = 40


class SeedBand(NamedTuple):
    """A metric's mean and range over the seeds at each x; `num` counts the seeds that are still running."""

    x: np.ndarray
    mean: np.ndarray
    low: np.ndarray
    high: np.ndarray
    num: np.ndarray


def seed_band(runs: Sequence[StoredRun], metric: str, x: Quantity) -> SeedBand:
    """Return a metric's band over seeds at the longest run's evaluations; other runs are interpolated.

    A run that has ended keeps its last value, and a run that diverges ends the band. Dropping such runs would make the
    mean jump to the mean of the remaining seeds.
    """
    curves = [curve for run in runs if len((curve := metric_over(run, metric, x))[0])]
    if not curves:
        return SeedBand(*np.zeros((5, 0)))
    curves = [(xs, np.where(np.isfinite(values), values, np.nan)) for xs, values in curves]
    grid = max((xs for xs, _ in curves), key=lambda xs: (xs[-1], len(xs)))

    def on_grid(xs: np.ndarray, values: np.ndarray) -> np.ndarray:
        if np.array_equal(xs, grid[: len(xs)]):  # also right where x stands still, as bytes do between two averages
            return np.pad(values, (0, len(grid) - len(xs)), mode="edge")
        return np.asarray(np.interp(grid, xs, values))

    start = max(xs[0] for xs, _ in curves)
    points = grid[grid >= start]
    by_seed = np.array([on_grid(*curve) for curve in curves])[:, grid >= start]
    if start not in points:  # the longest run need not be the last to begin
        points = np.append(start, points)
        by_seed = np.insert(by_seed, 0, [np.interp(start, *curve) for curve in curves], axis=1)
    num = np.sum([points <= xs[-1] for xs, _ in curves], axis=0)
    return SeedBand(points, by_seed.mean(0), by_seed.min(0), by_seed.max(0), num)


def loss_curve(run: StoredRun) -> tuple[np.ndarray, np.ndarray]:
    """Return times [s] and training losses: means over the steps of all ranks that ended around the same time."""
    rows = run.steps
    if not len(rows["time"]):
        return np.zeros(0), np.zeros(0)
    has_loss = np.isfinite(rows["loss"].astype(float))
    if "leading_server" in run.summary:  # stragglers keep computing the losses of old models
        has_loss &= rows["time"] <= run.summary["time_s"]
    order = np.argsort(rows["time"][has_loss], kind="stable")
    times, values = (rows[name][has_loss][order].astype(float) for name in ("time", "loss"))
    num = min(MAX_POINTS, int(np.count_nonzero(np.bincount(rows["step"][has_loss]))))
    if not num:
        return times, values
    starts = np.arange(num) * len(times) // num
    sizes = np.diff([*starts, len(times)])
    return np.add.reduceat(times, starts) / sizes, np.add.reduceat(values, starts) / sizes


def worker_curves(run: StoredRun, metric: str) -> tuple[np.ndarray, np.ndarray, dict[str, np.ndarray]]:
    """Return the times [s], a metric of the first model (evaluations x workers), and statistics by label.

    Raises:
        PsgdsimError: the run has no values of this metric per worker.
    """
    table, evals = run.worker_evals, run.evals
    names = [name for name in table if name not in (*WORKER_COLUMNS, CLIENT_COLUMN)]
    if metric not in names:
        raise PsgdsimError(f"{run.folder}: no values per worker of {metric!r}; {name_hint(metric, names)}")
    is_first, is_first_row = evals["model"] == 0, table["model"] == 0
    steps = np.intersect1d(evals["step"], table["step"])  # the tables of an active run may differ in length
    is_first &= np.isin(evals["step"], steps)
    is_first_row &= np.isin(table["step"], steps)
    by_worker = np.full((len(steps), 1 + table["worker"].max()), np.nan)
    by_worker[np.searchsorted(steps, table["step"][is_first_row]), table["worker"][is_first_row]] = table[metric][
        is_first_row
    ]
    statistics = {suffix[1:].replace("_", " "): evals[metric + suffix][is_first] for suffix in STATISTIC_SUFFIXES}
    return evals["time"][is_first], by_worker, statistics


def activity_shares(run: StoredRun) -> tuple[list[int], dict[Activity, np.ndarray]]:
    """Return the ranks and each one's share of time [%] per activity; no ranks if steps are missing."""
    rows = run.steps
    ranks = np.unique(rows["rank"])
    num_begun = len(np.unique(rows["rank"][rows["step"] == 1]))
    if not num_begun or num_begun < len(ranks):  # `trace: off` keeps the last step of most ranks
        return [], {}
    sums = {name: np.bincount(rows["rank"], rows[f"{name}_s"])[ranks] for name in ACTIVITIES}
    total = np.maximum(np.sum(list(sums.values()), axis=0), 1e-300)
    return ranks.tolist(), {name: 100 * seconds / total for name, seconds in sums.items()}


def time_breakdown(settings: Collection[Sequence[StoredRun]]) -> dict[Activity, list[float]]:
    """Return each activity's share of a worker's time [%] in each setting, averaged over the setting's runs."""

    def share(run: StoredRun, activity: Activity) -> float:
        seconds = worker_seconds(run)
        return float(seconds[activity]) / (sum(seconds.values()) or 1.0)

    return {name: [100 * sum(share(run, name) for run in runs) / len(runs) for runs in settings] for name in ACTIVITIES}


def staleness_shares(runs: Sequence[StoredRun]) -> dict[int, float]:
    """Return the share of the runs' gradients [%] with each age [updates]; empty for synchronous runs."""
    counts = Counter[int]()
    for run in runs:
        for age, count in (run.summary["staleness"].get("histogram") or {}).items():
            counts[round(float(age))] += count
    total = counts.total()
    return {age: 100 * count / total for age, count in sorted(counts.items())}


def link_utilisation(run: StoredRun) -> tuple[np.ndarray, list[str], np.ndarray]:
    """Return the edges of the time bins [s], the links of a simulated run, and their utilisation (bins x links)."""
    table = run.link_series
    names = list(dict.fromkeys(table["name"].tolist()))
    starts, ends = (table[name].reshape(-1, len(names))[:, 0] for name in ("start", "end"))
    return np.array([*starts, ends[-1]]), names, table["utilisation"].reshape(-1, len(names))


def busiest_links(run: StoredRun, num: int) -> tuple[np.ndarray, dict[str, np.ndarray]]:
    """Return the midpoints of at most `MAX_TIME_BINS` time bins [s], and the utilisation [%] of the busiest links."""
    edges, names, used = link_utilisation(run)
    firsts = np.arange(0, len(used), -(-len(used) // MAX_TIME_BINS))
    wide = edges[[*firsts, -1]]
    load = 100 * np.add.reduceat(np.diff(edges)[:, None] * used, firsts) / np.diff(wide)[:, None]
    return (wide[:-1] + wide[1:]) / 2, {name: load[:, names.index(name)] for name in list(run.summary["links"])[:num]}


def speedup_curves(runs: Sequence[LabelledRun]) -> dict[str, ScalingCurve]:
    """Return the speed-up over ranks of each setting, with the margin over seeds.

    All curves share a baseline, the fastest setting on one rank, so that a higher curve means a faster setting.

    Raises:
        PsgdsimError: there is no run of one rank that took time.
    """
    return scaling_curves(runs, speedup_measure(baselines_by_mode(runs)))


def sizes_to_name(sizes: Sequence[int]) -> Sequence[int]:
    """Return the sizes to label on a logarithmic axis: only powers of two if not all fit."""
    if sizes[-1] < 10 or all(4 * larger >= 5 * smaller for smaller, larger in pairwise(sizes)):
        return sizes
    return [2**power for power in range((sizes[0] - 1).bit_length(), sizes[-1].bit_length())]
