"""The faults of a run as lists of times, which can be read ahead: who is down, slow or cut off when."""

from __future__ import annotations

import heapq
import itertools
import math
from collections import defaultdict
from collections.abc import Callable, Iterator
from typing import NamedTuple

import numpy as np

from psgdsim.base.units import ROUNDING, TIME
from psgdsim.scenario.disturbances.availability import Outage
from psgdsim.scenario.disturbances.faults import (
    DisconnectEffect,
    Fault,
    KillEffect,
    SuspendEffect,
    ThrottleEffect,
)
from psgdsim.scenario.experiment import Experiment
from psgdsim.sim.disturbances.faults import LINK_TARGET, fault_targets
from psgdsim.sim.network.max_min import Floats, Ints


class _FaultOccurrence(NamedTuple):
    """One occurrence of a fault on a rank. Events up to `deadline` [s] precede the fault."""

    deadline: float
    source: int
    rank: int
    outage: Outage


def _end_of_instant(time: float) -> float:
    """Return the latest time that differs from `time` only by rounding [s]."""
    return time * (1 + 1e-12)


def just_after(time: float) -> float:
    """Return a time just after the deadlines of all faults that occur up to `time` [s]."""
    return math.nextafter(_end_of_instant(time), math.inf)


class _FaultQueue:
    """The occurrences of the faults that `is_relevant` selects, in chronological order."""

    def __init__(self, experiment: Experiment, is_relevant: Callable[[Fault], object]) -> None:
        self._faults = experiment.faults
        self._heap: list[_FaultOccurrence] = []
        self.triggered: set[int] = set()  # the faults that a step has triggered
        self._upcoming: dict[tuple[int, int], Iterator[Outage]] = {}
        self._at_step: dict[int, list[tuple[int, int]]] = defaultdict(list)
        for source, fault in enumerate(self._faults):
            targets = fault_targets(fault, experiment.world_size)
            if is_relevant(fault) and fault.when.at_step is not None:
                self._at_step[fault.when.at_step] += [(source, target) for target in targets]
            elif is_relevant(fault):
                for target, outages in fault.timed_outages(targets, experiment.scenario.seed, source).items():
                    self._upcoming[source, target] = outages
                    self._push_next(source, target)

    def _push_next(self, source: int, rank: int) -> None:
        for outage in itertools.islice(self._upcoming.get((source, rank), ()), 1):
            heapq.heappush(self._heap, _FaultOccurrence(outage.start * (1 - ROUNDING), source, rank, outage))

    @property
    def next_time(self) -> float:
        return self._heap[0].deadline if self._heap else math.inf

    def next_step(self, after: int) -> float:
        return min((step for step, due in self._at_step.items() if due and step > after), default=math.inf)

    def pop(self) -> _FaultOccurrence:
        occurrence = heapq.heappop(self._heap)
        self._push_next(occurrence.source, occurrence.rank)
        return occurrence

    def due_in(self, step: int, ranks: Ints, times: Floats) -> Iterator[_FaultOccurrence]:
        """Yield the faults due if `ranks` begin a step at `times` [s]; infinity means that a rank does not."""
        for source, rank in self._at_step.get(step, ()):
            begins = times if rank == LINK_TARGET else times[ranks == rank]
            if (start := float(begins.min(initial=math.inf))) < math.inf:
                yield _FaultOccurrence(
                    _end_of_instant(start), source, rank, Outage(start, self._faults[source].when.length)
                )

    def begin_step(self, step: int, ranks: Ints, times: Floats) -> None:
        for occurrence in list(self.due_in(step, ranks, times)):
            self._at_step[step].remove((occurrence.source, occurrence.rank))
            self.triggered.add(occurrence.source)
            heapq.heappush(self._heap, occurrence)


class RankStatusChange(NamedTuple):
    """The loss of a rank until `back_at` [s], or its restart. Events up to `deadline` precede the change."""

    deadline: float
    time: float
    rank: int
    is_loss: bool = False
    back_at: float = 0.0
    reason: str = ""
    at_step: int = 0


class OutageSchedule:
    """The losses and returns of workers.

    Attributes:
        down_until: when each rank that is down returns [s].
        incarnations: the number of processes that each rank has had.
        history: each loss so far that a fault has caused.
    """

    def __init__(self, experiment: Experiment) -> None:
        self.queue = _FaultQueue(experiment, lambda fault: fault.may_lose_ranks)
        self.down_until: dict[int, float] = {}
        self.incarnations = np.ones(experiment.world_size, np.int64)
        self.history: list[RankStatusChange] = []
        self._faults = experiment.faults
        self._heartbeat_timeout = experiment.scenario.real.heartbeat_timeout
        self._startup_time = experiment.costs.startup_time
        self._changes: list[RankStatusChange] = []

    @property
    def next_time(self) -> float:
        """A time up to which nothing changes [s]."""
        return min(self.queue.next_time, self._changes[0].deadline if self._changes else math.inf)

    def peek(self, before: float) -> RankStatusChange | None:
        """Return the first change before a time [s], if there is one."""
        while self.next_time < before:
            if self.queue.next_time <= self.next_time:
                self._add(self.queue.pop())
            elif (first := self._changes[0]).is_loss or self.down_until.get(first.rank) == first.time:
                return first
            else:  # a further fault has prolonged this outage
                heapq.heappop(self._changes)
        return None

    def pop(self) -> RankStatusChange:
        """Carry out the change that `peek` has returned."""
        change = heapq.heappop(self._changes)
        if change.is_loss:
            self.history.append(change)
            self._keep_down(change.rank, change.back_at)
        else:
            del self.down_until[change.rank]
            self.incarnations[change.rank] += 1
        return change

    def relaunch(self, now: float) -> None:
        """Replace the processes of all ranks that are up at a time [s]."""
        for rank in range(len(self.incarnations)):
            if rank not in self.down_until:
                self._keep_down(rank, now + self._startup_time)

    def _keep_down(self, rank: int, until: float) -> None:
        if until > self.down_until.get(rank, -math.inf):
            self.down_until[rank] = until
            heapq.heappush(self._changes, RankStatusChange(until * (1 - ROUNDING), until, rank))

    def _add(self, occurrence: _FaultOccurrence) -> None:
        fault = self._faults[occurrence.source]
        cause = f"faults.{occurrence.source}: {fault}"
        start, length = occurrence.outage
        timeout = self._heartbeat_timeout
        loss = RankStatusChange(occurrence.deadline, start, occurrence.rank, True, start + length + self._startup_time)
        if kill := fault.effect(KillEffect):
            loss = loss._replace(reason=f"it crashed at {start:.9g} s ({cause})", at_step=kill.restart_at_step or 0)
        elif occurrence.rank in self.down_until:
            loss = loss._replace(back_at=start + length, reason=f"it has no heartbeat ({cause})")
        elif length >= timeout:
            reason = f"no heartbeat for {TIME.format(timeout)} ({cause})"
            loss = loss._replace(deadline=(start + timeout) * (1 - ROUNDING), time=start + timeout, reason=reason)
        else:
            return
        heapq.heappush(self._changes, loss)


class SlowdownSpan(NamedTuple):
    """A span [s] in which a rank's computations take `factor` times as long; infinite for a freeze."""

    start: float
    end: float
    factor: float


class FreezeSpans(NamedTuple):
    """The freezes [s] of workers, by position; every freeze that begins before `known_until` is listed."""

    position: Ints
    start: Floats
    end: Floats
    known_until: float

    def subset(self, positions: Ints) -> FreezeSpans:
        """Return the freezes of the workers at `positions`, which are renumbered from 0."""
        is_kept = np.isin(self.position, positions)
        order = np.argsort(positions, kind="stable")
        position = order[np.searchsorted(positions, self.position[is_kept], sorter=order)]
        return FreezeSpans(position, self.start[is_kept], self.end[is_kept], self.known_until)


class SlowdownSchedule:
    """The spans in which ranks are slow or frozen.

    Attributes:
        history: each span so far, with its rank.
    """

    def __init__(self, experiment: Experiment) -> None:
        self.queue = _FaultQueue(experiment, lambda fault: fault.effect(ThrottleEffect) or fault.effect(SuspendEffect))
        self.history: list[tuple[int, SlowdownSpan]] = []
        self._faults = experiment.faults
        self._timeout = experiment.scenario.real.heartbeat_timeout
        self._spans: dict[int, list[SlowdownSpan]] = defaultdict(list)

    def next_time(self, after: float) -> float:
        """Return when a speed next changes after a time [s]."""
        edges = (edge for spans in self._spans.values() for span in spans for edge in span[:2] if edge > after)
        return min(self.queue.next_time, min(edges, default=math.inf))

    def forget(self, before: float) -> None:
        """Drop the spans that have ended by a time [s]."""
        for rank, spans in list(self._spans.items()):
            spans[:] = [span for span in spans if span.end > before]
            if not spans:
                del self._spans[rank]

    def may_delay(self, ends: Floats) -> bool:
        """Return whether any span may delay work that finishes at `ends` [s]."""
        return bool(self._spans) or (self.queue.next_time < math.inf and self.queue.next_time < ends.max())

    def delayed_ends(self, ranks: Ints, begins: Floats, ends: Floats) -> Floats:
        """Return the end times of work that would last from `begins` to `ends` at full speed [s]."""
        stretched = ends.copy()
        while True:
            for rank, spans in self._spans.items():
                position = int(np.searchsorted(ranks, rank))
                if position < len(ranks) and ranks[position] == rank:
                    stretched[position] = _delayed_end(
                        float(begins[position]), float(ends[position] - begins[position]), spans
                    )
            last = stretched.max()
            if self.queue.next_time >= last:
                return stretched
            while self.queue.next_time < last:
                self._add(self.queue.pop())

    def freezes(self, ranks: Ints, since: float, until: float) -> FreezeSpans:
        """Return the freezes of `ranks` from `since` to `until` [s], reading ahead for as long again."""
        while self.queue.next_time <= 2 * until - since:
            self._add(self.queue.pop())
        spans = ((rank, span) for rank, rank_spans in self._spans.items() for span in rank_spans)
        rows = [(rank, span.start, span.end) for rank, span in spans if span.factor == math.inf and span.end > since]
        rank, start, end = np.array(rows, float).reshape(-1, 3).T
        return FreezeSpans(rank.astype(np.int64), start, end, self.queue.next_time).subset(ranks)

    def _add(self, occurrence: _FaultOccurrence) -> None:
        fault = self._faults[occurrence.source]
        start, length = occurrence.outage
        spans = []
        if throttle := fault.effect(ThrottleEffect):
            spans.append(SlowdownSpan(start, start + length, throttle.factor))
        if fault.effect(SuspendEffect):  # at the timeout, it becomes one of the `OutageSchedule`
            spans.append(SlowdownSpan(start, start + min(length, self._timeout), math.inf))
        self._spans[occurrence.rank] += spans
        self.history += [(occurrence.rank, span) for span in spans]


def _delayed_end(time: float, left: float, spans: list[SlowdownSpan]) -> float:
    """Return the end time of work that starts at `time` [s] and takes `left` seconds at full speed."""
    for edge in sorted(edge for span in spans for edge in span[:2] if edge > time):
        factor = math.prod(span.factor for span in spans if span.start <= time < span.end)
        if factor < math.inf and time + left * factor <= edge:
            return time + left * factor
        left -= (edge - time) / factor
        time = edge
    return time + left


class LinkCutSchedule:
    """The spans in which faults cut links.

    Attributes:
        history: each cut so far, with its fault.
    """

    def __init__(self, experiment: Experiment) -> None:
        self.queue = _FaultQueue(experiment, lambda fault: fault.effect(DisconnectEffect))
        self.history: list[tuple[Fault, Outage]] = []
        self._faults = experiment.faults
        self._recent: list[tuple[int, float, float]] = []

    def active_at(self, time: float) -> tuple[tuple[int, ...], float]:
        """Return the faults that cut links at a time [s], and when that may next change."""
        while self.queue.next_time <= time:
            deadline, source, _, outage = self.queue.pop()
            self.history.append((self._faults[source], outage))
            self._recent.append((source, min(deadline, outage.start), outage.start + outage.length))
        edges = [edge for _, start, end in self._recent for edge in (start, end) if edge > time]
        sources = tuple(source for source, start, end in self._recent if start <= time < end)
        return sources, min([self.queue.next_time, *edges])

    def forget(self, before: float) -> None:
        """Drop the cuts that have ended by a time [s]."""
        self._recent = [cut for cut in self._recent if cut[-1] > before]
