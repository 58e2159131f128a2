"""An analytic ring all-reduce: finish times and link traffic without simulated messages, if no link is shared.

In phase p, rank i sends chunk i - p to its successor, which takes time t, and continues after receiving a chunk
from its predecessor: end(i, p) = start(i, p) + t and start(i, p + 1) = max(end(i, p), end(i - 1, p)). This recurrence
is linear in the max-plus algebra, so each phase is one vectorized step for all ranks. A rank is always sending or
waiting for a message in flight, except from end(i, p) to start(i - 1, p) if the predecessor starts that late. Source:
Baccelli, Cohen, Olsder and Quadrat, "Synchronization and Linearity", Wiley 1992, section 1.2.
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cache, cached_property, partial
from typing import Final, NamedTuple

import numpy as np

from psgdsim.base.arrays.spans import span_progress
from psgdsim.sim.network.fluid import TIME_TOLERANCE
from psgdsim.sim.network.link_stats import AnalyticTraffic
from psgdsim.sim.network.max_min import Floats, Ints
from psgdsim.sim.network.paths import FlowPath, uncontended_rate

MAX_SPANS: Final = 256
"""The maximum number of time spans recorded per rank; with more phases, several form one span of uniform traffic."""


Gaps = Iterable[tuple[Floats, Floats]]
"""The begin and end [s] of spans in which each rank waits with no message in flight; a reversed span is empty."""


class RingRoutes:
    """The paths from each rank of a ring to its successor; no two paths share a link.

    A message of rank i enters after `delay[i]`, and each bit then takes `seconds_per_bit[i]` [s].
    """

    def __init__(self, paths: Sequence[FlowPath], bandwidth: Sequence[float]) -> None:
        self.paths = paths
        self.delay = np.array([path.delay for path in paths])
        self.seconds_per_bit = np.array([1.0 / (path.goodput * uncontended_rate(path, bandwidth)) for path in paths])
        self._num_links = len(bandwidth)
        self._link: Ints = np.array([link for path in paths for link in path.links], np.int64)
        self._rank: Ints = np.repeat(np.arange(len(paths)), [len(path.links) for path in paths])
        self._per_bit = self._counters_per_bit(bandwidth)

    @cached_property
    def links(self) -> frozenset[int]:
        """All links that the paths load."""
        return frozenset(self._link.tolist())

    def _counters_per_bit(self, bandwidth: Sequence[float]) -> Floats:
        """Return the counter increments per bit for each link in `_link`; see `link_counters`."""
        rows = []
        for path, seconds_per_bit in zip(self.paths, self.seconds_per_bit.tolist(), strict=True):
            for link, coefficient in zip(path.links, path.coefficients, strict=True):
                busy = coefficient / path.goodput / bandwidth[link]
                if link in path.route:
                    rows.append((1.0, busy, seconds_per_bit))
                else:  # the link carries only acknowledgements
                    rows.append((0.0, busy, 0.0))
        return np.array(rows).reshape(-1, 3)

    @staticmethod
    def are_disjoint(paths: Sequence[FlowPath]) -> bool:
        """Whether no link is loaded by two of the paths, or crossed twice by one."""
        links = list(itertools.chain.from_iterable(path.links for path in paths))
        if len(set(links)) < len(links):
            return False
        return all(len(set(path.route)) == len(path.route) for path in paths)

    def link_counters(self, nbits: Floats) -> Floats:
        """Return the link counters after each rank i has sent `nbits[i]` bits.

        Each link's row holds the carried bits, the equivalent busy time at full bandwidth [s], and the time
        during which the link had a message [s].
        """
        amounts = np.zeros((self._num_links, 3))
        amounts[self._link] = nbits[self._rank, None] * self._per_bit
        return amounts


@dataclass(frozen=True)
class RingTiming:
    """Each rank's finish time and time spent sending or waiting for messages in flight [s], and the traffic."""

    ends: Floats
    transfer: Floats
    traffic: AnalyticTraffic
    gaps: Callable[[], Gaps]


class RingState(NamedTuple):
    """The progress of each rank's messages at a given time.

    Attributes:
        timing: the ring's timing up to that time.
        num_begun: the number of messages that the rank has begun to send.
        num_arrived: the number of the rank's messages that have arrived.
        delay: the time until the rank's message in flight enters the links [s].
        bits_left: the remainder of that message [bit].
        unsent: the remainder of all the rank's messages [bit].
    """

    timing: RingTiming
    num_begun: Ints
    num_arrived: Ints
    delay: Floats
    bits_left: Floats
    unsent: Floats


def predecessor_values(values: Floats) -> Floats:
    """Return the entry of each rank's predecessor; the first axis is the position in the ring."""
    return values.take(_predecessors(len(values)), axis=0)


@cache
def _predecessors(num: int) -> Ints:
    return np.arange(-1, num - 1) % num


def phase_sizes(nbits: Floats, num_phases: int) -> Iterator[Floats]:
    """Return each rank's message in each phase, given its first one; each phase shifts the parts by one rank."""
    twice = np.concatenate([nbits] * 2)
    return (twice[-phase % len(nbits) :][: len(nbits)] for phase in range(num_phases))


def phase_gaps(phases: Iterable[tuple[Floats, Floats]]) -> Gaps:
    """Return the gaps of a ring, given when each rank's message of each phase begins and arrives."""
    return ((arrivals, predecessor_values(begins)) for begins, arrivals in phases)


def transfer_between(starts: Floats, times: Floats, gaps: Gaps) -> Floats:
    """Return for how long each rank has had a message in flight, from its start to a time before its end [s]."""
    return times - starts - sum(np.maximum(np.minimum(ends, times) - begins, 0.0) for begins, ends in gaps)


class RingModel:
    """A ring of `num_phases` phases, by default an all-reduce; `nbits` is the size of each rank's first message."""

    def __init__(self, routes: RingRoutes, nbits: Floats, num_phases: int | None = None) -> None:
        self.routes = routes
        self._num_ranks = len(nbits)
        if not num_phases:
            num_phases = 2 * (self._num_ranks - 1)
        self.num_phases = num_phases

        width = math.ceil(num_phases / MAX_SPANS)
        edges = np.minimum(np.arange(0, num_phases + width, width), num_phases)
        self._spans = np.diff(edges).tolist()  # the number of phases in each span
        self._phases = np.repeat(edges, 2)[1:-1]  # messages sent per rank at each sample time

        # Rank i sends the chunks i, i - 1, ..., almost twice around the ring. In the third of three copies of the
        # sizes, their total is a difference of two prefix sums.
        self._sums = np.cumsum(np.tile(nbits, 3))
        self._ranks = np.arange(2 * self._num_ranks, 3 * self._num_ranks)

        self._nbits = nbits
        self._min_duration = -math.inf

    def _counters_until(self, samples: Floats, time: float) -> Floats:
        """Return the link counters up to a time [s], interpolated between each rank's column of sample times."""
        num_past = np.count_nonzero(samples <= time, axis=0)
        around = np.clip([num_past - 1, num_past], 0, len(samples) - 1)
        progress = span_progress(time, *np.take_along_axis(samples, around, 0))
        before, after = self._bits_sent_in(self._phases[around])
        return self.routes.link_counters(before + progress * (after - before))

    def _bits_sent_in(self, num_phases: int | Ints) -> Floats:
        sent: Floats = self._sums[self._ranks] - self._sums[self._ranks - num_phases]
        return sent

    def timing(self, starts: Floats) -> RingTiming:
        """Compute the timing of the all-reduce from each rank's start time [s]."""
        gaps = np.zeros_like(starts)
        times = np.empty((2 * len(self._spans), len(starts)))
        phases = self.phases(starts)
        for num_phases, first, last in zip(self._spans, times[::2], times[1::2], strict=True):
            for i, (begin, end) in enumerate(itertools.islice(phases, num_phases)):
                if i == 0:
                    first[:] = begin + self.routes.delay
                gaps += np.maximum(predecessor_values(begin) - end, 0.0)
            last[:] = end

        # A rank is done once its own last part and that of its predecessor have arrived.
        ends = np.maximum(np.maximum(end, predecessor_values(end)), starts.max() + self._min_duration)
        total = self.routes.link_counters(self._bits_sent_in(self.num_phases))
        traffic = AnalyticTraffic(float(starts.min()), total, partial(self._counters_until, times))
        return RingTiming(ends, ends - starts - gaps, traffic, lambda: phase_gaps(self.phases(starts)))

    def phases(self, starts: Floats) -> Iterator[tuple[Floats, Floats]]:
        """Yield, for each phase, the times at which each rank starts sending a chunk and that chunk arrives [s]."""
        for length in self._phase_durations():
            ends = starts + self.routes.delay + length
            yield starts, ends
            starts = np.maximum(ends, predecessor_values(ends))

    def state_at(self, starts: Floats, now: float) -> RingState:
        """Return the state at a time [s]."""
        num_begun = np.zeros(self._num_ranks, np.int64)
        num_arrived = np.zeros(self._num_ranks, np.int64)
        entry = np.full(self._num_ranks, now)  # of the first message that has not arrived
        arrival = np.full(self._num_ranks, np.inf)
        for phase, (begin, end) in enumerate(self.phases(starts)):
            has_begun = begin <= now
            if not has_begun.any():
                break
            num_begun += has_begun
            num_arrived += end <= now * (1 + TIME_TOLERANCE)
            is_next = has_begun & (num_arrived == phase)
            entry[is_next] = (begin + self.routes.delay)[is_next]
            arrival[is_next] = end[is_next]

        arrived = self._bits_sent_in(num_arrived)
        nbits = self._bits_sent_in(num_arrived + 1) - arrived
        progress = np.divide(now - entry, arrival - entry, out=np.zeros(self._num_ranks), where=entry < now)
        carried = arrived + progress * nbits
        complete = self.timing(starts)
        traffic = complete.traffic.cut_at(now, self.routes.link_counters(carried))
        transfer = transfer_between(starts, np.maximum(starts, now), complete.gaps())
        timing = replace(complete, transfer=transfer, traffic=traffic)
        unsent = self._bits_sent_in(self.num_phases) - carried
        return RingState(timing, num_begun, num_arrived, np.maximum(entry - now, 0.0), (1 - progress) * nbits, unsent)

    def _phase_durations(self) -> Iterator[Floats]:
        """Return the transmission time of each rank's message in each phase [s]."""
        return (nbits * self.routes.seconds_per_bit for nbits in phase_sizes(self._nbits, self.num_phases))
