"""Measures of a run, with confidence intervals and p-values over several runs."""

from __future__ import annotations

import itertools
import math
import warnings
from collections.abc import Callable, Sequence
from functools import cache
from statistics import fmean, stdev
from typing import Final, NamedTuple

from psgdsim.base.errors import PsgdsimError
from psgdsim.base.io.file_list import suppress_unless_damaged
from psgdsim.base.io.model_metadata import is_protected
from psgdsim.core.privacy import EPSILON_COLUMN
from psgdsim.report.metrics import Quantity, is_minimised, metric_over, rows_per_second, worker_seconds
from psgdsim.runs.results import StoredRun

CONFIDENCE: Final = 0.95

_SIGNIFICANCE: Final = round(1 - CONFIDENCE, 9)

_ROUNDING: Final = 1e-12
"""Smaller relative differences come from summing in a different order, and count as zero."""

_ACCURACY_ROUNDING: Final = 1e-6
"""The same for the difference of two accuracies, which may have been computed in 32 bits."""


class Interval(NamedTuple):
    """A mean with its 95 % confidence interval and the number of runs.

    Args:
        mean: the mean over the runs that have a value; NaN if none has.
        margin: the interval's half-width, from Student's t distribution; NaN for a single run.
        num: the number of runs that have a value.
    """

    mean: float
    margin: float
    num: int

    @property
    def is_range(self) -> bool:
        """Whether to show the values' range: for two values, the confidence interval is 13 times as wide."""
        return self.num == 2

    @property
    def spread(self) -> float:
        """The half-width to show around the mean: half the range of two values, or else the margin.

        Example:
            >>> round(mean_interval([1.0, 2.0]).spread, 9)
            0.5
        """
        return self.margin / _t_quantile(self.num) if self.is_range else self.margin


def mean_interval(values: Sequence[float]) -> Interval:
    """Return the mean of the values with its confidence interval, ignoring NaN and infinite values.

    Example:
        >>> [round(number, 3) for number in mean_interval([1.0, 2.0, 3.0])]
        [2.0, 2.484, 3]
    """
    finite = [value for value in values if math.isfinite(value)]
    if not finite:
        return Interval(math.nan, math.nan, 0)
    mean = math.fsum(finite) / len(finite)
    if len(finite) == 1:
        return Interval(mean, math.nan, 1)
    deviation = math.sqrt(math.fsum((value - mean) ** 2 for value in finite) / (len(finite) - 1))
    if deviation < _ROUNDING * abs(mean):
        return Interval(mean, 0.0, len(finite))
    return Interval(mean, _t_quantile(len(finite)) * deviation / math.sqrt(len(finite)), len(finite))


@cache
def _t_quantile(num: int) -> float:
    """Return the margin of a mean of `num` values, in standard errors."""
    from scipy.special import stdtrit  # scipy.stats takes much longer to import

    return float(stdtrit(num - 1, (1 + CONFIDENCE) / 2))


def is_significant(p_value: float) -> bool:
    """Whether a p-value shows a difference; NaN does not."""
    return p_value < _SIGNIFICANCE


def welch_p_value(values: Sequence[float], others: Sequence[float]) -> float:
    """Return the two-sided p-value of Welch's t-test for equal means; NaN if undefined."""
    from scipy.stats import ttest_ind

    if min(len(values), len(others)) < 2 or not all(map(math.isfinite, (*values, *others))):
        return math.nan
    if len({*values}) == len({*others}) == 1:  # both samples have zero variance
        return 1.0 if values[0] == others[0] else 0.0
    with warnings.catch_warnings(action="ignore"):  # values that differ by rounding alone
        return float(ttest_ind(values, others, equal_var=False).pvalue)


def paired_p_value(values: Sequence[float], others: Sequence[float]) -> float:
    """Return the two-sided p-value of the paired t-test for equal means; NaN if undefined."""
    from scipy.special import stdtr

    if len(values) < 2 or not all(map(math.isfinite, (*values, *others))):
        return math.nan
    gaps = [value - other for value, other in zip(values, others, strict=True)]
    if max(map(abs, gaps)) <= _ROUNDING * max(map(abs, values)):
        return 1.0
    error = stdev(gaps) / math.sqrt(len(gaps))
    return float(2 * stdtr(len(gaps) - 1, -abs(fmean(gaps)) / error)) if error else 0.0


def tied_p_value(values: Sequence[float], others: Sequence[float], *, is_paired: bool) -> float | None:
    """Return the p-value of a permutation test if accuracies differ by the same gap in all runs; otherwise None.

    Counts of test samples often tie by chance, and a t-test would take that for certainty.

    Example:
        >>> tied_p_value([0.5, 0.6], [0.7, 0.8], is_paired=True)
        0.5
    """
    pairs = zip(values, others, strict=True) if is_paired else itertools.product(values, others)
    gaps = [value - other for value, other in pairs]
    is_tied = all(math.isclose(gap, gaps[0], abs_tol=_ACCURACY_ROUNDING) for gap in gaps)
    if min(len(values), len(others)) < 2 or not is_tied or not _ACCURACY_ROUNDING < abs(gaps[0]) < math.inf:
        return None
    num_orders = 2 ** len(values) if is_paired else math.comb(len(values) + len(others), len(values))
    return float(2 / num_orders)


def cost_to_target(target: float, x: Quantity, metric: str = "test_accuracy") -> Callable[[StoredRun], float]:
    """Return a measure of the time [s], bytes [MB] or steps until a metric reached a target; infinite if never."""

    def measure(result: StoredRun) -> float:
        if metric == EPSILON_COLUMN and "privacy" in result.summary:
            raise PsgdsimError("target: expected a metric that improves; got epsilon: plot it as the x axis instead")
        if x != "step" and is_protected(result.summary):
            raise PsgdsimError(f"target: {result.folder} is a real private run, which records no {x}; give no target")
        quantities, values = metric_over(result, metric, x)
        reached = (values <= target if is_minimised([result], metric) else values >= target).nonzero()[0]
        return float(quantities[reached[0]]) if len(reached) else math.inf

    return measure


def model_throughput(result: StoredRun) -> float:
    """Return one model's throughput [samples/s]; NaN if no time passed or the run did not record its samples."""
    with suppress_unless_damaged():
        return rows_per_second(result, all_models=False)
    return math.nan


def summary_number(result: StoredRun, key: str) -> float:
    """Return a number from a run's summary; NaN if absent."""
    return _float_or_nan(result.summary.get(key))


def waiting_share(result: StoredRun) -> float:
    """Return the fraction of time that workers spend waiting."""
    seconds = worker_seconds(result)
    total = math.fsum(seconds.values())
    return round(seconds["wait"] / total, 12) if total else math.nan  # sums of times leave a rounding error


def busiest_link(result: StoredRun) -> float:
    """Return the utilisation of the busiest link; NaN in real mode, which measures none."""
    return max((link["utilisation"] for link in result.summary["links"].values()), default=math.nan)


def _float_or_nan(value: float | None) -> float:
    return math.nan if value is None else float(value)


MEASURES: Final[dict[str, Callable[[StoredRun], float]]] = {
    "time [s]": lambda result: _float_or_nan(result.summary["time_s"]),
    "sent [MB]": lambda result: _float_or_nan(result.summary["bytes"]["total"]) / 1e6,
    "steps": lambda result: float(result.summary["steps"]),
    "test accuracy": lambda result: _float_or_nan(result.summary["final"]["test_accuracy"]),
    "test loss": lambda result: _float_or_nan(result.summary["final"]["test_loss"]),
    "rows/s": model_throughput,
    "waiting": waiting_share,
    "busiest link": busiest_link,
    "staleness": lambda result: _float_or_nan(result.summary["staleness"].get("mean")),
}
"""The measures, by column name."""
