"""Link statistics of a run: totals, time series and the number of messages on each link."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from itertools import cycle
from typing import Final, NamedTuple, Protocol

import numpy as np

from psgdsim.core.network_model import NetworkModel
from psgdsim.core.trace import LinkBin, LinkReport
from psgdsim.sim.network.max_min import Floats, Ints
from psgdsim.topologies.base import Topology

MAX_BINS: Final = 256
MIN_BINS: Final = 16
MAX_ROWS: Final = 2**17
"""The maximum number of (bin, link) pairs. More links mean fewer bins, but never fewer than `MIN_BINS`."""

FIRST_WIDTH: Final = 2.0**-30
"""The initial bin width [s]; a power of two, so that bin edges are exact at every width."""


def num_bins_for(num_links: int) -> int:
    """Return the number of bins for `num_links` links, which is always even."""
    affordable = MAX_ROWS // max(1, num_links)
    even = affordable // 2 * 2
    return max(MIN_BINS, min(MAX_BINS, even))


class AnalyticTraffic(NamedTuple):
    """The traffic of a collective whose messages are not simulated.

    Attributes:
        start: when the traffic begins [s].
        total: the link counters at the end; see `RingRoutes.link_counters`.
        counters_until: returns the link counters up to a time [s].
        peak_messages: the peak number of simultaneous messages on each link that the collective uses.
    """

    start: float
    total: Floats
    counters_until: Callable[[float], Floats]
    peak_messages: Ints | int = 1

    def cut_at(self, end: float, total: Floats) -> AnalyticTraffic:
        """Return the part before a time [s], given the link counters at that time."""
        return AnalyticTraffic(
            self.start, total, lambda time: total if time >= end else np.minimum(self.counters_until(time), total)
        )


class BinnedUsage(NamedTuple):
    """The time series of all links.

    Args:
        edges: the edges of the bins [s].
        nbytes: the bytes that each link carried, as whole numbers that add up to the rounded total (bins x links).
        utilisation: the fraction of the time for which each link was busy (bins x links).
    """

    edges: Floats
    nbytes: Floats
    utilisation: Floats

    @staticmethod
    def from_readings(readings: Floats, width: float, end: float) -> BinnedUsage:
        """Return bins of a width up to `end` [s], given each link's bits and busy seconds until the end of each."""
        edges = np.append(width * np.arange(len(readings)), end)
        # Rounding can make a counter dip, which would give a bin negative traffic.
        readings = np.maximum.accumulate(np.insert(readings, 0, 0.0, axis=0))
        nbytes = np.diff(np.rint(readings[..., 0] / 8.0), axis=0)
        length = np.diff(edges)[:, None]
        busy = np.diff(readings[..., 1], axis=0)
        return BinnedUsage(edges, nbytes, np.divide(busy, length, out=np.zeros_like(busy), where=length > 0))

    def rows(self, names: Sequence[str]) -> list[LinkBin]:
        """Return the time series of the first links, ordered by bin."""
        starts, ends = (edges.repeat(len(names)).tolist() for edges in (self.edges[:-1], self.edges[1:]))
        nbytes = map(int, self.nbytes[:, : len(names)].ravel().tolist())
        used = self.utilisation[:, : len(names)].ravel().tolist()
        fields = zip(starts, ends, cycle(names), nbytes, used, strict=False)
        return list(map(partial(tuple.__new__, LinkBin), fields))  # faster than the named tuple's constructor


class LinkSeries:
    """Link counters sampled at the edges of equal-width bins; the width doubles when the run outgrows the bins.

    Counters are read only when time passes an edge. The code that advances the clock calls `advance` just before time
    passes `edge` [s]. Link rates are constant until the next event, so the counters at the edge are already known.
    """

    def __init__(self, read: Callable[[float], Floats], num_bins: int) -> None:
        if num_bins < 2 or num_bins % 2:
            raise ValueError(f"num_bins: expected an even number of at least 2; got {num_bins}")
        self._read = read
        self._num_bins = num_bins
        self._width = FIRST_WIDTH
        self.edge = FIRST_WIDTH
        self._readings: list[Floats] = []  # at the end of each completed bin: links x (bits, seconds)

    def advance(self, time: float) -> None:
        """Record the bins that end before `time` [s], the time of the first event after `edge`."""
        while time > self._width * self._num_bins:
            self._width *= 2
            self._readings = self._readings[1::2]  # readings are cumulative, so dropping one merges two bins
        num_over = math.ceil(time / self._width) - 1
        self._readings += [self._read(i * self._width) for i in range(len(self._readings) + 1, num_over + 1)]
        self.edge = (num_over + 1) * self._width

    def amend(self, since: float, missing: Callable[[float], Floats]) -> None:
        """Add traffic that is accounted for late to the readings taken after `since` [s]."""
        for i in range(int(since / self._width), len(self._readings)):
            self._readings[i] = self._readings[i] + missing((i + 1) * self._width)

    def bins(self, now: float) -> BinnedUsage:
        """Return the bins up to `now`, which must not be after `edge`."""
        return BinnedUsage.from_readings(np.array([*self._readings, self._read(now)]), self._width, now)


class LinkOccupancy:
    """The number of messages on each link, including queued messages.

    Counts that last for zero time are ignored.
    """

    def __init__(self, num_links: int) -> None:
        self._num = [0] * num_links
        self._since = [0.0] * num_links
        self._integral = [0.0] * num_links
        self._max = [0] * num_links

    def change(self, links: Iterable[int], num: int, now: float) -> None:
        """Record that `num` messages enter links, or leave them if negative; a link listed twice counts twice."""
        for link in links:
            before = self._num[link]
            if before and now > self._since[link]:
                self._integral[link] += before * (now - self._since[link])
                if before > self._max[link]:  # noqa: PLR1730 - quicker than a call
                    self._max[link] = before
            self._since[link] = now
            self._num[link] = before + num

    def mean_and_max(self, now: float) -> list[tuple[float, int]]:
        """Return each link's time-averaged and maximum number of messages up to `now`."""
        self.change(range(len(self._num)), 0, now)  # a change of 0 brings the integrals up to date
        if now > 0:
            return [(integral / now, peak) for integral, peak in zip(self._integral, self._max, strict=True)]
        return [(0.0, peak) for peak in self._max]


class _CounterSource(Protocol):
    topology: Topology
    model: NetworkModel

    def counters(self, now: float) -> Floats: ...


class LinkStats:
    """Statistics of the first `num_links` links of a network, which are the scenario's links.

    The code that advances the clock must call `series.advance` before time passes `series.edge`.
    """

    def __init__(self, network: _CounterSource, occupancy: LinkOccupancy, num_links: int) -> None:
        self._network = network
        self._occupancy = occupancy
        self._names = [link.name for link in network.topology.links[:num_links]]
        self.series = LinkSeries(self._total_counters, num_bins_for(num_links))
        self._booked = np.zeros((len(network.topology.links), 3))  # the traffic that has bypassed the network
        self._skipped: AnalyticTraffic | None = None  # that of the latest skipped steps, which may not be over
        self._peak_messages = np.zeros(len(network.topology.links), np.int64)  # booked messages at once
        self._training_reports: list[LinkReport] = []

    def book_traffic(self, traffic: AnalyticTraffic) -> None:
        """Count traffic that has bypassed the network, and has ended."""
        self._booked = self._booked + traffic.total
        self._peak_messages = np.maximum(self._peak_messages, traffic.peak_messages)
        self.series.amend(traffic.start, lambda time: traffic.counters_until(time)[:, :2])

    def _total_counters(self, now: float) -> Floats:
        return self._network.counters(now) + self._booked_counters(now)[:, :2]

    def totals(self, now: float) -> Floats:
        """Return each link's bits, busy seconds and message-seconds up to `now`."""
        waiting = [mean * now for mean, _ in self._occupancy.mean_and_max(now)]
        carried: Floats = np.column_stack([self._network.counters(now), waiting])
        return carried + self._booked_counters(now)

    def book_uniform(self, traffic: Floats, start: float, end: float) -> None:
        """Count a difference of `totals` evenly from `start` to `end` [s]; all earlier such spans must have ended."""
        if self._skipped is not None:
            self._booked = self._booked + self._skipped.total
        self._skipped = AnalyticTraffic(start, traffic, lambda now: traffic * np.interp(now, [start, end], [0, 1]))

    def _booked_counters(self, now: float) -> Floats:
        """Return the booked traffic of each link up to `now`: bits, busy seconds, and seconds with a message."""
        return self._booked if self._skipped is None else self._booked + self._skipped.counters_until(now)

    def end_training(self, now: float) -> None:
        """Count only bytes from `now` on, so that the time in which stragglers catch up dilutes no mean."""
        self._training_reports = self._reports_until(now)

    def reports(self, now: float) -> list[LinkReport]:
        """Return the totals of each link up to `now`."""
        totals = self._reports_until(now)
        if not self._training_reports:
            return totals
        return [link._replace(nbytes=total.nbytes) for link, total in zip(self._training_reports, totals, strict=True)]

    def _reports_until(self, now: float) -> list[LinkReport]:
        elapsed = now or 1.0  # a run may end at time 0
        # The counters include the virtual links, which come last and have no names here.
        counters = zip(self._names, self._total_counters(now).tolist(), strict=False)
        reports = [LinkReport(name, round(nbits / 8.0), busy / elapsed) for name, (nbits, busy) in counters]
        if self._network.model.model == "ideal":  # it has no queues
            return reports

        booked_seconds = self._booked_counters(now)[:, 2].tolist()
        queues = self._occupancy.mean_and_max(now)
        for link, report in enumerate(reports):
            mean, peak = queues[link]
            seconds = booked_seconds[link]
            if seconds > 0:
                peak = max(peak, int(self._peak_messages[link]))
            reports[link] = report._replace(queue_mean=mean + seconds / elapsed, queue_max=peak)
        return reports

    def bins(self, now: float) -> list[LinkBin]:
        """Return the time series of each link up to `now`, ordered by bin."""
        return self.series.bins(now).rows(self._names)
