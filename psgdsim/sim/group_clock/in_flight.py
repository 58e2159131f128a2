"""One collective of all groups: the cost model, and the delay from disturbances and competing collectives."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import cached_property

import numpy as np

from psgdsim.core.delay_causes import DelayCauses
from psgdsim.sim.group_clock.cluster import GroupClockCluster
from psgdsim.sim.group_clock.conditions import CollectiveConditions
from psgdsim.sim.group_clock.costs.base import CollectiveCostModel, CollectiveTiming
from psgdsim.sim.group_clock.costs.cache import CostCache
from psgdsim.sim.group_clock.link_states import NetworkState
from psgdsim.sim.group_clock.load import LinkLoad
from psgdsim.sim.network.max_min import Floats, Ints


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
        self._cluster = cluster
        self._ranks = ranks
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

    def sent_before(self, starts: Floats, stops: Floats) -> Ints:
        """As `CollectiveCostModel.sent_before`; a worker stopped while frozen has sent nothing since freezing."""
        return self.cost.sent_before(starts, self._conditions.frozen_since(stops))

    # --- records ----------------------------------------------------------------------------------------------

    def _pace_and_busy(self, state: NetworkState) -> tuple[float, Floats]:
        """Return the collective's rough progress per second in a state, and the time that it needs of each link [s]."""
        load = self.cost.load
        with np.errstate(divide="ignore", invalid="ignore"):
            nbits = np.where(np.isinf(self._state.bandwidth), load.nbits, load.busy * self._state.bandwidth)
            busy = np.where(nbits > 0, nbits / state.bandwidth, 0.0)
        seconds = max(self.cost.seconds.max() - load.busy.max(initial=0), 1e-30) + busy.max(initial=0)
        return 1 / seconds, np.nan_to_num(busy, posinf=0.0)

    def load_until(self, end: float) -> LinkLoad:
        """Return the load on the links, at the bandwidths that they have up to the collective's end [s]."""
        intervals = list(self._conditions.intervals_between(self._begin, end)) if self.is_estimate else []
        if len(intervals) < 2:
            return self.cost.load
        paces, busy = zip(*(self._pace_and_busy(interval.state) for interval in intervals), strict=True)
        progress = np.multiply(paces, np.diff([self._begin, *(each.start for each in intervals[1:]), end])) + 1e-30
        return replace(self.cost.load, busy=np.minimum(np.average(busy, 0, progress), end - self._begin))

    def record(self, tag: str, starts: Floats, ends: Floats) -> None:
        """Put the collective on the timeline: in the best state of the links that it has met, and then its delay."""
        cost, undisturbed = self.cost, ends
        if self.is_estimate and self._cluster.timeline.is_recording and self._is_disturbed(ends):
            intervals = self._conditions.intervals_between(self._begin, float(ends.max()))
            best = max(intervals, key=lambda each: (self._pace_and_busy(each.state)[0], -each.state.latency.sum()))
            best_time = max(best.start, self._begin)
            cost = self._cost_at(best_time)
            seconds = cost.groups.group_max(self._base_timing.ends) - cost.groups.group_max(self._starts)
            seconds = cost.groups.broadcast(seconds * cost.seconds / np.maximum(self.cost.seconds, 1e-30))
            seconds *= 1.0 if self._conditions.stretch is None else self._conditions.stretch
            undisturbed = self.record_delay(cost.groups.latest_in_group(starts) + seconds, ends, best_time)
        self._cluster.timeline.add_collective(tag, self._ranks, cost, starts, undisturbed)

    def record_delay(self, undisturbed: Floats, ends: Floats, best_time: float | None = None) -> Floats:
        """Record the delay as a pause that is named after its causes, and return when that begins [s]."""
        usual = self._state if best_time is None else self._cluster.links.cost_state_at(best_time)
        if not (causes := str(self._delay_causes(usual, ends))):
            return ends
        self._cluster.timeline.add("pause", causes, self._ranks, undisturbed, ends)
        return np.minimum(undisturbed, ends)

    def _delay_causes(self, usual: NetworkState, ends: Floats) -> DelayCauses:
        conditions = self._conditions
        states = {each.state for each in conditions.intervals_between(float(self._starts.min()), float(ends.max()))}
        is_used = self.cost.load.nbits > 0
        is_down = np.any([state.bandwidth == 0 for state in states], axis=0)
        is_slow = np.any([(each.bandwidth < usual.bandwidth) | (each.latency > usual.latency) for each in states], 0)
        links = self._cluster.links.network.topology.links
        return DelayCauses(
            frozen_ranks=self._ranks[conditions.first_freeze(self._starts, ends) < np.inf].tolist(),
            has_partition=any(state.partitions for state in states),
            down_links=[links[link].name for link in np.flatnonzero(is_used & is_down)],
            slow_links=[links[link].name for link in np.flatnonzero(is_used & is_slow & ~is_down)],
            has_background=any(is_used[source.links].any() for state in states for source, _ in state.background),
            has_random_delays=conditions.delays is not None,
        )
