"""One collective of all groups: the cost model, and the delay from disturbances and competing collectives."""

from __future__ import annotations

import itertools
from collections.abc import Callable
from functools import cached_property
from typing import Final

import numpy as np

from psgdsim.sim.group_clock.cluster import GroupClockCluster
from psgdsim.sim.group_clock.conditions import CollectiveConditions
from psgdsim.sim.group_clock.costs.base import CollectiveCostModel, CollectiveTiming
from psgdsim.sim.group_clock.costs.cache import CostCache
from psgdsim.sim.network.max_min import Floats, Ints

NUM_SAMPLES: Final = 7
"""The number of times within a collective at which a timeline looks at the links."""


class InFlightCollective:
    """A collective that `ranks` enter at the times `starts` [s]; the last rank enters now.

    Attributes:
        cost: the cost model for the current state of the links.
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
        self._state = cluster.links.cost_state_at(cluster.env.now)
        self._begin = cluster.env.now
        self._cost_at: Callable[[float], CollectiveCostModel] = lambda time: find_cost(
            costs.select_state(cluster.links.cost_state_at(time))
        )
        self.cost = self._cost_at(self._begin)
        self.is_estimate = False
        self._conditions = cluster.conditions(ranks, float(starts.min()))
        self._starts = self._conditions.ready_times(starts)
        self._base_timing = self.cost.timing(self._starts)
        self.solo_timing = self._base_timing
        if self._is_disturbed(self._base_timing.ends):
            self.solo_timing = self._disturbed_timing()
        for source in cluster.links.background:
            source.record_collective(self.cost.load.busy, cluster.env.now, float(self.solo_timing.ends.max()))

    def _is_disturbed(self, ends: Floats) -> bool:
        conditions = self._conditions
        return conditions.delays is not None or not conditions.are_undisturbed(self._state, self._starts, ends)

    @cached_property
    def _undisturbed_ends(self) -> Floats:
        return self.cost.rough_ends(self._starts, CollectiveConditions.undisturbed(self._state))

    def _disturbed_timing(self) -> CollectiveTiming:
        delay = self.cost.rough_ends(self._starts, self._conditions) - self._undisturbed_ends
        if delay.min() < 0:  # on faster links, the rough model's error shrinks too
            begins = self.cost.groups.latest_in_group(self._starts)
            rough = self._undisturbed_ends - begins
            ratio = np.divide(self._base_timing.ends - begins, rough, out=np.ones_like(rough), where=rough > 0)
            delay = np.where(delay < 0, delay * np.maximum(ratio, 0.0), delay)
        return self._add_delay(self._base_timing, delay)

    def _add_delay(self, timing: CollectiveTiming, delay: Floats) -> CollectiveTiming:
        ends = np.maximum(timing.ends + delay, self._starts)
        self.is_estimate = True
        return CollectiveTiming(ends, np.maximum(timing.transfer + ends - timing.ends, 0.0))

    def contended_timing(self, delay: Floats | None) -> CollectiveTiming:
        """Return the timing when competing collectives delay each worker by `delay` [s]."""
        if delay is None:
            return self.solo_timing
        delayed = self._add_delay(self.solo_timing, delay)
        if not self._is_disturbed(delayed.ends):
            return delayed
        # The delayed collective lasts into further states of the links.
        groups = self.cost.groups
        seconds = groups.latest_in_group(self.solo_timing.ends) - groups.latest_in_group(self._starts)
        self._conditions.stretch = 1 + np.divide(delay, seconds, out=np.zeros_like(delay), where=seconds > 0)
        return self._disturbed_timing()

    def costs_until(self, end: float) -> dict[float, CollectiveCostModel]:
        """Return the cost models for the links' states up to a time, by the approximate begin of each state [s]."""
        times, width = np.linspace(self._begin, end, NUM_SAMPLES, endpoint=False, retstep=True)
        return {
            next(span): cost for cost, span in itertools.groupby(times, lambda time: self._cost_at(time + width / 2))
        }

    def sent_before(self, starts: Floats, stops: Floats) -> Ints:
        """As `CollectiveCostModel.sent_before`; a worker stopped while frozen has sent nothing since freezing."""
        return self.cost.sent_before(starts, self._conditions.frozen_since(stops))
