"""One collective of all groups: the cost model, and the delay from disturbances and competing collectives."""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import replace

import numpy as np

from psgdsim.base.arrays.spans import merge_spans, spread_over_spans
from psgdsim.core.delay_causes import CollectiveDelay, DelayCauses
from psgdsim.sim.group_clock.cluster import GroupClockCluster
from psgdsim.sim.group_clock.conditions import CollectiveConditions
from psgdsim.sim.group_clock.costs.base import CollectiveCostModel, CollectiveTiming
from psgdsim.sim.group_clock.costs.cache import CostCache
from psgdsim.sim.group_clock.link_states import NetworkState
from psgdsim.sim.group_clock.load import LinkLoad
from psgdsim.sim.network.max_min import Floats, Ints


def scale_gains(delay: Floats, seconds: Floats, rough: Floats) -> Floats:
    """Scale a rough model's negative delays from its durations to `seconds`: on faster links, its error shrinks too."""
    ratio = np.divide(seconds, rough, out=np.ones_like(rough), where=rough > 0)
    return np.where(delay < 0, delay * np.maximum(ratio, 0.0), delay)


class InFlightCollective:
    """A collective that `ranks` enter at the times `starts` [s]; the last rank enters now.

    Attributes:
        cost: the cost model for the current state of the links.
        starts: when each worker can begin, which for a frozen one is its thaw [s].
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
        self._conditions = cluster.conditions(ranks, float(starts.min()))
        self.starts = self._conditions.ready_times(starts)
        self._base_timing = self.cost.timing(self.starts)
        self.is_estimate = self._is_disturbed(self._base_timing.ends)
        self.solo_timing = self._disturbed_timing() if self.is_estimate else self._base_timing
        for source in cluster.links.background:
            source.record_collective(self.cost.load.busy, cluster.env.now, float(self.solo_timing.ends.max()))

    def _is_disturbed(self, ends: Floats) -> bool:
        conditions = self._conditions
        return conditions.delays is not None or not conditions.are_undisturbed(self._state, self.starts, ends)

    def _disturbed_timing(self) -> CollectiveTiming:
        undisturbed = self.cost.rough_ends(self.starts, CollectiveConditions.undisturbed(self._state))
        delay = self.cost.rough_ends(self.starts, self._conditions) - undisturbed
        begins = self.cost.groups.latest_in_group(self.starts)
        delay = scale_gains(delay, self._base_timing.ends - begins, undisturbed - begins)
        return self._add_delay(self._base_timing, delay)

    def _add_delay(self, timing: CollectiveTiming, delay: Floats) -> CollectiveTiming:
        ends = np.maximum(timing.ends + delay, self.starts)
        return CollectiveTiming(ends, np.maximum(timing.transfer + ends - timing.ends, 0.0))

    def contended_timing(self, delay: Floats | None) -> CollectiveTiming:
        """Return the timing when competing collectives delay each worker by `delay` [s]."""
        if delay is None:
            return self.solo_timing
        self.is_estimate = True
        delayed = self._add_delay(self.solo_timing, delay)
        if not self._is_disturbed(delayed.ends):
            return delayed
        # The delayed collective lasts into further states of the links.
        groups = self.cost.groups
        seconds = groups.latest_in_group(self.solo_timing.ends) - groups.latest_in_group(self.starts)
        self._conditions.stretch = 1 + np.divide(delay, seconds, out=np.zeros_like(delay), where=seconds > 0)
        return self._disturbed_timing()

    def sent_before(self, starts: Floats, stops: Floats) -> Ints:
        """As `CollectiveCostModel.sent_before`; a worker stopped while frozen has sent nothing since freezing."""
        return self.cost.sent_before(starts, np.minimum(stops, self._conditions.first_freeze(stops, stops)))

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

    def record(self, tag: str, ends: Floats) -> None:
        """Put the collective on the timeline, with its delay against the best state of the links that it has met."""
        cost, delay = self.cost, CollectiveDelay()
        timeline = self._cluster.timeline
        if self.is_estimate and (timeline.is_recording or timeline.budget.has_faults) and self._is_disturbed(ends):
            intervals = self._conditions.intervals_between(self._begin, float(ends.max()))
            best = max(intervals, key=lambda each: (self._pace_and_busy(each.state)[0], -each.state.latency.sum()))
            best_time = max(best.start, self._begin)
            cost, delay = self._cost_at(best_time), self._delay_against(best_time, ends)
        timeline.add_collective(tag, self._ranks, cost, self.starts, ends, delay)

    def _delay_against(self, best_time: float, ends: Floats) -> CollectiveDelay:
        """Return the time that disturbances have added, placed where they have happened."""
        conditions, latest = self._conditions, self.cost.groups.group_max
        usual = self._cluster.links.cost_state_at(best_time)
        intervals = list(conditions.intervals_between(float(self.starts.min()), float(ends.max())))
        freezes = conditions.freezes_between(self.starts, ends)
        causes = self._network_causes(usual, {each.state for each in intervals})._replace(
            frozen_ranks=np.unique(self._ranks[freezes.position]).tolist(),
            has_random_delays=conditions.delays is not None,
        )
        spans = [(start, end) for start, end, state in intervals if any(self._network_causes(usual, [state]))]
        spans = merge_spans([*spans, *zip(freezes.start, freezes.end, strict=True)]) or [(0.0, np.inf)]

        seconds = latest(self._base_timing.ends) - latest(self.starts)
        seconds *= self._cost_at(best_time).seconds / np.maximum(self.cost.seconds, 1e-30)
        seconds *= 1.0 if conditions.stretch is None else latest(conditions.stretch)
        delay = np.maximum(latest(ends) - latest(self.starts) - seconds, 0.0) * any(causes)
        return CollectiveDelay(str(causes), list(spread_over_spans(delay, spans, latest(self.starts), latest(ends))))

    def _network_causes(self, usual: NetworkState, states: Collection[NetworkState]) -> DelayCauses:
        is_used = self.cost.load.nbits > 0
        is_down = np.any([state.bandwidth == 0 for state in states], axis=0)
        is_slow = np.any([(each.bandwidth < usual.bandwidth) | (each.latency > usual.latency) for each in states], 0)
        links = self._cluster.links.network.topology.links
        return DelayCauses(
            has_partition=any(state.partitions for state in states),
            down_links=[links[link].name for link in np.flatnonzero(is_used & is_down)],
            slow_links=[links[link].name for link in np.flatnonzero(is_used & is_slow & ~is_down)],
            has_background=any(is_used[source.links].any() for state in states for source, _ in state.background),
        )
