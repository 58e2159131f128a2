"""The collectives in flight, which share links with each other.

The clock follows the slowest worker. A collective is in flight from the last member's entry to the last member's end.
Each group is one fluid flow that loads all the group's links. Whenever the competitors change, the remaining time is
recomputed, and the members of a group end that much later or earlier.
"""

from __future__ import annotations

from functools import cached_property, lru_cache

import numpy as np
import simpy

from psgdsim.sim.clock import VirtualClock
from psgdsim.sim.group_clock.costs.base import CollectiveCostModel
from psgdsim.sim.network.fluid import TIME_TOLERANCE
from psgdsim.sim.network.max_min import Floats, fair_levels
from psgdsim.sim.ranks.coroutines import wait


class _FabricTransfer:
    """A collective whose last member enters `now`; arrays have an entry for each group.

    Attributes:
        end: when the last member ends [s].
        delay: how much later each group ends than without competitors [s]; None while there is no delay.
    """

    def __init__(self, cost: CollectiveCostModel, starts: Floats, ends: Floats, env: VirtualClock) -> None:
        self.cost = cost
        self.end = float(ends.max())
        self.delay: Floats | None = None
        self.done = env.event()
        self._seconds = cost.seconds
        self._starts = starts
        self._ends = ends
        self._entered = env.now

    @cached_property
    def _solo_ends(self) -> tuple[Floats, Floats]:
        """Each group's end, and when the clock would pass that end if the group were as late as the slowest [s]."""
        groups = self.cost.groups
        ends = groups.group_max(self._ends)
        return ends, np.minimum(self._entered + ends - groups.group_max(self._starts), ends.max())

    def rescale_remainder(self, seconds: Floats, now: float) -> None:
        """Rescale the remaining time as if the whole collective took `seconds`."""
        if seconds is self._seconds:
            return
        ends, on_clock = self._solo_ends
        delay = np.zeros_like(ends) if self.delay is None else self.delay
        factor = np.divide(seconds, self._seconds, out=np.ones_like(seconds), where=self._seconds > 0)
        self.delay = delay + np.maximum(on_clock + delay - now, 0.0) * (factor - 1)
        self.end = float((ends + self.delay).max())
        self._seconds = seconds


class CollectiveFabric:
    """The network of one set of members; without `has_sharing`, collectives do not delay each other."""

    def __init__(self, env: VirtualClock, *, has_sharing: bool) -> None:
        self._env = env
        self._has_sharing = has_sharing
        self._in_flight: list[_FabricTransfer] = []
        self._timer: simpy.Event | None = None
        self._shared_seconds = lru_cache(256)(_contended_seconds)

    @property
    def is_busy(self) -> bool:
        """Whether a collective is in flight."""
        return bool(self._in_flight)

    async def carry(self, cost: CollectiveCostModel, starts: Floats, ends: Floats) -> Floats | None:
        """Wait for a collective whose last member enters now; return by how much others delay each worker [s]."""
        collective = _FabricTransfer(cost, starts, ends, self._env)
        self._in_flight.append(collective)
        self._reschedule()
        await wait(collective.done)
        return None if collective.delay is None else cost.groups.broadcast(collective.delay)

    def forget(self) -> None:
        """Drop the cached durations, which releases the references to cost models."""
        self._shared_seconds.cache_clear()

    def _reschedule(self) -> None:
        """Recompute the remaining time of each collective, and schedule a wake-up for the first end."""
        now = self._env.now
        costs = tuple(transfer.cost for transfer in self._in_flight)
        if len(costs) > 1 and self._has_sharing:
            all_seconds = self._shared_seconds(costs)
        else:
            all_seconds = [cost.seconds for cost in costs]
        for transfer, seconds in zip(self._in_flight, all_seconds, strict=True):
            transfer.rescale_remainder(seconds, now)
        if self._in_flight:
            due = min(transfer.end for transfer in self._in_flight)
            self._timer = self._env.timeout(max(0.0, due - now))
            self._timer.callbacks.append(self._finish_due)

    def _finish_due(self, timer: simpy.Event) -> None:
        if timer is not self._timer:  # SimPy cannot cancel a timeout
            return
        horizon = self._env.now * (1 + TIME_TOLERANCE)
        for transfer in [transfer for transfer in self._in_flight if transfer.end <= horizon]:
            self._in_flight.remove(transfer)
            transfer.done.succeed()
        self._reschedule()


def _contended_seconds(costs: tuple[CollectiveCostModel, ...]) -> list[Floats]:
    """Return the `seconds` of several collectives whose connections share the links max-min fairly."""
    demands = [cost.demand for cost in costs]
    firsts = np.cumsum([0, *(len(cost.seconds) for cost in costs)])
    alone = np.concatenate([cost.demand.nbits / _nonzero_seconds(cost) for cost in costs])
    rates = fair_levels(
        capacity=np.max([_link_utilisation(cost) for cost in costs], axis=0, initial=1.0),
        flow=np.concatenate([first + demand.group for first, demand in zip(firsts, demands, strict=False)]),
        link=np.concatenate([demand.link for demand in demands]),
        weight=np.concatenate([demand.busy / demand.nbits for demand in demands]),
        ceiling=alone,
    )
    factors = np.split(alone / rates, firsts[1:-1])
    return [
        cost.seconds * factor if factor.max() > 1 + 1e-6 else cost.seconds
        for cost, factor in zip(costs, factors, strict=True)
    ]


def _nonzero_seconds(cost: CollectiveCostModel) -> Floats:
    """Return each group's duration as a safe divisor; on unlimited links, the true duration is 0."""
    return np.maximum(cost.seconds, 1e-30)


def _link_utilisation(cost: CollectiveCostModel) -> Floats:
    """Return a collective's use of each link, which may exceed 1 because groups end at different times."""
    group, link, busy, _ = cost.demand
    return np.bincount(link, busy / _nonzero_seconds(cost)[group], len(cost.load.busy)).astype(float)
