"""Bounded staleness: simulated clocks against a loop over the clocks, and that loop against the rule by its events."""

from __future__ import annotations

import heapq

import numpy as np
import pytest

from psgdsim.base import rng
from psgdsim.cli.verify.checks import compare
from psgdsim.cli.verify.servers import SEED, OrderStatistic, four_sigma, run_server

TIMES_PER_CLOCK = {0: OrderStatistic(8, 8).mean, 1: 1.7923, 2: 1.5095, 4: 1.2960, 8: 1.1607, 16: 1.0839}
"""What a clock takes of 8 workers with times from Exp(1) [s], by the bound of their staleness.

With 0 it waits for the slowest. The others are means of 256 runs of `bounded_ends`, each of 100,000 clocks after 2,000
to begin with: their standard errors are 0.01 %. Shorter simulations by others have 1.789, 1.511, 1.303, 1.164 and
1.077, each good for 0.5 %; the third and the last one are 0.54 % and 0.64 % off.
"""


def bounded_ends(times: np.ndarray, bound: int) -> np.ndarray:
    """Return when workers of bounded staleness, SSP, end their computations, by a loop over the clocks.

    A worker that has ended c begins the next one as soon as everybody has ended c - `bound`.

    Args:
        times: what each computation takes [s], `(clock, ..., worker)`; what lies between are runs apart.
        bound: how many a worker may have ended more than the slowest.

    Returns:
        The ends [s], of the same shape.

    Example:
        >>> import numpy as np
        >>> bounded_ends(np.array([[1.0, 3.0], [1.0, 1.0]]), 0).tolist()
        [[1.0, 3.0], [4.0, 4.0]]
    """
    ends, own = np.empty_like(times), np.zeros_like(times[0])
    for clock, spans in enumerate(times):
        begins = own if clock <= bound else np.maximum(own, ends[clock - bound - 1].max(axis=-1, keepdims=True))
        own = ends[clock] = begins + spans
    return ends


def bounded_time(num_workers: int, num_gradients: int, bound: int) -> float:
    """Return the time per update [s] that `run_server` must give with `ssp` and exponential times.

    Args:
        num_workers: as in `run_server`.
        num_gradients: likewise.
        bound: of the staleness.
    """
    # Nobody can be further ahead than this when all together have ended so many.
    clocks = num_gradients // num_workers + bound + 1
    draws = [rng.stream(SEED, "compute", rank).exponential(size=clocks) for rank in range(num_workers)]
    ends = bounded_ends(np.stack(draws, axis=-1), bound)
    return float(np.sort(ends, axis=None)[num_gradients - 1]) / num_gradients


def ends_by_events(times, bound):
    """Return when each computation ends: who has pushed waits, and may go on when somebody else has."""
    num_clocks, num = times.shape
    counts, ends, waiting = [0] * num, np.full(times.shape, np.nan), []
    queue = [(times[0, worker], worker) for worker in range(num)]
    heapq.heapify(queue)
    while queue:
        now, worker = heapq.heappop(queue)
        ends[counts[worker], worker] = now
        counts[worker] += 1
        waiting.append(worker)
        for each in [each for each in waiting if counts[each] - min(counts) <= bound]:
            waiting.remove(each)
            if counts[each] < num_clocks:
                heapq.heappush(queue, (now + times[counts[each], each], each))
    return ends


@pytest.mark.parametrize("bound", [0, 1, 3, 50])
@pytest.mark.parametrize("num", [1, 2, 5])
def test_ssp_recurrence_matches_an_event_based_reference(num, bound):
    times = np.random.default_rng(num).pareto(1.5, (40, num))
    np.testing.assert_allclose(bounded_ends(times, bound), ends_by_events(times, bound), rtol=1e-12)


@pytest.mark.parametrize("bound", TIMES_PER_CLOCK)
def test_a_clock_takes_as_long_as_the_table_says(bound):
    # 64 runs of 3,500 clocks: the standard error is 0.1 %.
    times = np.random.default_rng(7).exponential(size=(4_000, 64, 8))
    slowest = bounded_ends(times, bound).max(axis=-1)
    per_clock = (slowest[-1] - slowest[499]) / 3_500
    assert per_clock.std() / 8 < 0.0015 * TIMES_PER_CLOCK[bound]
    assert per_clock.mean() == pytest.approx(TIMES_PER_CLOCK[bound], rel=0.004)


def test_unbounded_staleness_takes_the_mean_compute_time_per_clock():
    assert 8 * bounded_time(8, 80_000, 10_000) == pytest.approx(1.0, abs=4 / np.sqrt(80_000))


@pytest.mark.parametrize("bound", TIMES_PER_CLOCK)
def test_ssp_time_per_clock_matches_the_table_and_the_recurrence(bound, row):
    n, num = 8, 2_400
    got = n * run_server(n, num, sync="ssp", staleness_bound=bound).time
    name = f"ssp Exp(1) N={n} s={bound} [s per clock]"
    tolerance = four_sigma(OrderStatistic(n, n).variation, num // n)
    row(compare(name, TIMES_PER_CLOCK[bound], got, "Ho et al., NIPS 2013", tolerance))
    row(compare(f"{name}, these times", n * bounded_time(n, num, bound), got, "loop over clocks"))


def test_cached_reads_take_no_other_time(row):
    got = 8 * run_server(8, 160, sync="ssp", staleness_bound=1, cached_reads=True).time
    row(
        compare(
            "ssp cached Exp(1) N=8 s=1 [s per clock], these times", 8 * bounded_time(8, 160, 1), got, "loop over clocks"
        )
    )
