"""The state of the links at any time of a run, which can be read ahead: changes, cuts and background traffic."""

from __future__ import annotations

import math
from collections.abc import Iterator
from functools import lru_cache
from typing import Final

import numpy as np

from psgdsim.base.per_rank import Parted
from psgdsim.base.units import ROUNDING
from psgdsim.core.trace import Event
from psgdsim.scenario.disturbances.link_rows import links_matching
from psgdsim.scenario.experiment import Experiment
from psgdsim.sim.arrays.background import Source, sources_of
from psgdsim.sim.arrays.faults import Cuts
from psgdsim.sim.arrays.link_states import Epoch, LinkState, LinkStates
from psgdsim.sim.clock import Clock
from psgdsim.sim.network.network import Network
from psgdsim.topologies.base import Topology

MAX_STATES: Final = 32
MAX_LINKS: Final = 2**19
"""Cost models are cached for at most this many link states, with at most this many links in total."""


class Links:
    """The state of a run's links over time.

    Attributes:
        network: carries no messages; it has the paths and rates of the state last given to `apply`.
        nominal: the state of the topology.
        num_kept: the number of states whose cost models are cached.
        background: the sources of background traffic.
    """

    def __init__(self, experiment: Experiment, topology: Topology) -> None:
        self.network = Network(Clock(), topology, experiment.scenario.network)
        self.num_kept = int(np.clip(MAX_LINKS // max(1, len(topology.links)), 2, MAX_STATES))
        self.background = sources_of(experiment, self.network)
        self.cuts = Cuts(experiment)
        self._experiment = experiment
        self._states = LinkStates(experiment, topology, self.num_kept)
        self.nominal = self._states.nominal
        self._applied = self.nominal
        self._checked = 0.0  # no link is down for too long before this time [s]
        self._combined = lru_cache(self.num_kept)(self._combine)
        self._repaired = lru_cache(self.num_kept)(self._repair)

    def at(self, time: float) -> Epoch:
        """Return the state at a time [s], and how long it lasts at least."""
        _, end, state = self._states.at(time)
        cuts, next_cut = self.cuts.at(time)
        sources = tuple((each, each.backlog(time)) for each in self.background if each.start <= time < each.end)
        edges = [edge for each in self.background for edge in (each.start, each.end) if edge > time]
        if cuts or sources:
            state = self._combined(state, cuts, sources)
        return Epoch(time, min(end, next_cut, *edges), state)

    def _combine(self, state: LinkState, cuts: tuple[int, ...], sources: tuple[tuple[Source, int], ...]) -> LinkState:
        topology = self.network.topology
        bandwidth = state.bandwidth.copy()
        sides = []
        for fault in map(self._experiment.faults.__getitem__, cuts):
            bandwidth[list(links_matching("links", fault.links, topology))] = 0.0
            if fault.is_partition:
                hosts = [topology.host_of(rank) for rank in fault.ranks or ()]
                sides.append(np.isin(np.arange(len(topology.hosts)), hosts))
        return LinkState(bandwidth, state.latency, tuple(sides), sources)

    def epochs(self, time: float) -> Iterator[Epoch]:
        """Yield the states from a time on [s]; raise `Parted` if links are down until ranks lose each other."""
        timeout = self._experiment.scenario.real.heartbeat_timeout * (1 - ROUNDING)
        down_since = math.inf
        while time < math.inf:
            epoch = self.at(time)
            down_since = min(down_since, time) if epoch.state.is_down else math.inf
            if epoch.state.is_down and epoch.end - down_since >= timeout:
                cuts, _ = self.cuts.at(time)
                key = f"faults.{cuts[0]}" if cuts else "changes"
                raise Parted(f"{key} (links are down for longer than real.heartbeat_timeout)")
            yield epoch
            time = epoch.end

    def pass_by(self, earliest: float, latest: float) -> None:
        """Check for link timeouts up to the slowest worker's time, and drop states before the fastest's [s]."""
        for epoch in self.epochs(self._checked):
            if not epoch.state.is_down:
                self._checked = min(epoch.end, max(epoch.start, earliest))
            if epoch.end > latest:
                break
        self._states.forget(min(earliest, self._checked))
        self.cuts.forget(min(earliest, self._checked))

    def priced_at(self, time: float) -> LinkState:
        """Return the state that cost models use at `time` [s]: no link is down, and there is no other traffic."""
        state = self._states.at(time).state
        return self._repaired(state) if state.is_down else state

    def _repair(self, state: LinkState) -> LinkState:
        return LinkState(np.where(state.bandwidth > 0, state.bandwidth, self.nominal.bandwidth), state.latency)

    def apply(self, state: LinkState) -> None:
        """Put `network` into a state in which no link is down."""
        before = self._applied
        self._applied = state
        differs = (state.bandwidth != before.bandwidth) | (state.latency != before.latency)
        for link in np.flatnonzero(differs).tolist():
            self.network.set_link(link, bandwidth=float(state.bandwidth[link]), latency=float(state.latency[link]))

    def events(self, end: float) -> list[Event]:
        """Return the changes and the cuts of links in a run that ends at a time [s]."""
        events = self._states.events(end)
        for fault, outage in self.cuts.past:
            if fault.links:
                events.append(Event("fault", f"cut {', '.join(fault.links)}", outage.start, sum(outage), 0))
        return [each._replace(end=min(each.end, end)) for each in events if each.start <= end]
