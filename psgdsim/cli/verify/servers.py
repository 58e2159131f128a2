"""Checks of a parameter server's update times and gradient staleness, without a network and without training.

`num` is the approximate number of gradients computed in each run. Tolerances are based on the standard error for that
sample size.
"""

from __future__ import annotations

import functools
import math
from collections import Counter
from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from psgdsim.cli.verify.checks import VerifyResult, compare
from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import build
from psgdsim.sim.run import run_timed
from psgdsim.testing.schedules import tiny_scenario

COMPUTE: Final[dict[str, dict[str, Any]]] = {
    "constant": {"kind": "constant", "time": "1 s"},
    "exponential": {"kind": "exponential", "mean": "1 s"},
    "shifted": {"kind": "shifted_exponential", "shift": "1 s", "mean": "1 s"},
    "pareto": {"kind": "pareto", "scale": "1 s", "shape": 2.5},
    "heterogeneous": {"kind": "fixed_slow_set", "time": "1 s", "delay": "7 s", "ranks": [0, 1]},
}
"""The compute-time distributions by name."""

SEED: Final = 1

DUTTA: Final = "arXiv 1803.01113"
REFERENCE_ERROR: Final = 0.005
"""The uncertainty of expected values that have no closed form and come from an independent simulation."""


class ServerRun(NamedTuple):
    """The result of a parameter server run.

    Attributes:
        time: the mean time per model update [s].
        staleness: the number of applied gradients for each staleness.
    """

    time: float
    staleness: Counter[int | float]

    @property
    def mean(self) -> float:
        """The mean staleness."""
        return sum(value * count for value, count in self.staleness.items()) / self.staleness.total()

    @property
    def variance(self) -> float:
        """The variance of the staleness."""
        return sum((value - self.mean) ** 2 * count for value, count in self.staleness.items()) / self.staleness.total()

    def share(self, value: int) -> float:
        """Return the fraction of gradients with the given staleness."""
        return self.staleness[value] / self.staleness.total()


@functools.lru_cache(64)
def run_server(num_workers: int, num_gradients: int, compute: str = "exponential", **parameters: Any) -> ServerRun:
    """Run a parameter server until it has applied `num_gradients` gradients, a multiple of `num_workers`.

    `compute` is a key of `COMPUTE`, and the other keywords are parameters of the strategy.

    Example:
        >>> run_server(4, 40, "constant", sync="async").share(3)
        0.925
    """
    scenario = {
        **tiny_scenario({"kind": "parameter_server", **parameters}, num_workers),
        "seed": SEED,
        "data": {"kind": "none", "num_samples": 1024},
        "batch_size": 1,
        "compute": COMPUTE[compute],
        "max_steps": num_gradients // num_workers,
    }
    outcome = run_timed(build(from_dict(scenario)))
    counts = sum((Counter(report.staleness) for report in outcome.reports[:num_workers]), Counter[int | float]())
    return ServerRun(outcome.time / outcome.reports[num_workers].rows[-1]["version"], counts)


class OrderStatistic(NamedTuple):
    """The k-th smallest of n independent times from Exp(1).

    Attributes:
        k: the order, 1 for the smallest.
        n: the sample size.
    """

    k: int
    n: int

    @property
    def mean(self) -> float:
        """The mean, H_n - H_(n-k): the gap after the i-th smallest time is distributed as Exp(n - i)."""
        return sum(1 / i for i in range(self.n - self.k + 1, self.n + 1))

    @property
    def variation(self) -> float:
        """The coefficient of variation: the standard deviation divided by the mean."""
        return math.sqrt(sum(1 / i**2 for i in range(self.n - self.k + 1, self.n + 1))) / self.mean


def four_sigma(variation: float, num: int) -> float:
    """Return the tolerance of a mean of `num` samples: four standard errors, from the coefficient of variation."""
    return 4 * variation / math.sqrt(num)


# --- the laws ------------------------------------------------------------------------------------------------------


def times_and_staleness(num: int) -> Iterator[VerifyResult]:
    """Run the server in all sync modes: the longest run computes `num` gradients, the others an eighth of that."""
    yield from staleness_distribution(num)
    for law in (k_sync, k_batch_sync, asynchronous_times, staleness, backup):
        yield from law(num // 8)


def k_sync(num: int) -> Iterator[VerifyResult]:
    """Check that an update takes as long as the K-th fastest of N independent workers."""
    for n, k in ((8, 1), (8, 4), (8, 8), (16, 12)):
        law, updates = OrderStatistic(k, n), num // n
        got = run_server(n, updates * k // n * n, sync="k_sync", k=k)
        yield compare(f"k_sync Exp(1) N={n} K={k} [s]", law.mean, got.time, DUTTA, four_sigma(law.variation, updates))
        yield VerifyResult(f"k_sync Exp(1) N={n} K={k}, staleness", "0", f"{got.mean:g}", DUTTA)


def k_batch_sync(num: int) -> Iterator[VerifyResult]:
    """Check updates of K gradients from any workers; with Exp(1), update times are Erlang with shape K and rate N."""
    updates = num // 8
    for compute, k, expected, accuracy in (
        ("exponential", 4, 0.5, 0.0),
        ("shifted", 4, 1.631, REFERENCE_ERROR),
        ("shifted", 8, 2.671, REFERENCE_ERROR),
    ):
        got = run_server(8, updates * k // 8 * 8, compute, sync="k_batch_sync", k=k)
        # Shifted times vary less than exponential ones.
        tolerance = four_sigma(1 / math.sqrt(k), updates) + accuracy
        yield compare(f"k_batch_sync {compute} N=8 K={k} [s]", expected, got.time, DUTTA, tolerance)


def asynchronous_times(num: int) -> Iterator[VerifyResult]:
    """Check updates of K gradients that interrupt no worker; with exponential times, k_async is as fast as k_sync."""
    order, updates = OrderStatistic(4, 8), num // 4
    # Shifted times have half the coefficient of variation of exponential ones.
    for sync, compute, expected, tolerance in (
        ("k_async", "exponential", order.mean, four_sigma(order.variation, updates)),
        ("k_async", "shifted", 1.241, four_sigma(order.variation, updates) + REFERENCE_ERROR),
        ("k_batch_async", "exponential", 0.5, four_sigma(1.0, num)),
        ("k_batch_async", "shifted", 1.0, four_sigma(0.5, num)),
        ("staleness_aware", "shifted", 1.0, four_sigma(0.5, num)),
    ):
        got = run_server(8, num // 8 * 8, compute, sync=sync, k=4)
        yield compare(f"{sync} {compute} N=8 K=4 [s]", expected, got.time, DUTTA, tolerance)


def staleness(num: int) -> Iterator[VerifyResult]:
    """Check the mean staleness, which follows from a conservation law and does not depend on the workers' speeds.

    Each gradient spans tau + 1 updates, counting its own update (or its share of an update). Summed over a worker's
    gradients, this is the model version that the worker read last. The error of the mean is therefore the total lag of
    the N workers behind the final version, divided by the number of gradients. Each worker lags by N versions on
    average, and by twice that at the end of a run. The tolerance doubles this again.
    """
    n = 8
    allowed = 4 * n * n / num
    laws: tuple[tuple[str, dict[str, Any], float], ...] = (
        ("async", {}, n - 1),
        ("k_async", {"k": 4}, n / 4 - 1),
        ("k_async", {"k": 2}, n / 2 - 1),
        ("k_batch_async", {"k": 4}, (n - 1) / 4),
    )
    for sync, parameters, expected in laws:
        for compute in ("exponential", "pareto", "heterogeneous"):
            got = run_server(n, num // n * n, compute, sync=sync, **parameters)
            label = " ".join([sync, compute, f"N={n}", *(f"K={k}" for k in parameters.values())])
            yield compare(f"{label}, staleness", expected, got.mean, DUTTA, allowed / expected)


def staleness_distribution(num: int) -> Iterator[VerifyResult]:
    """Check that staleness is geometric with exponential times, and that constant times give a round robin."""
    n = 8
    got = run_server(n, num // n * n, sync="async")
    yield compare("async Exp(1) N=8 [s]", 1 / n, got.time, "Poisson", four_sigma(1.0, num))
    # Consecutive samples are correlated, which doubles the standard error.
    variation = math.sqrt((1 - 1 / n) / (1 / n))
    yield compare("async Exp(1) N=8, P(staleness 0)", 1 / n, got.share(0), "geometric", 2 * four_sigma(variation, num))
    # The kurtosis of a geometric distribution is 9 + p^2 / (1 - p).
    variation = math.sqrt(8 + 1 / (n * n) / (1 - 1 / n))
    tolerance = 2 * four_sigma(variation, num)
    yield compare("async Exp(1) N=8, variance of staleness", n * (n - 1), got.variance, "geometric", tolerance)
    late = set(_after_first_round(run_server(n, 800, "constant", sync="async"), n))
    yield VerifyResult("async constant N=8, staleness but for the start", "{7}", str(late), "round robin")


def _after_first_round(run: ServerRun, n: int) -> list[int | float]:
    """Return the staleness values that occur apart from the 0, 1, ..., N - 1 of the first round."""
    return [value for value, count in run.staleness.items() if count > (0 if value >= n else 1)]


def backup(num: int) -> Iterator[VerifyResult]:
    """Check that an update waits for the (N - b)-th fastest of N; published for 50 workers plus b backup workers."""
    for backup, expected in enumerate((4.4992, 3.5188, 3.0380, 2.7236, 2.4921, 2.3103)):
        n = 50 + backup
        law = OrderStatistic(50, n)
        got = run_server(n, num // n * n, sync="backup", backup=backup)
        tolerance = four_sigma(law.variation, num // 50)
        yield compare(f"backup Exp(1) N=50+{backup} [s]", expected, got.time, "arXiv 1604.00981", tolerance)
