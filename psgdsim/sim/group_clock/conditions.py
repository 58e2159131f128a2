"""The disturbances of a collective: link changes and outages, frozen workers, random delays and competing collectives.

A cost model holds for one state of the links. A disturbed collective is therefore simulated twice with a rough model
of the messages, with and without the disturbances, and ends later by the difference.
"""

from __future__ import annotations

import math
from bisect import bisect_right
from collections.abc import Callable, Iterator
from typing import Final

import numpy as np

from psgdsim.sim.group_clock.delays import RandomDelays
from psgdsim.sim.group_clock.faults import FreezeSpans
from psgdsim.sim.group_clock.link_states import LinkInterval, NetworkState
from psgdsim.sim.network.max_min import Floats, Ints

TimesByState = Callable[[NetworkState], Floats]
"""A function from a state of the links to one duration per message [s]."""

_EPSILON: Final = 1e-30
_NO_FREEZES: Final = FreezeSpans(np.zeros(0, np.int64), np.zeros(0), np.zeros(0), math.inf)


class CollectiveConditions:
    """The disturbances of one collective; `intervals` yields the link states from the first entry on.

    Args:
        freezes: returns the freezes that begin before a time [s]; None if no worker ever freezes.
        keeps_rates: whether a message keeps its initial rate, as in the network model `ideal`.

    Attributes:
        stretch: how many times longer competing collectives make each worker's messages; None without any.
        delays: the random delays of messages; None without any.
    """

    def __init__(
        self,
        intervals: Iterator[LinkInterval],
        freezes: Callable[[float], FreezeSpans] | None = None,
        delays: RandomDelays | None = None,
        *,
        keeps_rates: bool = False,
    ) -> None:
        self.stretch: Floats | None = None
        self.delays = delays
        self.keeps_rates = keeps_rates
        self._upcoming = intervals
        self._intervals = [next(intervals)]
        self._ends = [self._intervals[0].end]
        self._find_freezes = freezes
        self._freezes = None if freezes is None else freezes(self._intervals[0].start)

    @staticmethod
    def undisturbed(state: NetworkState) -> CollectiveConditions:
        """Return the conditions that a cost model assumes: one constant link state, and no disturbance."""
        return CollectiveConditions(iter([LinkInterval(0.0, math.inf, state)]))

    def subset(self, positions: Ints) -> CollectiveConditions:
        """Return the conditions for the workers at `positions`, which are renumbered from 0."""
        find = self._find_freezes
        freezes = None if find is None else lambda time: find(time).subset(positions)
        subset = CollectiveConditions(self._intervals_from(0.0), freezes, self.delays, keeps_rates=self.keeps_rates)
        subset.stretch = None if self.stretch is None else self.stretch[positions]
        return subset

    def are_undisturbed(self, state: NetworkState, starts: Floats, ends: Floats) -> bool:
        """Return whether the links stay in `state`, and no worker is frozen, from `starts` to `ends` [s]."""
        if any(interval.state is not state for interval in self.intervals_between(0.0, float(ends.max()))):
            return False
        return self._freezes is None or self.first_freeze(starts, ends).min() == math.inf

    def _intervals_from(self, time: float) -> Iterator[LinkInterval]:
        index = bisect_right(self._ends, time)
        while True:
            while index == len(self._intervals):
                self._intervals.append(next(self._upcoming))
                self._ends.append(self._intervals[-1].end)
            if self._ends[index] > time:
                yield self._intervals[index]
            index += 1

    def intervals_between(self, start: float, end: float) -> Iterator[LinkInterval]:
        """Yield the intervals that overlap a span [s]; at least one."""
        for interval in self._intervals_from(start):
            yield interval
            if interval.end >= end:
                return

    def interval_at(self, time: float) -> LinkInterval:
        """Return the state of the links at a time [s]."""
        return next(self._intervals_from(time))

    def values_at(self, times: Floats, by_state: TimesByState) -> Floats:
        """Return `by_state` for each message, in the link state at that message's entry of `times` [s]."""
        last = times.max()
        intervals = self._intervals_from(times.min())
        interval = next(intervals)
        values = by_state(interval.state)
        while interval.end <= last:
            interval = next(intervals)
            values = np.where(times >= interval.start, by_state(interval.state), values)
        return values

    def finish_times(self, begins: Floats, seconds: TimesByState) -> Floats:
        """Return the end times of messages that start at `begins` [s]; `seconds` gives durations per state."""
        intervals = self._intervals_from(begins.min())
        interval = next(intervals)
        duration = seconds(interval.state)
        ends = begins + duration
        left = np.ones_like(begins)
        is_open = ends > interval.end
        while is_open.any():
            done = np.maximum(interval.end - begins, 0.0) / np.maximum(duration, _EPSILON)
            if self.keeps_rates:
                is_open &= done == 0
            left = left - done
            interval = next(intervals)
            duration = seconds(interval.state)
            begins = np.maximum(begins, interval.start)
            ends = np.where(is_open, begins + np.maximum(left, _EPSILON) * duration, ends)
            is_open &= ends > interval.end
        return ends

    def first_change(self, begins: Floats, ends: Floats, by_state: TimesByState, usual: NetworkState) -> Floats:
        """Return when `by_state` first differs from `by_state(usual)` during each message [s], or infinity."""
        first = np.full(len(begins), math.inf)
        for interval in self.intervals_between(begins.min(), ends.max()):
            is_met = (by_state(interval.state) != by_state(usual)) & (interval.start < ends) & (interval.end > begins)
            first = np.where(is_met, np.minimum(first, interval.start), first)
        return first

    # --- frozen workers ---------------------------------------------------------------------------------------

    def freezes_between(self, begins: Floats, ends: Floats) -> FreezeSpans:
        """Return the freezes that overlap their worker's span from `begins` to `ends` [s]."""
        position, start, end, known_until = self._freezes_before(float(ends.max())) or _NO_FREEZES
        is_met = (start < ends[position]) & (end > begins[position])
        return FreezeSpans(position[is_met], start[is_met], end[is_met], known_until)

    def first_freeze(self, begins: Floats, ends: Floats) -> Floats:
        """Return the start of each worker's first freeze between `begins` and `ends` [s], or infinity."""
        first = np.full(len(begins), math.inf)
        freezes = self.freezes_between(begins, ends)
        np.minimum.at(first, freezes.position, freezes.start)
        return first

    def _freezes_before(self, time: float) -> FreezeSpans | None:
        if self._find_freezes and self._freezes and self._freezes.known_until <= time:
            self._freezes = self._find_freezes(time)
        return self._freezes

    def ready_times(self, times: Floats, entry_of: Ints | None = None) -> Floats:
        """Return `times` [s], postponed until frozen workers thaw; `entry_of` gives each worker's flat index."""
        while self._freezes and (freezes := self._freezes_before(float(times.max()))):
            entries = freezes.position if entry_of is None else entry_of[freezes.position]
            wanted = times.take(entries)
            is_frozen = (freezes.start <= wanted) & (wanted < freezes.end)
            if not is_frozen.any():
                break
            times = times.copy()
            np.maximum.at(times.reshape(-1), entries[is_frozen], freezes.end[is_frozen])
        return times

    def send_times(self, times: Floats, senders: Ints) -> Floats:
        """Return `ready_times` for messages, given the worker that sends each."""
        while (freezes := self._freezes_before(float(times.max()))) is not None:
            near = np.flatnonzero((freezes.start <= times.max()) & (freezes.end > times.min()))[:, None]
            is_frozen = (senders == freezes.position[near]) & (freezes.start[near] <= times)
            thaws = np.where(is_frozen, freezes.end[near], 0.0).max(axis=0, initial=0.0)
            if (thaws <= times).all():
                break
            times = np.maximum(times, thaws)
        return times
