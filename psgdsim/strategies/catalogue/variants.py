"""Rules that make the variants of a method. A plan tries a reserve only if a neighbouring variant wins."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from typing import Final

from psgdsim.strategies.catalogue.entry import Keys, PlanCandidate, PlanContext, VariantRule
from psgdsim.strategies.catalogue.libraries import longest_delay

FRAGMENTS: Final = 4
"""The usual number of fragments in streaming DiLoCo."""

LARGE_MODEL_PERIODS: Final = (30, 100)
"""The periods of large runs: Charles et al., arXiv 2503.09799, and Douillard et al., arXiv 2501.18512."""


def vary_period(*first: int, unit: int = 1, period_keys: Callable[[int], Keys] = lambda _period: {}) -> VariantRule:
    """Vary the period, rounded up to multiples of `unit`; all periods but the `first` are reserves."""

    def variants(candidate: PlanCandidate, context: PlanContext) -> Iterator[PlanCandidate]:
        values = LARGE_MODEL_PERIODS if context.is_large_model else (2, 8, 32, 128)
        tried_first = values[:1] if context.is_large_model else first
        for value in values:
            period = unit * math.ceil(value / unit)
            keys = {"period": period, **period_keys(period)}
            yield candidate.varied(f"period {period}", keys, is_reserve=value not in tried_first)

    return variants


def streaming_keys(period: int, max_delay: float = math.inf, **other_keys: str) -> Keys:
    """Return the fragments and the longest delay of streaming DiLoCo that torchft accepts, up to `max_delay` steps."""
    divisors = (num for num in range(2 * FRAGMENTS, 0, -1) if period % num == 0)
    fragments = min(divisors, key=lambda num: abs(num - FRAGMENTS))
    return {"fragments": fragments, "delay": min(max_delay, longest_delay(period, fragments)), **other_keys}


def vary_compression(key: str, *values: float) -> VariantRule:
    """Vary a key of the codec inside error feedback; all values but the codec's own are reserves."""

    def variants(candidate: PlanCandidate, _context: PlanContext) -> Iterator[PlanCandidate]:
        inner = candidate.codec["codec"]
        for value in values:
            codec = {**candidate.codec, "codec": {**inner, key: value}}
            yield candidate._replace(codec=codec, detail=f"{key} {value}", is_reserve=value != inner[key])

    return variants


def over_demo_components(candidate: PlanCandidate, context: PlanContext) -> Iterator[PlanCandidate]:
    """Vary the number of components that DeMo sends of each chunk."""
    chunk = 32 if context.is_large_model else 64  # the small model's matrices must fill a chunk, like the large one's
    candidate = candidate._replace(more={"optimizer": context.sign_optimizer})
    for share in (32, 128, 512):
        k = chunk**2 // share
        yield candidate.varied(f"k {k}", {"k": k, "chunk": chunk}, is_reserve=share != 128)


def over_local_work(*factors: float) -> VariantRule:
    """Multiply the clients' local steps or epochs; all factors but the first are reserves."""

    def variants(candidate: PlanCandidate, context: PlanContext) -> Iterator[PlanCandidate]:
        key = "local_steps" if context.own_strategy.get("local_steps") else "local_epochs"
        own_amount = context.own_strategy.get(key, 1)  # a user's strategy need not have the key
        for factor in factors:
            amount = max(1, int(factor * own_amount))
            if amount != own_amount:
                detail = f"{key.replace('_', ' ')} {amount}"
                yield candidate.varied(detail, {key: amount}, is_reserve=factor != factors[0])

    return variants


def half_cohort_buffer(candidate: PlanCandidate, context: PlanContext) -> Iterator[PlanCandidate]:
    """Give the server a buffer for half of the clients that train at once."""
    size = max(1, round(context.own_strategy.get("client_fraction", 1.0) * context.world_size / 2))
    yield candidate.varied(f"buffer {size}", {"buffer_size": size})
