"""One collective of all groups: the cost model, and the delay from disturbances and competing collectives."""

from __future__ import annotations

from collections.abc import Callable

import numpy as np

from psgdsim.sim.group_clock.cluster import GroupClockCluster
from psgdsim.sim.group_clock.conditions import CollectiveConditions
from psgdsim.sim.group_clock.costs.base import CollectiveCostModel, CollectiveTiming
from psgdsim.sim.group_clock.costs.cache import CostCache
from psgdsim.sim.network.max_min import Floats, Ints


def scale_gains(delay: Floats, seconds: Floats, rough: Floats) -> Floats:
    """Scale a rough model's negative delays from its durations to `seconds`: on faster links, its error shrinks too."""
    ratio = np.divide(seconds, rough, out=np.ones_like(rough), where=rough > 0)
    return np.where(delay < 0, delay * np.maximum(ratio, 0.0), delay)


class InFlightCollective:
    """A collective that `ranks` enter at the times `starts` [s]; the last rank enters now.

    Attributes:
        begin: when the last rank enters [s].
        state: the state of the links that `cost` assumes.
        cost: the cost model; `cost_at` returns the one for the links at another time [s].
        conditions: the disturbances.
        starts: when each worker can begin, which for a frozen one is its thaw [s].
        base_timing: the timing without disturbances or competing collectives.
        solo_timing: the timing without competing collectives.
        is_estimate: whether an effect outside the cost model has changed the timing.
    """

    def __init__(
        self,
        cluster: GroupClockCluster,
        ranks: Ints,
        costs: CostCache,
        find_cost: Callable[[CostCache], CollectiveCostModel],
        starts: Floats,
    ) -> None:
        self.cluster = cluster
        self.ranks = ranks
        self.state = cluster.links.cost_state_at(cluster.env.now)
        self.begin = cluster.env.now
        self.cost_at: Callable[[float], CollectiveCostModel] = lambda time: find_cost(
            costs.select_state(cluster.links.cost_state_at(time))
        )
        self.cost = self.cost_at(self.begin)
        self.conditions = cluster.conditions(ranks, float(starts.min()))
        self.starts = self.conditions.ready_times(starts)
        self.base_timing = self.cost.timing(self.starts)
        self.is_estimate = self.is_disturbed(self.base_timing.ends)
        self.solo_timing = self._disturbed_timing() if self.is_estimate else self.base_timing
        for source in cluster.links.background:
            source.record_collective(self.cost.load.busy, cluster.env.now, float(self.solo_timing.ends.max()))

    def is_disturbed(self, ends: Floats) -> bool:
        """Return whether the collective meets a disturbance before the workers' `ends` [s]."""
        return self.conditions.delays is not None or not self.conditions.are_undisturbed(self.state, self.starts, ends)

    def _disturbed_timing(self) -> CollectiveTiming:
        undisturbed = self.cost.rough_ends(self.starts, CollectiveConditions.undisturbed(self.state))
        delay = self.cost.rough_ends(self.starts, self.conditions) - undisturbed
        begins = self.cost.groups.latest_in_group(self.starts)
        delay = scale_gains(delay, self.base_timing.ends - begins, undisturbed - begins)
        return self._add_delay(self.base_timing, delay)

    def _add_delay(self, timing: CollectiveTiming, delay: Floats) -> CollectiveTiming:
        ends = np.maximum(timing.ends + delay, self.starts)
        return CollectiveTiming(ends, np.maximum(timing.transfer + ends - timing.ends, 0.0))

    def contended_timing(self, delay: Floats | None) -> CollectiveTiming:
        """Return the timing when competing collectives delay each worker by `delay` [s]."""
        if delay is None:
            return self.solo_timing
        self.is_estimate = True
        delayed = self._add_delay(self.solo_timing, delay)
        if not self.is_disturbed(delayed.ends):
            return delayed
        # The delayed collective lasts into further states of the links.
        groups = self.cost.groups
        seconds = groups.latest_in_group(self.solo_timing.ends) - groups.latest_in_group(self.starts)
        self.conditions.stretch = 1 + np.divide(delay, seconds, out=np.zeros_like(delay), where=seconds > 0)
        return self._disturbed_timing()

    def sent_before(self, starts: Floats, stops: Floats) -> Ints:
        """As `CollectiveCostModel.sent_before`; a worker stopped while frozen has sent nothing since freezing."""
        return self.cost.sent_before(starts, np.minimum(stops, self.conditions.first_freeze(stops, stops)))
