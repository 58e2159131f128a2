"""The parts of a run on the group clock that outlive restarts and changes of members."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field
from functools import partial

import numpy as np

from psgdsim.core.fast_paths import CollectiveSpec
from psgdsim.scenario.disturbances.faults import SuspendEffect
from psgdsim.scenario.experiment import Experiment
from psgdsim.sim import fast_paths
from psgdsim.sim.clock import VirtualClock
from psgdsim.sim.group_clock.conditions import CollectiveConditions
from psgdsim.sim.group_clock.costs.cache import CostCache
from psgdsim.sim.group_clock.counters import RankCounters
from psgdsim.sim.group_clock.delays import RandomDelays
from psgdsim.sim.group_clock.exactness import OnEstimate
from psgdsim.sim.group_clock.faults import OutageSchedule, SlowdownSchedule
from psgdsim.sim.group_clock.gradient_times import GradientTimeSampler
from psgdsim.sim.group_clock.link_stats import GroupLinkStats
from psgdsim.sim.group_clock.links import NetworkTimeline
from psgdsim.sim.group_clock.timeline import GroupTimeline
from psgdsim.sim.network.max_min import Floats, Ints
from psgdsim.sim.ranks.kernel_times import KernelTimes
from psgdsim.sim.recovery.column_log import ColumnLog
from psgdsim.sim.recovery.row_archive import RowArchive
from psgdsim.sim.values.shapes import ShapeBackend


@dataclass
class CallCounts:
    """The collectives and the number of kernels that the first worker's program has called."""

    exchanges: Counter[CollectiveSpec] = field(default_factory=Counter)
    num_kernels: int = 0


class GroupClockCluster:
    """The machines, links, faults and records of an experiment. `env` has the time of the slowest worker.

    `is_precise` is that of `RingHops`.
    """

    def __init__(
        self,
        experiment: Experiment,
        on_estimate: OnEstimate,
        shapes: ShapeBackend | None,
        archive: RowArchive,
        *,
        is_precise: bool,
    ) -> None:
        num = experiment.world_size
        self.experiment = experiment
        self.on_estimate = on_estimate
        self.is_precise = is_precise
        self.call_counts = CallCounts()
        self.shapes = shapes or ShapeBackend()
        self.env = VirtualClock()
        self.topology = experiment.topology.build(experiment.num_ranks)
        self.links = NetworkTimeline(experiment, self.topology)
        self.speeds = np.array([self.topology.speed(rank) for rank in range(num)])
        self.kernel_times = KernelTimes(experiment, self.topology, 0)
        self.gradient_times = GradientTimeSampler(experiment)
        self.outages = OutageSchedule(experiment)
        self.slowdowns = SlowdownSchedule(experiment)
        self.delays = RandomDelays(experiment, self.topology)
        self._fault_queues = (self.outages.queue, self.slowdowns.queue, self.links.cuts.queue)
        self._may_freeze = any(fault.effect(SuspendEffect) for fault in experiment.faults)
        self.counters = RankCounters(
            num, 1 if experiment.trace == "off" else num, ColumnLog(experiment.num_ranks, archive)
        )
        self.usage = GroupLinkStats(
            [link.name for link in self.topology.links],
            has_queues=experiment.network.model != "ideal",
            has_background=bool(self.links.background),
        )
        self._counted_until = 0.0
        self.timeline = GroupTimeline(experiment, self.outages, self.slowdowns, self.links.cuts)

    def reset(self, ranks: Ints, time: float) -> CostCache:
        """Drop all scheduled events, set the clock [s], and return a cost cache for the collectives of `ranks`."""
        self.env.restart_at(time)
        return CostCache(
            self.links,
            ranks,
            has_only_streams=fast_paths.has_only_streams(self.experiment),
            is_precise=self.is_precise,
        )

    def begin_step(self, step: int, ranks: Ints, times: Floats) -> None:
        """Trigger the faults due when `ranks` begin a step at `times` [s]; infinity means that a rank does not."""
        if any(self.links.cuts.queue.due_in(step, ranks, times)):  # earlier collectives may still be in flight
            self.on_estimate(None)
        for queue in self._fault_queues:
            queue.begin_step(step, ranks, times)

    @property
    def triggered_faults(self) -> frozenset[int]:
        """See `Outcome.triggered_faults`."""
        return frozenset(source for queue in self._fault_queues for source in queue.triggered)

    def next_fault_step(self, after: int) -> float:
        """Return the next step at whose start a fault is due."""
        return min(queue.next_step(after) for queue in self._fault_queues)

    def count_link_states(self, end: float) -> None:
        """Add the outages and the background traffic up to a time [s] to the statistics, before they are pruned."""
        while self._counted_until < end:
            start, until, state = self.links.interval_at(self._counted_until)
            self._counted_until = until = min(until, end)
            if state.is_down:
                self.usage.outages.append((start, until, np.flatnonzero(state.bandwidth == 0)))
            for source, _ in state.background:
                if source.can_send(state.bandwidth, state.partitions):
                    self.usage.add(source.load_per_second(state.bandwidth), start, until, until - start)

    def conditions(self, ranks: Ints, since: float) -> CollectiveConditions:
        """Return the conditions that affect the collectives of `ranks` from the time `since` on [s]."""
        freezes = partial(self.slowdowns.freezes, ranks, since) if self._may_freeze else None
        delays = self.delays if self.delays.has_any else None
        is_ideal = self.links.network.model.model == "ideal"
        return CollectiveConditions(self.links.intervals_from(since), freezes, delays, keeps_rates=is_ideal)
