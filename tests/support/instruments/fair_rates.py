"""Max-min fair rates of flows that are all known, from the simulator's own sharing."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

import numpy as np

from psgdsim.sim.network.max_min import Floats, fair_levels


def maxmin(
    capacities: Sequence[float] | Floats,
    routes: Sequence[Mapping[int, float] | Iterable[int]],
    penalties: Sequence[float] | None = None,
    bounds: Sequence[float] | None = None,
) -> Floats:
    """Return the weighted max-min fair rates of flows.

    Args:
        capacities: of each link, in any unit of rate; infinite where there is no limit.
        routes: for each flow the links that it crosses, or a mapping from these to coefficients: what a link carries
            per unit of the flow's rate, if not 1.
        penalties: flows on the same bottleneck get rates in proportion to 1 / penalty; all 1 by default.
        bounds: the highest rate of each flow; infinite by default.

    Returns:
        The rates in the order of the routes; infinite for a flow that nothing limits.

    Example:
        >>> maxmin([1.0, 2.0], [[0], [1], [0, 1]])
        array([0.5, 1.5, 0.5])
    """
    num_flows = len(routes)
    penalty = np.ones(num_flows) if penalties is None else np.asarray(penalties, float)
    bound = np.full(num_flows, np.inf) if bounds is None else np.asarray(bounds, float)
    loads = [dict(route) if isinstance(route, Mapping) else dict.fromkeys(route, 1.0) for route in routes]
    flow = np.repeat(np.arange(num_flows), [len(load) for load in loads])
    link = np.array([link for load in loads for link in load], np.int64)
    coefficient = np.array([each for load in loads for each in load.values()], float)
    level = fair_levels(np.asarray(capacities, float), flow, link, coefficient / penalty[flow], bound * penalty)
    return level / penalty
