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
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Final, NamedTuple, Protocol

import numpy as np

from psgdsim.base.lazy import jax, jnp
from psgdsim.base.types import Array
from psgdsim.base.xla.jit import lazy_jit
from psgdsim.core.collectives.base import chunk_offsets
from psgdsim.core.node import Kernel
from psgdsim.sim.network.fluid import TIME_TOLERANCE
from psgdsim.sim.network.max_min import Floats, Ints
from psgdsim.sim.network.paths import FlowPath

MAX_SPANS: Final = 256
"""The maximum number of time spans recorded per rank; with more phases, several form one span of uniform traffic."""


class RingRoutes:
    """The paths from each rank of a ring to its successor; no two paths share a link.

    A message of rank i enters after `delay[i]`, and each bit then takes `seconds_per_bit[i]` [s].
    `have_equal_rates` is true if all ranks have the same rate.
    """

    def __init__(self, paths: Sequence[FlowPath], bandwidth: Sequence[float]) -> None:
        self.paths = paths
        self.delay = np.array([path.delay for path in paths])
        self.seconds_per_bit = np.array([1.0 / (path.goodput * uncontended_rate(path, bandwidth)) for path in paths])
        self.have_equal_rates = bool((self.seconds_per_bit == self.seconds_per_bit[0]).all())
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


def uncontended_rate(path: FlowPath, bandwidth: Sequence[float]) -> float:
    """Return the rate granted to a message without competing traffic [bit/s]; infinite without a limit."""
    levels = (bandwidth[link] / weight for link, weight in zip(path.links, path.weights, strict=True))
    return min(path.ceiling, *levels, math.inf) / path.penalty


class AnalyticTraffic(Protocol):
    """The traffic of a collective whose messages are not simulated."""

    @property
    def start(self) -> float:
        """The time at which the traffic begins [s]."""

    @property
    def total(self) -> Floats:
        """The link counters at the end of the traffic; see `RingRoutes.link_counters`."""

    @property
    def peak_messages(self) -> Ints | int:
        """The peak number of simultaneous messages on each link that the collective uses."""

    def counters_until(self, time: float) -> Floats:
        """Return the link counters up to `time` [s]."""


@dataclass(frozen=True)
class RingTraffic:
    """The traffic of a ring's ranks over time.

    `times` holds K ascending sample times for each of the N ranks [s], with shape (K, N). The traffic begins at
    `start`.
    """

    ring: RingModel
    start: float
    times: Floats
    peak_messages: int = 1

    @property
    def total(self) -> Floats:
        """The link counters at the end."""
        return self.ring.total

    def counters_until(self, time: float) -> Floats:
        """Return the link counters up to `time` [s]; see `RingRoutes.link_counters`."""
        # Interpolate each rank's bits between its sample times before and after `time`.
        num_past = self._num_past(time)
        before = np.maximum(num_past - 1, 0)
        after = np.minimum(num_past, len(self.times) - 1)
        ranks = np.arange(self.times.shape[1])
        start = self.times[before, ranks]
        end = self.times[after, ranks]
        progress = np.divide(time - start, end - start, out=np.zeros_like(start), where=end > start)
        sent_before = self.ring.bits_sent_by(before)
        sent_after = self.ring.bits_sent_by(after)
        return self.ring.routes.link_counters(sent_before + progress * (sent_after - sent_before))

    def _num_past(self, time: float) -> Ints:
        """Return the number of each rank's sample times that are not after `time` [s]."""
        # The rows before `begin` are past for all ranks, and those from `end` on for none.
        first, last = self._time_bounds
        begin = last.searchsorted(time, "right")
        end = first.searchsorted(time, "right")
        return begin + np.count_nonzero(self.times[begin:end] <= time, axis=0)  # type: ignore[no-any-return]

    @cached_property
    def _time_bounds(self) -> tuple[Floats, Floats]:
        """The minimum and maximum of each sample time over all ranks [s]."""
        return self.times.min(axis=1), self.times.max(axis=1)


@dataclass(frozen=True)
class RingTiming:
    """Each rank's finish time and time spent sending or waiting for messages in flight [s], and the traffic."""

    ends: Floats
    transfer: Floats
    traffic: AnalyticTraffic


class _TruncatedTraffic(NamedTuple):
    """The part of a collective's traffic before the time `end` [s]; see `AnalyticTraffic`."""

    whole: AnalyticTraffic
    start: float
    end: float
    total: Floats
    peak_messages: int = 1

    def counters_until(self, time: float) -> Floats:
        return self.total if time >= self.end else np.minimum(self.whole.counters_until(time), self.total)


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
    return np.concatenate([values[-1:], values[:-1]])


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
        self.total = routes.link_counters(self.bits_sent_by(np.full(self._num_ranks, -1)))

        self._delay = _prepend_last(routes.delay)
        seconds_per_bit = _prepend_last(routes.seconds_per_bit)
        sizes = np.tile(nbits, 2)
        self._seconds_per_bit: Floats | None = seconds_per_bit
        if routes.have_equal_rates:
            # The sizes become times here, which saves a multiplication in every phase.
            sizes = sizes * seconds_per_bit[0]
            self._seconds_per_bit = None
        # Each phase shifts the chunks by one rank, so the phases are views of one array.
        self._windows = np.lib.stride_tricks.sliding_window_view(sizes, len(seconds_per_bit))[::-1]

    def bits_sent_by(self, moments: Ints) -> Floats:
        """Return the bits that each rank has sent by a sample time; `moments` has the time's index per rank."""
        return self._bits_sent_in(self._phases[moments])

    def _bits_sent_in(self, num_phases: int | Ints) -> Floats:
        sent: Floats = self._sums[self._ranks] - self._sums[self._ranks - num_phases]
        return sent

    def timing(self, starts: Floats) -> RingTiming:
        """Compute the timing of the all-reduce from each rank's start time [s]."""
        gaps = np.zeros(self._num_ranks)
        lengths = self._phase_durations()
        times = np.empty((2 * len(self._spans), self._num_ranks + 1))
        start = _prepend_last(starts)
        # These are views: writing `after` updates `start`, and so `before`, which has each rank's predecessor.
        before = start[:-1]
        after = start[1:]
        for num_phases, begin, end in zip(self._spans, times[::2], times[1::2], strict=True):
            send_end = end[1:]
            receive_end = end[:-1]
            for length in itertools.islice(lengths, num_phases):
                np.add(start, self._delay, out=begin)
                np.add(begin, length, out=end)
                gaps += np.maximum(before - send_end, 0.0)
                np.maximum(send_end, receive_end, out=after)
                start[0] = start[-1]
                begin = end  # noqa: PLW2901 - only the first phase of a span has its own sample time
        ends = after.copy()
        return RingTiming(ends, ends - starts - gaps, RingTraffic(self, float(starts.min()), times[:, 1:]))

    def phases(self, starts: Floats) -> Iterator[tuple[Floats, Floats]]:
        """Yield, for each phase, the times at which each rank starts sending a chunk and that chunk arrives [s]."""
        for length in itertools.islice(self._phase_durations(), self.num_phases):
            ends = starts + self.routes.delay + length[1:]
            yield starts, ends
            starts = np.maximum(ends, predecessor_values(ends))

    def state_at(self, starts: Floats, now: float) -> RingState:
        """Return the state at a time [s]."""
        num_begun = np.zeros(self._num_ranks, np.int64)
        num_arrived = np.zeros(self._num_ranks, np.int64)
        entry = np.full(self._num_ranks, now)  # of the first message that has not arrived
        arrival = np.full(self._num_ranks, np.inf)
        gaps = np.zeros(self._num_ranks)
        for phase, (begin, end) in enumerate(self.phases(starts)):
            has_begun = begin <= now
            if not has_begun.any():
                break
            num_begun += has_begun
            num_arrived += end <= now * (1 + TIME_TOLERANCE)
            is_next = has_begun & (num_arrived == phase)
            entry[is_next] = (begin + self.routes.delay)[is_next]
            arrival[is_next] = end[is_next]
            gaps += np.maximum(np.minimum(predecessor_values(begin), now) - end, 0.0)

        arrived = self._bits_sent_in(num_arrived)
        nbits = self._bits_sent_in(num_arrived + 1) - arrived
        progress = np.divide(now - entry, arrival - entry, out=np.zeros(self._num_ranks), where=entry < now)
        carried = arrived + progress * nbits
        complete = self.timing(starts)
        traffic = _TruncatedTraffic(complete.traffic, complete.traffic.start, now, self.routes.link_counters(carried))
        timing = RingTiming(complete.ends, np.maximum(now - starts - gaps, 0.0), traffic)
        unsent = self._bits_sent_in(self.num_phases) - carried
        return RingState(timing, num_begun, num_arrived, np.maximum(entry - now, 0.0), (1 - progress) * nbits, unsent)

    def _phase_durations(self) -> Iterator[Floats]:
        """Return each phase's transmission times [s]: first for the last rank's message, then for all ranks."""
        rows = itertools.chain.from_iterable(itertools.repeat(self._windows))
        if self._seconds_per_bit is None:
            return rows
        return map(self._seconds_per_bit.__mul__, rows)


def _prepend_last(vector: Floats) -> Floats:
    """Prepend a vector's last element, because the last rank is the predecessor of the first."""
    return np.concatenate([vector[-1:], vector])


def _sum_in_ring_order(vectors: Sequence[Array] | Array) -> Array:
    """Sum each element in ring order, as the messages would: the sum of chunk i starts at rank i."""
    if len(vectors[0]) >= 2**31:  # too long for jax's indices; such a model is simulated without values
        return sum(vectors[1:], vectors[0])
    stacked: Array = vectors
    if isinstance(vectors, list | tuple):
        stacked = jnp.stack(vectors)
    element = jnp.arange(stacked.shape[1])
    ends = np.array(chunk_offsets(len(element), len(vectors))[1:], np.int32)
    chunk = jnp.searchsorted(ends, element, side="right", method="scan_unrolled")

    def add(distance: Array, total: Array) -> Array:
        return stacked[(chunk + distance) % len(vectors), element] + total

    return jax.lax.fori_loop(1, len(vectors), add, stacked[chunk, element])


RING_SUM = Kernel("ring_sum", lazy_jit(_sum_in_ring_order), is_concurrent=True)
"""`(vectors of all ranks) -> vector`: the result of a ring all-reduce, bit for bit; the vectors may be stacked."""
