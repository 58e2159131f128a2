"""The bandwidths and latencies that a scenario's `changes` give the links, as arrays."""

from __future__ import annotations

from bisect import bisect_right
from dataclasses import dataclass
from functools import cached_property, lru_cache
from typing import NamedTuple

import numpy as np

from psgdsim.core.trace import TraceEvent
from psgdsim.scenario.disturbances.changes import LinkEffect, LinkSchedule
from psgdsim.scenario.experiment import Experiment
from psgdsim.sim.clock import VirtualClock
from psgdsim.sim.disturbance_log import DisturbanceLog
from psgdsim.sim.disturbances.link_changes import LinkIndices, LinkScheduler
from psgdsim.sim.group_clock.background import BackgroundSource
from psgdsim.sim.network.max_min import Bools, Floats, Ints
from psgdsim.topologies.base import Topology


@dataclass(frozen=True, eq=False)
class NetworkState:
    """The state of all links at one time.

    Attributes:
        bandwidth: the bandwidth of each link [bit/s].
        latency: the latency of each link [s].
        partitions: for each partition, the hosts that cannot reach the others.
        background: the sources of background traffic that are sending, each with its backlog.
    """

    bandwidth: Floats
    latency: Floats
    partitions: tuple[Bools, ...] = ()
    background: tuple[tuple[BackgroundSource, int], ...] = ()

    @cached_property
    def is_down(self) -> bool:
        """Whether a link is down or the network is partitioned, so that messages must wait."""
        return bool(self.partitions) or not self.bandwidth.all()


class LinkInterval(NamedTuple):
    """A span [s] in which no link changes."""

    start: float
    end: float
    state: NetworkState


def _state_from_bytes(bandwidths: bytes, latencies: bytes) -> NetworkState:
    return NetworkState(np.frombuffer(bandwidths), np.frombuffer(latencies))


class _LinkEffects:
    """The effects of all changes on all links, which combine as in `LinkConditions`."""

    def __init__(self, nominal: NetworkState) -> None:
        self._nominal = nominal
        self._by_source: dict[int, Floats] = {}  # a row for each field of `LinkEffect`; NaN stands for None
        self._indices: dict[int, Ints] = {}  # by the identity of a list of links, which `LinkScheduler` keeps

    def set(self, source: int, links: LinkIndices, effect: LinkEffect) -> None:
        if source not in self._by_source:
            self._by_source[source] = np.repeat(_effect_column(LinkEffect()), len(self._nominal.bandwidth), axis=1)
        if id(links) not in self._indices:
            self._indices[id(links)] = np.array(links, np.int64)
        self._by_source[source][:, self._indices[id(links)]] = _effect_column(effect)

    def combined(self) -> tuple[Floats, Floats]:
        bandwidth = self._nominal.bandwidth
        latency = self._nominal.latency
        factor = np.ones_like(bandwidth)
        for _, (bandwidths, latencies, factors) in sorted(self._by_source.items()):
            bandwidth = np.where(np.isnan(bandwidths), bandwidth, bandwidths)
            latency = np.where(np.isnan(latencies), latency, latencies)
            factor *= factors
        return np.where(factor > 0, bandwidth, 0.0) * factor, latency


def _effect_column(effect: LinkEffect) -> Floats:
    return np.array(effect, float)[:, None]


class LinkChangeHistory:
    """The states of the links over time; the changes run on a separate clock.

    A state that recurs within the last `cache_size` states is the same object.

    Attributes:
        nominal: the state of the topology.
    """

    def __init__(self, experiment: Experiment, topology: Topology, cache_size: int) -> None:
        bandwidth = np.array([link.bandwidth for link in topology.links], float)
        self.nominal = NetworkState(bandwidth, np.array([link.latency for link in topology.links], float))
        self._env = VirtualClock()
        self.event_log = DisturbanceLog(lambda: self._env.now, experiment.max_simulated_events())
        self._effects = _LinkEffects(self.nominal)
        self._interned = lru_cache(cache_size)(_state_from_bytes)
        schedules = LinkScheduler(self._env, topology, self._effects, self.event_log, lambda: None)
        for i, change in enumerate(experiment.changes):
            if isinstance(change, LinkSchedule):
                schedules.start(i, change)
        self._starts = [0.0]
        self._states = [self._current_state()]

    def _current_state(self) -> NetworkState:
        return self._interned(*(array.tobytes() for array in self._effects.combined()))

    def interval_at(self, time: float) -> LinkInterval:
        """Return the state at `time` [s], and an interval for which the state is known to last."""
        while (start := self._env.peek()) <= time:
            while self._env.peek() <= start:
                self._env.step()
            self._starts.append(start)
            self._states.append(self._current_state())
        after = max(1, bisect_right(self._starts, time))
        end = self._starts[after] if after < len(self._starts) else float(self._env.peek())
        return LinkInterval(time, end, self._states[after - 1])

    def forget(self, before: float) -> None:
        """Drop the states that have ended by a time [s]."""
        num = max(0, bisect_right(self._starts, before) - 1)
        del self._starts[:num], self._states[:num]

    def events(self, end: float) -> list[TraceEvent]:
        """Return the changes up to a time [s], and any later ones that were read ahead."""
        self.interval_at(end)
        self._env.restart_at(max(end, self._env.now))
        self.event_log.end_all()
        return self.event_log.network_events
