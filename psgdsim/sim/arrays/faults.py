"""The faults of a run as lists of times, which can be read ahead: who is down, slow or cut off when."""

from __future__ import annotations

import heapq
import itertools
import math
from collections import defaultdict
from collections.abc import Callable, Iterator
from typing import NamedTuple

import numpy as np

from psgdsim.base import rng
from psgdsim.base.units import ROUNDING, TIME
from psgdsim.scenario.disturbances.availability import Outage
from psgdsim.scenario.disturbances.faults import Disconnect, Fault, Kill, Suspend, Throttle, When
from psgdsim.scenario.experiment import Experiment
from psgdsim.sim.disturbances.faults import EVERYWHERE, places_of
from psgdsim.sim.network.max_min import Floats, Ints


class _Strike(NamedTuple):
    """One occurrence of a fault on a rank. Events up to `deadline` [s] precede the fault."""

    deadline: float
    source: int
    rank: int
    outage: Outage


def _same_instant(time: float) -> float:
    """Return the latest time that differs from `time` only by rounding [s]."""
    return time * (1 + 1e-12)


def just_after(time: float) -> float:
    """Return a time just after the deadlines of all faults that occur up to `time` [s]."""
    return math.nextafter(_same_instant(time), math.inf)


def _at_random(when: When, generator: np.random.Generator) -> Iterator[Outage]:
    end = 0.0
    while end < math.inf:
        outage = Outage(end + when.draw_wait(generator), when.draw_length(generator))
        yield outage
        end = outage.start + outage.length


class _Strikes:
    """The occurrences of the faults that `is_relevant` selects, in chronological order."""

    def __init__(self, experiment: Experiment, matters: Callable[[Fault], object]) -> None:
        self._faults = experiment.faults
        self._heap: list[_Strike] = []
        self._later: dict[tuple[int, int], Iterator[Outage]] = {}
        self._at_step: dict[int, list[tuple[int, int]]] = defaultdict(list)
        for source, fault in enumerate(self._faults):
            if matters(fault):
                for rank in fault.outages or places_of(fault, experiment.world_size):
                    self._expect(source, rank, experiment.scenario.seed)

    def _expect(self, source: int, rank: int, seed: int) -> None:
        fault = self._faults[source]
        when = fault.when
        if fault.outages is not None:
            self._later[source, rank] = iter(fault.outages.get(rank, ()))
        elif when.at_step is not None:
            self._at_step[when.at_step].append((source, rank))
        elif when.at is not None:
            self._later[source, rank] = iter([Outage(when.at, when.length)])
        else:
            self._later[source, rank] = _at_random(when, rng.stream(seed, "faults", source, rank))
        self._push_next(source, rank)

    def _push_next(self, source: int, rank: int) -> None:
        for outage in itertools.islice(self._later.get((source, rank), ()), 1):
            heapq.heappush(self._heap, _Strike(outage.start * (1 - ROUNDING), source, rank, outage))

    @property
    def next_time(self) -> float:
        return self._heap[0].deadline if self._heap else math.inf

    def next_step(self, after: int) -> float:
        return min((step for step, due in self._at_step.items() if due and step > after), default=math.inf)

    def pop(self) -> _Strike:
        strike = heapq.heappop(self._heap)
        self._push_next(strike.source, strike.rank)
        return strike

    def due_in(self, step: int, ranks: Ints, times: Floats) -> Iterator[_Strike]:
        """Yield the faults due if `ranks` begin a step at `times` [s]; infinity means that a rank does not."""
        for source, rank in self._at_step.get(step, ()):
            begins = times if rank == EVERYWHERE else times[ranks == rank]
            if (start := float(begins.min(initial=math.inf))) < math.inf:
                yield _Strike(_same_instant(start), source, rank, Outage(start, self._faults[source].when.length))

    def begin_step(self, step: int, ranks: Ints, times: Floats) -> None:
        for strike in list(self.due_in(step, ranks, times)):
            self._at_step[step].remove((strike.source, strike.rank))
            heapq.heappush(self._heap, strike)


class Change(NamedTuple):
    """The loss of a rank until `back_at` [s], or its restart. Events up to `deadline` precede the change."""

    deadline: float
    time: float
    rank: int
    is_loss: bool = False
    back_at: float = 0.0
    fate: str = ""
    at_step: int = 0


class Outages:
    """The losses and returns of workers.

    Attributes:
        down: when each rank that is down returns [s].
        incarnations: the number of processes that each rank has had.
        past: each loss so far that a fault has caused.
    """

    def __init__(self, experiment: Experiment) -> None:
        self.strikes = _Strikes(experiment, lambda fault: fault.may_lose_ranks)
        self.down: dict[int, float] = {}
        self.incarnations = np.ones(experiment.world_size, np.int64)
        self.past: list[Change] = []
        self._faults = experiment.faults
        self._real = experiment.scenario.real
        self._changes: list[Change] = []

    @property
    def next_time(self) -> float:
        """A time up to which nothing changes [s]."""
        return min(self.strikes.next_time, self._changes[0].deadline if self._changes else math.inf)

    def peek(self, before: float) -> Change | None:
        """Return the first change before a time [s], if there is one."""
        while self.next_time < before:
            if self.strikes.next_time <= self.next_time:
                self._add(self.strikes.pop())
            elif (first := self._changes[0]).is_loss or self.down.get(first.rank) == first.time:
                return first
            else:  # a further fault has prolonged this outage
                heapq.heappop(self._changes)
        return None

    def pop(self) -> Change:
        """Carry out the change that `peek` has returned."""
        change = heapq.heappop(self._changes)
        if change.is_loss:
            self.past.append(change)
            self._keep_down(change.rank, change.back_at)
        else:
            del self.down[change.rank]
            self.incarnations[change.rank] += 1
        return change

    def relaunch(self, now: float) -> None:
        """Replace the processes of all ranks that are up at a time [s]."""
        for rank in range(len(self.incarnations)):
            if rank not in self.down:
                self._keep_down(rank, now + self._real.startup_time)

    def _keep_down(self, rank: int, until: float) -> None:
        if until > self.down.get(rank, -math.inf):
            self.down[rank] = until
            heapq.heappush(self._changes, Change(until * (1 - ROUNDING), until, rank))

    def _add(self, strike: _Strike) -> None:
        fault = self._faults[strike.source]
        cause = f"faults.{strike.source}: {fault}"
        start, length = strike.outage
        timeout = self._real.heartbeat_timeout
        loss = Change(strike.deadline, start, strike.rank, True, start + length + self._real.startup_time)
        if kill := fault.effect(Kill):
            loss = loss._replace(fate=f"it crashed at {start:.9g} s ({cause})", at_step=kill.restart_at_step or 0)
        elif strike.rank in self.down:
            loss = loss._replace(back_at=start + length, fate=f"it has no heartbeat ({cause})")
        elif length >= timeout:
            fate = f"no heartbeat for {TIME.format(timeout)} ({cause})"
            loss = loss._replace(deadline=(start + timeout) * (1 - ROUNDING), time=start + timeout, fate=fate)
        else:
            return
        heapq.heappush(self._changes, loss)


class Slowdown(NamedTuple):
    """A span [s] in which a rank's computations take `factor` times as long; infinite for a freeze."""

    start: float
    end: float
    factor: float


class Freezes(NamedTuple):
    """The freezes [s] of workers, by position; every freeze that begins before `known_until` is listed."""

    place: Ints
    start: Floats
    end: Floats
    known_until: float

    def among(self, places: Ints) -> Freezes:
        """Return the freezes of the workers at `positions`, which are renumbered from 0."""
        is_kept = np.isin(self.place, places)
        order = np.argsort(places, kind="stable")
        place = order[np.searchsorted(places, self.place[is_kept], sorter=order)]
        return Freezes(place, self.start[is_kept], self.end[is_kept], self.known_until)


class Slowdowns:
    """The spans in which ranks are slow or frozen.

    Attributes:
        past: each span so far, with its rank.
    """

    def __init__(self, experiment: Experiment) -> None:
        self.strikes = _Strikes(experiment, lambda fault: fault.effect(Throttle) or fault.effect(Suspend))
        self.past: list[tuple[int, Slowdown]] = []
        self._faults = experiment.faults
        self._timeout = experiment.scenario.real.heartbeat_timeout
        self._spans: dict[int, list[Slowdown]] = defaultdict(list)

    def next_time(self, after: float) -> float:
        """Return when a speed next changes after a time [s]."""
        edges = (edge for spans in self._spans.values() for span in spans for edge in span[:2] if edge > after)
        return min(self.strikes.next_time, min(edges, default=math.inf))

    def forget(self, before: float) -> None:
        """Drop the spans that have ended by a time [s]."""
        for rank, spans in list(self._spans.items()):
            spans[:] = [span for span in spans if span.end > before]
            if not spans:
                del self._spans[rank]

    def are_due(self, ends: Floats) -> bool:
        """Return whether any span may delay work that ends at these times [s]."""
        return bool(self._spans) or (self.strikes.next_time < math.inf and self.strikes.next_time < ends.max())

    def stretch(self, ranks: Ints, begins: Floats, ends: Floats) -> Floats:
        """Return the end times of work that would last from `begins` to `ends` at full speed [s]."""
        stretched = ends.copy()
        while True:
            for rank, spans in self._spans.items():
                place = int(np.searchsorted(ranks, rank))
                if place < len(ranks) and ranks[place] == rank:
                    stretched[place] = _end_of(float(begins[place]), float(ends[place] - begins[place]), spans)
            last = stretched.max()
            if self.strikes.next_time >= last:
                return stretched
            while self.strikes.next_time < last:
                self._add(self.strikes.pop())

    def freezes(self, ranks: Ints, since: float, until: float) -> Freezes:
        """Return the freezes of `ranks` from `since` to `until` [s], reading ahead for as long again."""
        while self.strikes.next_time <= 2 * until - since:
            self._add(self.strikes.pop())
        spans = ((rank, span) for rank, each in self._spans.items() for span in each)
        found = [(rank, span.start, span.end) for rank, span in spans if span.factor == math.inf and span.end > since]
        rank, start, end = np.array(found, float).reshape(-1, 3).T
        return Freezes(rank.astype(np.int64), start, end, self.strikes.next_time).among(ranks)

    def _add(self, strike: _Strike) -> None:
        fault = self._faults[strike.source]
        start, length = strike.outage
        spans = []
        if throttle := fault.effect(Throttle):
            spans.append(Slowdown(start, start + length, throttle.factor))
        if fault.effect(Suspend):  # at the timeout, it becomes one of the `Outages`
            spans.append(Slowdown(start, start + min(length, self._timeout), math.inf))
        self._spans[strike.rank] += spans
        self.past += [(strike.rank, span) for span in spans]


def _end_of(time: float, left: float, spans: list[Slowdown]) -> float:
    """Return the end time of work that starts at `time` [s] and takes `left` seconds at full speed."""
    for edge in sorted(edge for span in spans for edge in span[:2] if edge > time):
        factor = math.prod(span.factor for span in spans if span.start <= time < span.end)
        if factor < math.inf and time + left * factor <= edge:
            return time + left * factor
        left -= (edge - time) / factor
        time = edge
    return time + left


class Cuts:
    """The spans in which faults cut links.

    Attributes:
        past: each cut so far, with its fault.
    """

    def __init__(self, experiment: Experiment) -> None:
        self.strikes = _Strikes(experiment, lambda fault: fault.effect(Disconnect))
        self.past: list[tuple[Fault, Outage]] = []
        self._faults = experiment.faults
        self._recent: list[tuple[int, float, float]] = []

    def at(self, time: float) -> tuple[tuple[int, ...], float]:
        """Return the faults that cut links at a time [s], and when that may next change."""
        while self.strikes.next_time <= time:
            deadline, source, _, outage = self.strikes.pop()
            self.past.append((self._faults[source], outage))
            self._recent.append((source, min(deadline, outage.start), outage.start + outage.length))
        edges = [edge for _, start, end in self._recent for edge in (start, end) if edge > time]
        sources = tuple(source for source, start, end in self._recent if start <= time < end)
        return sources, min([self.strikes.next_time, *edges])

    def forget(self, before: float) -> None:
        """Drop the cuts that have ended by a time [s]."""
        self._recent = [each for each in self._recent if each[-1] > before]
