"""The parts of a run on the group clock that outlive restarts and changes of members."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field
from functools import partial

import numpy as np

from psgdsim.core.fast_paths import Exchange
from psgdsim.scenario.disturbances.faults import Suspend
from psgdsim.scenario.experiment import Experiment
from psgdsim.sim import ways
from psgdsim.sim.arrays.books import Books
from psgdsim.sim.arrays.conditions import Conditions
from psgdsim.sim.arrays.delays import RandomDelays
from psgdsim.sim.arrays.draws import Draws
from psgdsim.sim.arrays.exactness import OnEstimate
from psgdsim.sim.arrays.faults import Outages, Slowdowns
from psgdsim.sim.arrays.links import Links
from psgdsim.sim.arrays.prices.catalog import Catalog
from psgdsim.sim.arrays.timeline import Timeline
from psgdsim.sim.arrays.usage import Usage
from psgdsim.sim.clock import Clock
from psgdsim.sim.network.max_min import Floats, Ints
from psgdsim.sim.ranks.kernel_times import KernelTimes
from psgdsim.sim.values.shapes import Shapes


@dataclass
class Census:
    """The collectives and the number of kernels that the first worker's program has called."""

    exchanges: Counter[Exchange] = field(default_factory=Counter)
    num_kernels: int = 0


class Cluster:
    """The machines, links and faults of an experiment, and its records. `env` has the time of the slowest worker."""

    def __init__(self, experiment: Experiment, on_estimate: OnEstimate, shapes: Shapes | None = None) -> None:
        num = experiment.world_size
        self.experiment = experiment
        self.on_estimate = on_estimate
        self.census = Census()
        self.shapes = shapes or Shapes()
        self.env = Clock()
        self.topology = experiment.topology.build(num)
        self.links = Links(experiment, self.topology)
        self.speeds = np.array([self.topology.speed(rank) for rank in range(num)])
        self.kernel_times = KernelTimes.of(experiment, self.topology, 0)
        self.draws = Draws(experiment)
        self.outages = Outages(experiment)
        self.slowdowns = Slowdowns(experiment)
        self.delays = RandomDelays(experiment, self.topology)
        self._strikes = (self.outages.strikes, self.slowdowns.strikes, self.links.cuts.strikes)
        self._may_freeze = any(fault.effect(Suspend) for fault in experiment.faults)
        self.books = Books(num, 1 if experiment.trace == "off" else num)
        self.usage = Usage([link.name for link in self.topology.links])
        self.timeline = Timeline(experiment)

    def begin(self, ranks: Ints, time: float) -> Catalog:
        """Drop all scheduled events, set the clock [s], and return a cost cache for the collectives of `ranks`."""
        self.env.restart_at(time)
        return Catalog(self.links, ranks, has_only_streams=ways.has_only_streams(self.experiment))

    def begin_step(self, step: int, ranks: Ints, times: Floats) -> None:
        """Trigger the faults due when `ranks` begin a step at `times` [s]; infinity means that a rank does not."""
        if any(self.links.cuts.strikes.due_in(step, ranks, times)):  # earlier collectives may still be in flight
            self.on_estimate(None)
        for strikes in self._strikes:
            strikes.begin_step(step, ranks, times)

    def next_fault_step(self, after: int) -> float:
        """Return the next step at whose start a fault is due."""
        return min(strikes.next_step(after) for strikes in self._strikes)

    def count_background(self, end: float) -> None:
        """Add the background traffic up to a time [s] to the statistics of the links."""
        for source in self.links.background:
            if (stop := min(source.end, end)) > source.start:
                load = source.load_per_second(self.links.nominal.bandwidth)
                self.usage.add(load, source.start, stop, stop - source.start)

    def conditions(self, ranks: Ints, since: float) -> Conditions:
        """Return the conditions that affect the collectives of `ranks` from the time `since` on [s]."""
        freezes = partial(self.slowdowns.freezes, ranks, since) if self._may_freeze else None
        delays = self.delays if self.delays.has_any else None
        is_ideal = self.links.network.model.model == "ideal"
        return Conditions(self.links.epochs(since), freezes, delays, keeps_rates=is_ideal)
