"""Jitter and packet loss on the group clock: the delays of millions of messages, taken from pools of drawn ones."""

from __future__ import annotations

import math
from collections.abc import Callable, Hashable, Iterator
from functools import partial
from typing import Final, NamedTuple, Protocol

import numpy as np

from psgdsim.base import rng
from psgdsim.scenario.disturbances.changes import Jitter, PacketLoss
from psgdsim.scenario.disturbances.link_rows import links_matching
from psgdsim.scenario.experiment import Experiment
from psgdsim.sim.network.max_min import Floats, Ints
from psgdsim.topologies.base import Topology

POOL_SIZE: Final = 2**14


class _RoutedFlows(Protocol):
    def sum_along_routes(self, of_links: Floats) -> Floats: ...


class DelayEffects(NamedTuple):
    """The effects of jitter and packet loss on a set of messages.

    Attributes:
        pools: for each change, the pool of each message's delay.
        rates: the highest rate that loss allows on each message's route [bit/s].
    """

    pools: Ints
    rates: Floats


class RandomDelays:
    """The changes of a run that delay messages at random; `has_any` says whether there is one."""

    def __init__(self, experiment: Experiment, topology: Topology) -> None:
        self._generator = rng.stream(experiment.scenario.seed, "delay")
        self._topology = topology
        self._changes = [change for change in experiment.changes if isinstance(change, Jitter | PacketLoss)]
        self.has_any = bool(self._changes)
        self._pools = np.zeros((1, POOL_SIZE))  # the first pool is for messages without a delay
        self._pool_indices: dict[Hashable, int] = {}

    def _pool_index(self, key: Hashable, draw: Callable[[np.random.Generator], float]) -> int:
        if key not in self._pool_indices:
            self._pool_indices[key] = len(self._pools)
            self._pools = np.vstack([self._pools, [draw(self._generator) for _ in range(POOL_SIZE)]])
        return self._pool_indices[key]

    def effects_on(self, flows: _RoutedFlows, nbytes: Floats) -> DelayEffects:
        """Return the effects on one message of each flow."""
        pools = np.zeros((len(self._changes), len(nbytes)), np.int64)
        rates = np.full(len(nbytes), math.inf)
        is_small = np.ones(len(nbytes), bool)
        for i, change in enumerate(self._changes):
            is_affected = np.zeros(len(self._topology.links))
            is_affected[list(links_matching("links", change.links, self._topology))] = 1.0
            counts = flows.sum_along_routes(is_affected)
            if isinstance(change, Jitter):
                pools[i, counts > 0] = self._pool_index(i, change.draw)
                continue
            num_segments = np.ceil(nbytes / change.segment)
            for indices, num, round_trip, size in self._message_classes(flows, counts, num_segments):
                in_window = min(size * change.segment, change.window(num))
                draw = partial(change.delay, num, round_trip, in_window)
                pools[i, indices] = self._pool_index((i, num, round_trip, in_window), draw)
                rates[indices] = np.minimum(rates[indices], change.rate(num, round_trip))
                is_small[indices] &= nbytes[indices] <= change.window(num)
        return DelayEffects(pools, np.where(is_small, math.inf, rates))

    def _message_classes(
        self, flows: _RoutedFlows, counts: Floats, sizes: Floats
    ) -> Iterator[tuple[Ints, int, float, float]]:
        """Yield the sets of messages with equally many lossy links, equal round trips [s] and equal sizes."""
        round_trips = 2 * flows.sum_along_routes(np.array([link.latency for link in self._topology.links]))
        kinds, kind_of = np.unique(np.array([counts, round_trips, sizes]), axis=1, return_inverse=True)
        for kind, (num, round_trip, size) in enumerate(kinds.T.tolist()):
            if num:
                yield np.flatnonzero(kind_of.ravel() == kind), int(num), round_trip, size

    def means(self, pools: Ints) -> Floats:
        """Return the mean delay of each message [s], given `DelayEffects.pools`."""
        means: Floats = self._pools.mean(axis=1)[pools].sum(axis=0)
        return means

    def draw(self, pools: Ints, num: int) -> Floats:
        """Return `num` delays of each message along a new first axis [s], given `DelayEffects.pools`."""
        delays: Floats = self._pools[pools, self._generator.integers(POOL_SIZE, size=(num, *pools.shape))].sum(axis=1)
        return delays
