"""Max-min fair rates for flows that share links.

All rates rise together, each in inverse proportion to its flow's penalty, until a link saturates or a flow reaches its
bound. The affected flows are frozen and the others keep rising (progressive filling; Bertsekas and Gallager, "Data
Networks", 2nd ed. 1992, section 6.5.2). The height at which a flow is frozen is the flow's level; rate = level /
penalty.

Links need not be processed in order of level. A link is a local bottleneck as soon as no flow on the link
would be frozen at a lower level elsewhere, because freezing other flows can only leave more capacity on the other
links. `fair_levels` freezes all local bottlenecks of a round at once, in a few numpy calls. `fair_levels_scalar` avoids
numpy, whose call overhead dominates for a handful of flows.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Any, Final

import numpy as np
from numpy.typing import NDArray

from psgdsim.sim.network.paths import FlowPath

Floats = NDArray[np.float64]
Ints = NDArray[np.int64]
Bools = NDArray[np.bool_]

TIE_TOLERANCE: Final = 1e-13
"""Levels with a smaller relative difference are frozen in the same round, so that rounding adds no rounds."""


def fair_levels(
    capacity: Floats, flow: Ints, link: Ints, weight: Floats, ceiling: Floats, is_live: Bools | None = None
) -> Floats:
    """Return the level of each flow.

    Flows and links form a sparse matrix; `flow`, `link` and `weight` are the entries, in any order.

    Args:
        capacity: the capacity of each link.
        flow: the flow of each entry.
        link: the link of each entry.
        weight: each entry's coefficient / penalty, which is positive. Entries on unlimited links have no effect.
        ceiling: the level at which each flow reaches its rate bound; infinite without a bound.
        is_live: a mask of the active flows (default: all); the levels of inactive flows are meaningless.

    Returns:
        The level of each flow.
    """
    left = capacity.copy()
    share = np.zeros(len(capacity))
    ceiling = ceiling.copy()
    level = ceiling.copy()
    if is_live is None:
        is_live = np.ones(len(ceiling), bool)
    pending = is_live.copy()
    num_pending = np.count_nonzero(pending)
    while num_pending and len(link):
        keep = np.flatnonzero(pending[flow])
        flow = flow[keep]
        link = link[keep]
        weight = weight[keep]
        share = _saturation_levels(left, np.bincount(link, weight, len(left)), share)
        lowest = share.argmin()
        if ceiling.min() >= share[lowest] and np.count_nonzero(link == lowest) == num_pending:
            # Fast path for the common case: one link is the bottleneck of all flows.
            return np.where(pending, share[lowest], level)

        # Each flow could rise to the lowest share on its route, or to its own ceiling.
        reach = ceiling.copy()
        np.minimum.at(reach, flow, share[link])
        # A link is a local bottleneck if none of its flows stops below the link's share.
        first = np.full(len(left), np.inf)
        np.minimum.at(first, link, reach[flow])
        is_full = share <= first * (1 + TIE_TOLERANCE)

        stops = reach >= ceiling
        stops[flow[is_full[link]]] = True
        stops &= pending
        level[stops] = reach[stops]
        ceiling[stops] = np.inf  # the ceiling of a frozen flow must not block the fast path
        left = _remaining_capacity(left, flow, link, weight, stops, reach)
        pending &= ~stops
        num_pending = np.count_nonzero(pending)
    return level


def _saturation_levels(left: Floats, use: NDArray[Any], previous: Floats) -> Floats:
    """Return the level at which each link saturates; in exact arithmetic, no level falls between rounds."""
    share = np.full(len(left), np.inf)
    np.divide(left, use, out=share, where=use > 0)
    np.maximum(share, previous, out=share)
    return share


def _remaining_capacity(left: Floats, flow: Ints, link: Ints, weight: Floats, stops: Bools, reach: Floats) -> Floats:
    """Return each link's remaining capacity after the flows in `stops` are frozen; `left` is overwritten."""
    frozen = np.flatnonzero(stops[flow])
    used = np.bincount(link[frozen], weight[frozen] * reach[flow[frozen]], len(left))
    np.subtract(left, used, out=left, where=np.isfinite(left))  # on an unlimited link, inf - inf would be NaN
    return np.maximum(left, 0.0)


def fair_levels_scalar(flows: Sequence[FlowPath], capacity: Sequence[float]) -> list[float]:
    """Return `fair_levels`, faster for a few flows; `flows` must include all flows on the links involved."""
    use: dict[int, float] = {}
    for path in flows:
        for link, weight in zip(path.links, path.weights, strict=True):
            use[link] = use.get(link, 0.0) + weight
    height = {link: capacity[link] / used for link, used in use.items()}  # the level at which each link saturates
    # A flow's own bound is treated as a private link; these links are numbered from -1 downwards.
    height |= {-1 - i: path.ceiling for i, path in enumerate(flows) if path.ceiling < math.inf}
    full = min(height, key=height.__getitem__, default=0)
    if height and all(full in path.links for path in flows):
        return [height[full]] * len(flows)  # the common case: one bottleneck for all flows
    return _fill_progressively(flows, capacity, use, height)


def _fill_progressively(
    flows: Sequence[FlowPath], capacity: Sequence[float], use: dict[int, float], height: dict[int, float]
) -> list[float]:
    """Freeze the flows of one saturated link after the other; `use` and `height` are overwritten."""
    level = [math.inf] * len(flows)
    left = {link: capacity[link] for link in use}
    members: dict[int, dict[int, float]] = {link: {} for link in use}
    for i, path in enumerate(flows):
        for link, weight in zip(path.links, path.weights, strict=True):
            members[link][i] = weight
    while height:
        full = min(height, key=height.__getitem__)
        lowest = height[full]
        is_private = full < 0
        frozen = [-1 - full] if is_private else list(members[full])
        for i in frozen:
            level[i] = lowest
            height.pop(-1 - i, None)
            for link in flows[i].links:
                weight = members[link].pop(i)
                left[link] -= weight * lowest
                use[link] -= weight
                if members[link]:
                    height[link] = max(lowest, left[link] / use[link])
                else:
                    height.pop(link, None)
    return level
