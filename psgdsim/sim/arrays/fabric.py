"""The collectives in flight, which share links with each other.

The clock follows the slowest worker. A collective is in flight from its last entry to its last end, and each of its
groups is one fluid flow that loads all its links. Whenever the competitors change, the remaining time is recomputed,
and the members of a group end that much later or earlier.
"""

from __future__ import annotations

from functools import cached_property, lru_cache

import numpy as np
import simpy

from psgdsim.sim.arrays.prices.base import Price
from psgdsim.sim.clock import Clock
from psgdsim.sim.network.fluid import SAME_TIME
from psgdsim.sim.network.max_min import Floats, levels
from psgdsim.sim.ranks.coroutines import wait


class _InFlight:
    """A collective whose last member enters `now`; arrays have an entry for each group.

    Attributes:
        end: when its last member ends [s].
        delay: how much later each group ends than it would alone [s]; None while there is no delay.
    """

    def __init__(self, price: Price, starts: Floats, ends: Floats, env: Clock) -> None:
        self.price = price
        self.end = float(ends.max())
        self.delay: Floats | None = None
        self.done = env.event()
        self._seconds = price.seconds
        self._starts = starts
        self._ends = ends
        self._entered = env.now

    @cached_property
    def _undisturbed(self) -> tuple[Floats, Floats]:
        """Each group's end, and when the clock would pass it if the group were as late as the slowest [s]."""
        groups = self.price.groups
        ends = groups.largest(self._ends)
        return ends, np.minimum(self._entered + ends - groups.largest(self._starts), ends.max())

    def continue_with(self, seconds: Floats, now: float) -> None:
        """Rescale the remaining time as if the whole collective took `seconds`."""
        if seconds is self._seconds:
            return
        ends, on_clock = self._undisturbed
        delay = np.zeros_like(ends) if self.delay is None else self.delay
        factor = np.divide(seconds, self._seconds, out=np.ones_like(seconds), where=self._seconds > 0)
        self.delay = delay + np.maximum(on_clock + delay - now, 0.0) * (factor - 1)
        self.end = float((ends + self.delay).max())
        self._seconds = seconds


class Fabric:
    """The network of one set of members; without `has_sharing`, collectives do not delay each other."""

    def __init__(self, env: Clock, *, has_sharing: bool) -> None:
        self._env = env
        self._has_sharing = has_sharing
        self._in_flight: list[_InFlight] = []
        self._timer: simpy.Event | None = None
        self._seconds_of = lru_cache(256)(_seconds_together)

    @property
    def is_busy(self) -> bool:
        """Whether a collective is in flight."""
        return bool(self._in_flight)

    async def carry(self, price: Price, starts: Floats, ends: Floats) -> Floats | None:
        """Wait for a collective whose last member enters now; return by how much others delay each worker [s]."""
        collective = _InFlight(price, starts, ends, self._env)
        self._in_flight.append(collective)
        self._share()
        await wait(collective.done)
        return None if collective.delay is None else price.groups.spread(collective.delay)

    def forget(self) -> None:
        """Drop the cached durations, and with them the references to cost models."""
        self._seconds_of.cache_clear()

    def _share(self) -> None:
        """Recompute the remaining time of each collective, and schedule a wake-up for the first end."""
        now = self._env.now
        prices = tuple(each.price for each in self._in_flight)
        if len(prices) > 1 and self._has_sharing:
            all_seconds = self._seconds_of(prices)
        else:
            all_seconds = [price.seconds for price in prices]
        for each, seconds in zip(self._in_flight, all_seconds, strict=True):
            each.continue_with(seconds, now)
        if self._in_flight:
            due = min(each.end for each in self._in_flight)
            self._timer = self._env.timeout(max(0.0, due - now))
            self._timer.callbacks.append(self._wake)

    def _wake(self, timer: simpy.Event) -> None:
        if timer is not self._timer:  # SimPy cannot cancel a timeout
            return
        for each in [each for each in self._in_flight if each.end <= self._env.now * (1 + SAME_TIME)]:
            self._in_flight.remove(each)
            each.done.succeed()
        self._share()


def _seconds_together(prices: tuple[Price, ...]) -> list[Floats]:
    """Return the `seconds` of several collectives whose connections share the links max-min fairly."""
    demands = [price.demand for price in prices]
    firsts = np.cumsum([0, *(len(price.seconds) for price in prices)])
    alone = np.concatenate([price.demand.nbits / _durations(price) for price in prices])
    rates = levels(
        capacity=np.max([_utilisation(price) for price in prices], axis=0, initial=1.0),
        flow=np.concatenate([first + each.group for first, each in zip(firsts, demands, strict=False)]),
        link=np.concatenate([each.link for each in demands]),
        weight=np.concatenate([each.busy / each.nbits for each in demands]),
        ceiling=alone,
    )
    factors = np.split(alone / rates, firsts[1:-1])
    return [
        price.seconds * factor if factor.max() > 1 + 1e-6 else price.seconds
        for price, factor in zip(prices, factors, strict=True)
    ]


def _durations(price: Price) -> Floats:
    """Return each group's seconds as a divisor; on unlimited links they are 0."""
    return np.maximum(price.seconds, 1e-30)


def _utilisation(price: Price) -> Floats:
    """Return a collective's use of each link. Its groups end at different times, so their mean rates may exceed 1."""
    group, link, busy, _ = price.demand
    return np.bincount(link, busy / _durations(price)[group], len(price.load.busy)).astype(float)
