"""The timeline as columns: each computation, and each collective as one message of each member.

Of very many workers in collectives, the timeline shows a sample, some with faults, and those that any shown worker
has waited for. The critical path is then complete.
"""

from __future__ import annotations

import heapq
import math
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

import numpy as np

from psgdsim.base.units import ROUNDING
from psgdsim.core.delay_causes import CollectiveDelay, delay_name
from psgdsim.core.timeline_budget import RecentEvents
from psgdsim.core.trace import LATENCY_EVENT, RankReport, TraceEvent
from psgdsim.scenario.experiment import Experiment
from psgdsim.sim import fast_paths
from psgdsim.sim.group_clock.costs.base import CollectiveCostModel
from psgdsim.sim.group_clock.faults import LinkCutSchedule, OutageSchedule, SlowdownSchedule
from psgdsim.sim.network.max_min import Bools, Floats, Ints

MAX_SHOWN: Final = 128
NUM_SAMPLED: Final = 32
"""With more than `MAX_SHOWN` workers, the sample has this size."""

_STOP: Final = "stop"
"""The kind of a column that removes each rank's earlier events that end after `ends`."""


class _EventColumn(NamedTuple):
    """One event of each of `ranks`; `peers` and `nbytes` may hold for all. A collective has a `cost` instead."""

    kind: str
    name: str
    step: int
    ranks: Ints
    starts: Floats
    ends: Floats
    peers: Ints | int = -1
    nbytes: Ints | int = 0
    cost: CollectiveCostModel | None = None
    delay: CollectiveDelay = CollectiveDelay()


class GroupTimeline:
    """The events of each rank.

    Attributes:
        step: the current step.
        budget: chooses the steps that are kept.
    """

    def __init__(
        self, experiment: Experiment, outages: OutageSchedule, slowdowns: SlowdownSchedule, cuts: LinkCutSchedule
    ) -> None:
        self.step = 1
        self.budget = experiment.timeline_budget()
        self._experiment = experiment
        self._fault_histories = outages.history, slowdowns.history, cuts.history
        self._num_known = [0, 0, 0]
        self._faults: list[tuple[Sequence[int], str, float, float]] = []
        self._fault_times: list[float] = []  # a heap of the starts and ends that no step has passed
        self._columns: list[_EventColumn] = []
        self._collective_steps: set[int] = set()
        self._recent = RecentEvents[_EventColumn]()
        self._is_sampled = experiment.world_size > MAX_SHOWN and fast_paths.is_symmetric(experiment)

    @property
    def is_recording(self) -> bool:
        """Whether the current step is among the first ones, which are all recorded."""
        return self.step <= self.budget.last_step

    def _add(self, column: _EventColumn) -> None:
        if self.is_recording:
            self._keep(column)
        elif self.budget.has_faults:
            self._recent.current.append(column)

    def _keep(self, column: _EventColumn) -> None:
        self._columns.append(column)
        if column.cost is not None:
            self._collective_steps.add(column.step)
        num_shown = len(column.ranks)
        if self._is_sampled:  # each step with collectives adds about two awaited workers to all earlier steps
            num_shown = max(MAX_SHOWN, min(num_shown, 2 * len(self._collective_steps)))
        self.budget.num_events += num_shown * (1 if column.cost is None else 2)

    def add(self, kind: str, name: str, ranks: Ints, starts: Floats, ends: Floats, peers: Ints | int = -1) -> None:
        """Record an event for each rank, omitting events of zero duration."""
        self._add(_EventColumn(kind, name, self.step, ranks, starts, ends, peers))

    def add_collective(
        self, tag: str, ranks: Ints, cost: CollectiveCostModel, starts: Floats, ends: Floats, delay: CollectiveDelay
    ) -> None:
        """Record a collective from each group's last entry on; see `TraceEvent` for the form."""
        self._add(_EventColumn("receive", tag, self.step, ranks, starts, ends, cost=cost, delay=delay))

    def add_messages(self, tag: str, pairs: tuple[Ints, Ints], starts: Floats, ends: Floats, nbytes: int) -> None:
        """Record a message for each pair of a sender and a receiver."""
        srcs, dsts = pairs
        self._add(_EventColumn("send", tag, self.step, srcs, starts, ends, dsts, nbytes))
        self._add(_EventColumn("receive", tag, self.step, dsts, starts, ends, srcs, nbytes))

    def truncate(self, ranks: Ints, stops: Floats) -> None:
        """Drop each rank's events that end after the rank's time in `stops` [s]."""
        self._add(_EventColumn(_STOP, "", self.step, ranks, stops, stops))

    def end_step(self, step: int, now: float) -> None:
        """Begin the next step; the slowest worker has ended `step` at `now` [s]."""
        self.budget.end_step(0, step, now)
        self.step = step + 1
        if self.budget.has_faults:
            self._keep_near_faults(now)

    # --- faults -----------------------------------------------------------------------------------------------

    def _keep_near_faults(self, now: float) -> None:
        for ranks, name, start, end in self._new_faults():
            self._faults.append((ranks, name, start, end))
            heapq.heappush(self._fault_times, start)
            heapq.heappush(self._fault_times, end)
        while self._fault_times and self._fault_times[0] <= now:
            self.budget.note_fault(heapq.heappop(self._fault_times))
        for column in self._recent.end_step(now, self.budget.fault_time):
            self._keep(column)

    def _new_faults(self) -> Iterator[tuple[Sequence[int], str, float, float]]:
        """Yield the ranks, name, start and end [s] of each fault that has become known since the last call."""
        losses, slowdowns, cuts = self._fault_histories
        num_losses, num_slowdowns, num_cuts = self._num_known
        self._num_known = [len(losses), len(slowdowns), len(cuts)]
        for loss in losses[num_losses:]:
            yield [loss.rank], "crash", loss.time, loss.back_at
        for rank, span in slowdowns[num_slowdowns:]:
            yield [rank], "freeze" if span.factor == math.inf else f"{span.factor:g}x slower", span.start, span.end
        for fault, outage in cuts[num_cuts:]:
            yield fault.ranks or (), "cut", outage.start, sum(outage)

    # --- results ----------------------------------------------------------------------------------------------

    def fill_reports(self, reports: list[RankReport], end: float) -> None:
        """Add the events to each rank's report, including the faults up to the run's `end` [s]."""
        if not self._experiment.timeline_steps:
            return
        self._keep_near_faults(end)
        for rank, event in reversed(list(self._events_backwards())):
            reports[rank].events.append(event)
        for ranks, name, start, stop in self._faults[: self._experiment.max_simulated_events()]:
            for rank in ranks if start < end else ():
                reports[rank].events.append(TraceEvent("fault", name, start, min(stop, end), 0))
        num_missing = self.step - 1 - len({column.step for column in self._columns})
        for report in reports:  # at least one event in each missing step
            report.dropped_events = max(num_missing, int(self._is_sampled and not report.events))

    def _events_backwards(self) -> Iterator[tuple[int, TraceEvent]]:
        """Yield the shown events with their ranks; a worker is shown up to the last time that it was awaited."""
        num = self._experiment.num_ranks
        is_shown = np.arange(num) % (num // NUM_SAMPLED + 1 if self._is_sampled else 1) == 0
        is_shown[[ranks[0] for ranks, *_ in self._faults[:NUM_SAMPLED] if ranks]] = True
        stops = np.full(num, math.inf)
        for column in reversed(self._columns):
            if column.kind == _STOP:
                stops[column.ranks] = np.minimum(stops[column.ranks], column.ends)
                continue
            if self._is_sampled:
                is_shown[column.ranks[column.ends.argmax()]] = True
                is_shown[_awaited_ranks(column, is_shown)] = True
            for part in [column] if column.cost is None else _collective_columns(column, column.cost):
                yield from _column_events(part, is_shown[part.ranks] & (part.ends <= stops[part.ranks]))


def _awaited_ranks(column: _EventColumn, is_shown: Bools) -> Ints:
    """Return the last member to enter, and the slowest sender, of each group that has a shown member."""
    if (cost := column.cost) is None:
        return column.ranks[:0]
    awaited: Ints = np.array([cost.groups.group_argmax(times) for times in (column.starts, cost.peer_seconds)])
    return column.ranks[awaited].take(np.unique(cost.groups.group_of[is_shown[column.ranks]]), axis=1)


def _collective_columns(column: _EventColumn, cost: CollectiveCostModel) -> Iterator[_EventColumn]:
    """Yield the receives, delays and sends of a collective; a group's delays are with its slowest sender."""
    groups = cost.groups
    begins = groups.latest_in_group(column.starts)
    receives = column._replace(starts=begins, ends=np.maximum(column.ends, begins), peers=-1 - groups.group_of)
    yield receives

    total = groups.broadcast(cost.seconds)
    shares = np.divide(cost.peer_seconds, total, out=np.ones_like(total), where=total > cost.peer_seconds)
    group_ends = groups.group_max(column.ends)
    undisturbed = group_ends - sum(ends - starts for starts, ends in column.delay.parts)
    arrivals = begins + shares * (groups.broadcast(undisturbed) - begins)
    senders = groups.group_argmax(cost.peer_seconds)
    delays = column._replace(kind="delay", ranks=column.ranks[senders], peers=-1 - np.arange(len(senders)))
    for starts, ends in column.delay.parts:
        yield delays._replace(name=delay_name(column.name, column.delay.causes), starts=starts, ends=ends)
        is_held_up = arrivals * (1 + ROUNDING) >= groups.broadcast(starts)
        arrivals = arrivals + is_held_up * groups.broadcast(ends - starts)
    if column.delay.parts:  # the slowest sender may escape the delay, and then cannot show where the hops begin
        yield delays._replace(name=delay_name(column.name, LATENCY_EVENT), starts=arrivals[senders], ends=group_ends)
        # Among the members that end early, only the sends that are about as slow as the slowest last to the end.
        relative = np.round(shares / np.maximum(groups.latest_in_group(shares), 1e-30), 2)
        arrivals = np.where(arrivals < receives.ends, arrivals, begins + relative * (receives.ends - begins))
    yield receives._replace(kind="send", ends=arrivals, peers=column.ranks[cost.peers], nbytes=cost.sent[:, 0])


def _column_events(column: _EventColumn, is_kept: Bools) -> Iterator[tuple[int, TraceEvent]]:
    if column.kind == "send":
        is_kept &= column.nbytes > 0
    elif column.kind != "receive":
        is_kept &= column.ends > column.starts * (1 + ROUNDING)
    arrays = np.broadcast_arrays(column.ranks, column.starts, column.ends, column.peers, column.nbytes)
    for rank, start, end, peer, nbytes in zip(*(array[is_kept].tolist() for array in arrays), strict=True):
        yield rank, TraceEvent(column.kind, column.name, start, end, column.step, peer, nbytes)
