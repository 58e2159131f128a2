"""The disturbances of a collective: link changes and outages, frozen workers, random delays and competing collectives.

A cost model holds for one state of the links. A disturbed collective is therefore simulated twice with a rough model
of its messages, with and without the disturbances, and ends later by the difference.
"""

from __future__ import annotations

import math
from bisect import bisect_right
from collections.abc import Callable, Iterator
from typing import Final

import numpy as np

from psgdsim.sim.arrays.delays import RandomDelays
from psgdsim.sim.arrays.faults import Freezes
from psgdsim.sim.arrays.link_states import Epoch, LinkState
from psgdsim.sim.network.max_min import Floats, Ints

ByState = Callable[[LinkState], Floats]
"""A function from a state of the links to one duration per message [s]."""

_INSTANT: Final = 1e-30


class Conditions:
    """The disturbances of one collective; `intervals` yields the link states from the first entry on.

    Args:
        freezes: returns the freezes that begin before a time [s]; None if no worker ever freezes.
        keeps_rates: whether a message keeps the rate with which it has begun, as in the network model `ideal`.

    Attributes:
        stretch: how many times longer competing collectives make each worker's messages; None without any.
        delays: the random delays of messages; None without any.
    """

    def __init__(
        self,
        epochs: Iterator[Epoch],
        freezes: Callable[[float], Freezes] | None = None,
        delays: RandomDelays | None = None,
        *,
        keeps_rates: bool = False,
    ) -> None:
        self.stretch: Floats | None = None
        self.delays = delays
        self.keeps_rates = keeps_rates
        self._later = epochs
        self._epochs = [next(epochs)]
        self._ends = [self._epochs[0].end]
        self._find_freezes = freezes
        self._freezes = None if freezes is None else freezes(self._epochs[0].start)

    @staticmethod
    def calm(state: LinkState) -> Conditions:
        """Return the conditions that a cost model assumes: one constant link state, and no disturbance."""
        return Conditions(iter([Epoch(0.0, math.inf, state)]))

    def among(self, places: Ints) -> Conditions:
        """Return the conditions for the workers at `positions`, which are renumbered from 0."""
        find = self._find_freezes
        freezes = None if find is None else lambda time: find(time).among(places)
        some = Conditions(self._from(0.0), freezes, self.delays, keeps_rates=self.keeps_rates)
        some.stretch = None if self.stretch is None else self.stretch[places]
        return some

    def are_calm(self, state: LinkState, starts: Floats, ends: Floats) -> bool:
        """Return whether the links stay in `state`, and no worker is frozen, from `starts` to `ends` [s]."""
        last = float(ends.max())
        for epoch in self._from(0.0):
            if epoch.state is not state:
                return False
            if epoch.end >= last:
                break
        return self._freezes is None or self.first_freeze(starts, ends).min() == math.inf

    def _from(self, time: float) -> Iterator[Epoch]:
        index = bisect_right(self._ends, time)
        while True:
            while index == len(self._epochs):
                self._epochs.append(next(self._later))
                self._ends.append(self._epochs[-1].end)
            if self._ends[index] > time:
                yield self._epochs[index]
            index += 1

    def epoch_at(self, time: float) -> Epoch:
        """Return the state of the links at a time [s]."""
        return next(self._from(time))

    def at(self, times: Floats, by_state: ByState) -> Floats:
        """Return `by_state` for each message, in the link state at that message's entry of `times` [s]."""
        last = times.max()
        epochs = self._from(times.min())
        epoch = next(epochs)
        values = by_state(epoch.state)
        while epoch.end <= last:
            epoch = next(epochs)
            values = np.where(times >= epoch.start, by_state(epoch.state), values)
        return values

    def finish(self, begins: Floats, seconds: ByState) -> Floats:
        """Return the end times of messages that start at `begins` [s]; `seconds` gives durations per state."""
        epochs = self._from(begins.min())
        epoch = next(epochs)
        whole = seconds(epoch.state)
        ends = begins + whole
        left = np.ones_like(begins)
        is_open = ends > epoch.end
        while is_open.any():
            done = np.maximum(epoch.end - begins, 0.0) / np.maximum(whole, _INSTANT)
            if self.keeps_rates:
                is_open &= done == 0
            left = left - done
            epoch = next(epochs)
            whole = seconds(epoch.state)
            begins = np.maximum(begins, epoch.start)
            ends = np.where(is_open, begins + np.maximum(left, _INSTANT) * whole, ends)
            is_open &= ends > epoch.end
        return ends

    def first_change(self, begins: Floats, ends: Floats, by_state: ByState, usual: LinkState) -> Floats:
        """Return when `by_state` first differs from its `usual` value during each message [s], or infinity."""
        found = np.full(len(begins), math.inf)
        last = ends.max()
        for epoch in self._from(begins.min()):
            is_met = (by_state(epoch.state) != by_state(usual)) & (epoch.start < ends) & (epoch.end > begins)
            found = np.where(is_met, np.minimum(found, epoch.start), found)
            if epoch.end >= last:
                break
        return found

    # --- frozen workers ---------------------------------------------------------------------------------------

    def first_freeze(self, begins: Floats, ends: Floats) -> Floats:
        """Return the start of each worker's first freeze between its times [s]; infinity if it has none."""
        found = np.full(len(begins), math.inf)
        if (freezes := self._freezes_before(float(ends.max()))) is not None:
            is_met = (freezes.start < ends[freezes.place]) & (freezes.end > begins[freezes.place])
            np.minimum.at(found, freezes.place[is_met], freezes.start[is_met])
        return found

    def frozen_since(self, times: Floats) -> Floats:
        """Return each worker's time [s], or if it is frozen then, the start of that freeze."""
        return np.minimum(times, self.first_freeze(times, times))

    def _freezes_before(self, time: float) -> Freezes | None:
        if self._freezes is not None and self._freezes.known_until <= time:
            assert self._find_freezes is not None
            self._freezes = self._find_freezes(time)
        return self._freezes

    def ready(self, times: Floats, entry_of: Ints | None = None) -> Floats:
        """Return `times` [s], postponed until frozen workers thaw; `entry_of` gives each worker's flat index."""
        while self._freezes is not None:
            freezes = self._freezes_before(float(times.max()))
            assert freezes is not None
            entries = freezes.place if entry_of is None else entry_of[freezes.place]
            wanted = times.take(entries)
            is_frozen = (freezes.start <= wanted) & (wanted < freezes.end)
            if not is_frozen.any():
                break
            times = times.copy()
            np.maximum.at(times.reshape(-1), entries[is_frozen], freezes.end[is_frozen])
        return times

    def ready_to_send(self, times: Floats, senders: Ints) -> Floats:
        """Return `ready` for messages, given the worker that sends each."""
        while (freezes := self._freezes_before(float(times.max()))) is not None:
            near = np.flatnonzero((freezes.start <= times.max()) & (freezes.end > times.min()))[:, None]
            is_frozen = (senders == freezes.place[near]) & (freezes.start[near] <= times)
            thaws = np.where(is_frozen, freezes.end[near], 0.0).max(axis=0, initial=0.0)
            if (thaws <= times).all():
                break
            times = np.maximum(times, thaws)
        return times
