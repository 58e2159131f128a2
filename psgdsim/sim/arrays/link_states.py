"""The bandwidths and latencies that a scenario's `changes` give the links, as arrays."""

from __future__ import annotations

from bisect import bisect_right
from dataclasses import dataclass
from functools import cached_property, lru_cache
from typing import NamedTuple

import numpy as np

from psgdsim.core.trace import Event
from psgdsim.scenario.disturbances.changes import Course, Effect
from psgdsim.scenario.experiment import Experiment
from psgdsim.sim.arrays.background import Source
from psgdsim.sim.clock import Clock
from psgdsim.sim.disturbances.link_changes import Courses, Links
from psgdsim.sim.network.max_min import Bools, Floats, Ints
from psgdsim.sim.notes import Notes
from psgdsim.topologies.base import Topology


@dataclass(frozen=True, eq=False)
class LinkState:
    """The state of all links at one time.

    Attributes:
        bandwidth: the bandwidth of each link [bit/s].
        latency: the latency of each link [s].
        sides: for each partition, the hosts that cannot reach the others.
        background: the sources of background traffic that are sending, each with its backlog.
    """

    bandwidth: Floats
    latency: Floats
    sides: tuple[Bools, ...] = ()
    background: tuple[tuple[Source, int], ...] = ()

    @cached_property
    def is_down(self) -> bool:
        """Whether a link is down or the network is partitioned, so that messages must wait."""
        return bool(self.sides) or not self.bandwidth.all()


class Epoch(NamedTuple):
    """A span [s] in which no link changes."""

    start: float
    end: float
    state: LinkState


def _state_of(bandwidths: bytes, latencies: bytes) -> LinkState:
    return LinkState(np.frombuffer(bandwidths), np.frombuffer(latencies))


class _Effects:
    """The effects of all changes on all links, which combine as in `LinkConditions`."""

    def __init__(self, nominal: LinkState) -> None:
        self._nominal = nominal
        self._of_source: dict[int, Floats] = {}  # a row for each field of `Effect`; NaN stands for None
        self._indices: dict[int, Ints] = {}  # by the identity of a list of links, which `Courses` keeps

    def set(self, source: int, links: Links, effect: Effect) -> None:
        if source not in self._of_source:
            self._of_source[source] = np.repeat(_column(Effect()), len(self._nominal.bandwidth), axis=1)
        if id(links) not in self._indices:
            self._indices[id(links)] = np.array(links, np.int64)
        self._of_source[source][:, self._indices[id(links)]] = _column(effect)

    def combined(self) -> tuple[Floats, Floats]:
        bandwidth = self._nominal.bandwidth
        latency = self._nominal.latency
        factor = np.ones_like(bandwidth)
        for _, (bandwidths, latencies, factors) in sorted(self._of_source.items()):
            bandwidth = np.where(np.isnan(bandwidths), bandwidth, bandwidths)
            latency = np.where(np.isnan(latencies), latency, latencies)
            factor *= factors
        return np.where(factor > 0, bandwidth, 0.0) * factor, latency


def _column(effect: Effect) -> Floats:
    return np.array(effect, float)[:, None]


class LinkStates:
    """The states of the links over time; the changes run on a clock of their own.

    A recurring state is the same object, if it is one of the last `num_kept`.

    Attributes:
        nominal: the state of the topology.
    """

    def __init__(self, experiment: Experiment, topology: Topology, num_kept: int) -> None:
        bandwidth = np.array([link.bandwidth for link in topology.links], float)
        self.nominal = LinkState(bandwidth, np.array([link.latency for link in topology.links], float))
        self._env = Clock()
        self._notes = Notes(lambda: self._env.now, experiment.max_events)
        self._effects = _Effects(self.nominal)
        self._interned = lru_cache(num_kept)(_state_of)
        courses = Courses(self._env, topology, self._effects, self._notes, lambda: None)
        for i, change in enumerate(experiment.changes):
            if isinstance(change, Course):
                courses.start(i, change)
        self._starts = [0.0]
        self._states = [self._present()]

    def _present(self) -> LinkState:
        return self._interned(*(each.tobytes() for each in self._effects.combined()))

    def at(self, time: float) -> Epoch:
        """Return the state at a time [s], and how long it lasts at least."""
        while (start := self._env.peek()) <= time:
            while self._env.peek() <= start:
                self._env.step()
            self._starts.append(start)
            self._states.append(self._present())
        after = max(1, bisect_right(self._starts, time))
        end = self._starts[after] if after < len(self._starts) else float(self._env.peek())
        return Epoch(time, end, self._states[after - 1])

    def forget(self, before: float) -> None:
        """Drop the states that have ended by a time [s]."""
        num = max(0, bisect_right(self._starts, before) - 1)
        del self._starts[:num], self._states[:num]

    def events(self, end: float) -> list[Event]:
        """Return the changes up to a time [s], and any later ones that were read ahead."""
        self.at(end)
        self._env.restart_at(max(end, self._env.now))
        self._notes.end_all()
        return self._notes.network
