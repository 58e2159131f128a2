"""Independent compute times: each computation draws a new time, proportional to the number of samples."""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import replace
from typing import Any

from psgdsim.base.lazy import np
from psgdsim.base.parts.aliases import RejectedAlias, also_called
from psgdsim.base.parts.settings import Positive
from psgdsim.base.units import Duration
from psgdsim.core.compute_times.base import ComputeTime, proportional, register_compute_time
from psgdsim.core.compute_times.devices import Accelerator
from psgdsim.core.compute_times.other_names import require_single_time


def _model_from_sampler(sample: Callable[[np.random.Generator, int | None], Any], mean: float) -> ComputeTime:
    """Return a model whose times `sample` draws with numpy's `size`: one for None, or an array."""
    return replace(proportional(lambda rng: float(sample(rng, None)), mean), sample_many=sample)


@register_compute_time("constant")
@also_called("fixed deterministic", {"time": require_single_time})
def constant(time: Duration, device: Accelerator | None = None) -> ComputeTime:
    """Take the same time in every step.

    Args:
        time: the time.
        device: the speed of codecs, the limit of memory and the links within a host, as `flops` writes them to the run
            folder; null for an a100 that is slowed down to this time, with no limit.
    """
    return replace(proportional(lambda _rng: time, time), is_steady=True, device=device)


@register_compute_time("exponential")
@also_called(keys={"rate lambda": RejectedAlias("give the mean, 1 / rate, with its unit", "mean: 10 ms")})
def exponential(mean: Duration) -> ComputeTime:
    """Draw from an exponential distribution (Dutta et al., AISTATS 2018, arXiv 1803.01113).

    Args:
        mean: mean time.
    """
    return _model_from_sampler(lambda rng, size: rng.exponential(mean, size), mean)


@register_compute_time("shifted_exponential")
@also_called(
    "shifted_exp",
    {
        "scale": "mean",
        "rate lambda": RejectedAlias("give the mean of the tail, 1 / rate, with its unit", "mean: 10 ms"),
    },
)
def shifted_exponential(shift: Duration, mean: Duration) -> ComputeTime:
    """Draw a minimum time plus an exponential tail (Lee et al., IEEE T-IT 2018, arXiv 1512.02673).

    Args:
        shift: minimum time.
        mean: mean of the tail.
    """
    return _model_from_sampler(lambda rng, size: shift + rng.exponential(mean, size), shift + mean)


@register_compute_time("load_scaled_shifted_exponential")
def load_scaled_shifted_exponential(time: Duration, straggling: Positive) -> ComputeTime:
    """Draw a minimum time plus an exponential tail, both proportional to the load.

    At load l, in batches, P(T <= t) = 1 - exp(-(mu / l) (t - a l)) for t >= a l, where a is `time` and mu is
    `straggling / time`. This is `shifted_exponential` with the mean of the tail relative to the minimum time.

    Source: Reisizadeh et al., ISIT 2017, arXiv 1701.05973.

    Args:
        time: minimum time of one batch.
        straggling: minimum time divided by the mean of the tail; usually 0.5 to 2, smaller for a heavier tail.
    """
    tail = time / straggling
    return _model_from_sampler(lambda rng, size: time + rng.exponential(tail, size), time + tail)


@register_compute_time("pareto")
@also_called(keys={"alpha": "shape"})
def pareto(scale: Duration, shape: Positive) -> ComputeTime:
    """Draw from a Pareto distribution, a heavy tail as in shared clusters: scale * U^(-1/shape) with U uniform.

    Args:
        scale: minimum time.
        shape: exponent of the tail; up to 1 the mean is infinite, up to 2 the variance is.
    """
    mean = shape * scale / (shape - 1) if shape > 1 else math.inf
    return _model_from_sampler(lambda rng, size: scale * (1.0 + rng.pareto(shape, size)), mean)


@register_compute_time("lognormal")
@also_called(
    keys={
        "mean mu time": RejectedAlias("it takes the median, which is the mean times exp(-sigma^2 / 2)", "median: 10 ms")
    }
)
def lognormal(median: Duration, sigma: Positive, overhead: Duration | None = None) -> ComputeTime:
    """Draw from a log-normal distribution, median * exp(sigma * Z) with Z standard normal.

    Args:
        median: median time.
        sigma: standard deviation of the logarithm.
        overhead: additional time of each computation, whatever its samples; null for none.
    """

    def sample(rng: np.random.Generator) -> float:
        return float(median) * math.exp(sigma * float(rng.standard_normal()))

    def sample_many(rng: np.random.Generator, num: int) -> np.ndarray:
        return float(median) * rng.lognormal(0.0, sigma, num)

    mean = median * math.exp(sigma**2 / 2)
    if overhead:
        return ComputeTime(lambda _rank, rng: lambda _now, load: overhead + sample(rng) * load, overhead + mean)
    return replace(proportional(sample, mean), sample_many=sample_many)
