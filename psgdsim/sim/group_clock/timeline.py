"""The timeline of the first steps: each computation, and each collective as one message of each member."""

from __future__ import annotations

import math

import numpy as np

from psgdsim.base.units import ROUNDING
from psgdsim.core.trace import RankReport, TraceEvent
from psgdsim.scenario.experiment import Experiment
from psgdsim.sim.group_clock.costs.base import CollectiveCostModel
from psgdsim.sim.group_clock.faults import LinkCutSchedule, OutageSchedule, SlowdownSchedule
from psgdsim.sim.network.max_min import Floats, Ints


class GroupTimeline:
    """The events of each rank.

    Attributes:
        step: the current step.
    """

    def __init__(self, experiment: Experiment) -> None:
        self.step = 1
        self._last_step = experiment.timeline_steps
        self._events: list[list[TraceEvent]] = [[] for _ in range(experiment.world_size if self._last_step else 0)]

    @property
    def is_recording(self) -> bool:
        """Whether the current step is recorded."""
        return self.step <= self._last_step

    def add(self, kind: str, name: str, ranks: Ints, starts: Floats, ends: Floats) -> None:
        """Record an event for each rank, omitting events of zero duration."""
        if not self.is_recording:
            return
        for rank, start, end in zip(ranks.tolist(), starts.tolist(), ends.tolist(), strict=True):
            if end > start * (1 + ROUNDING):
                self._events[rank].append(TraceEvent(kind, name, start, end, self.step))

    def add_collective(self, tag: str, ranks: Ints, cost: CollectiveCostModel, starts: Floats, ends: Floats) -> None:
        """Record a collective from each group's last entry on; see `TraceEvent` for the form."""
        if not self.is_recording:
            return
        groups = cost.groups
        begins = groups.latest_in_group(starts)
        total = groups.broadcast(cost.seconds)
        shares = np.divide(cost.peer_seconds, total, out=np.ones_like(total), where=total > cost.peer_seconds)
        arrivals = begins + shares * (groups.latest_in_group(ends) - begins)
        columns = (ranks, ranks[cost.peers], begins, arrivals, np.maximum(ends, begins), cost.sent[:, 0])
        for rank, dst, begin, arrival, end, nbytes in zip(*(column.tolist() for column in columns), strict=True):
            if nbytes:
                self._events[rank].append(TraceEvent("send", tag, begin, arrival, self.step, dst, nbytes))
            self._events[rank].append(TraceEvent("receive", tag, begin, end, self.step))

    def truncate(self, ranks: Ints, stops: Floats) -> None:
        """Drop each rank's events that end after the rank's time in `stops` [s]."""
        if self.is_recording:
            for rank, stop in zip(ranks.tolist(), stops.tolist(), strict=True):
                self._events[rank] = [event for event in self._events[rank] if event.end <= stop]

    def fill_reports(
        self,
        reports: list[RankReport],
        outages: OutageSchedule,
        slowdowns: SlowdownSchedule,
        cuts: LinkCutSchedule,
        end: float,
    ) -> None:
        """Add the events to each rank's report, including the faults up to the run's `end` [s]."""
        if not self._events:
            return
        faults = [(loss.rank, "crash", loss.time, loss.back_at) for loss in outages.history]
        for rank, span in slowdowns.history:
            faults.append((rank, "freeze" if span.factor == math.inf else f"{span.factor:g}x slower", *span[:2]))
        for fault, outage in cuts.history:
            faults += [(rank, "cut", outage.start, sum(outage)) for rank in fault.ranks or ()]
        for rank, name, start, stop in faults:
            if start < end:
                self._events[rank].append(TraceEvent("fault", name, start, min(stop, end), 0))
        for report, events in zip(reports, self._events, strict=True):
            report.events = events
            report.dropped_events = int(max(0, self.step - 1 - self._last_step))  # at least one in each later step
