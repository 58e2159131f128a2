"""Link statistics from the loads of collectives; each load, or part of one, is spread evenly over its span.

Outages, slowdowns and freezes move a collective's bytes to the rest of its span, and bytes that overfill a bin move to
the neighbouring bins.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Sequence
from typing import Final

import numpy as np

from psgdsim.base.arrays.spans import span_progress, spill_over
from psgdsim.base.units import ROUNDING
from psgdsim.core.trace import LinkBin, LinkReport
from psgdsim.sim.group_clock.costs.bursts import MessageBurst
from psgdsim.sim.group_clock.load import LinkLoad
from psgdsim.sim.network.link_stats import FIRST_WIDTH, MAX_ROWS, MIN_BINS, BinnedUsage, num_bins_for
from psgdsim.sim.network.max_min import Floats, Ints

MAX_SPANS: Final = 4096
MAX_LOADS: Final = 32
"""The limits up to which spans are buffered before binning, which takes a pass over all links."""


class GroupLinkStats:
    """The traffic of the links in `names`; without `has_queues`, they carry any number of messages at full speed."""

    def __init__(self, names: Sequence[str], *, has_queues: bool, has_background: bool) -> None:
        self._has_queues = has_queues
        self._names = names
        self._width = FIRST_WIDTH
        # Each bin has the workers' bits and busy seconds, and then those that background traffic offers.
        self._bins = np.zeros((num_bins_for(len(names)), 4 if has_background else 2, len(names)))
        self._occupied = np.zeros(len(names))
        self._peak_messages = np.zeros(len(names))
        self._spans: dict[LinkLoad, list[tuple[float, float, float]]] = defaultdict(list)
        self.outages: list[tuple[float, float, Ints]] = []  # start [s], end [s] and links

    def add(self, load: LinkLoad, start: float, end: float, amount: float = 1.0) -> None:
        """Count a multiple of a load between two times [s]."""
        spans = self._spans[load]
        spans.append((start, end, amount))
        if len(spans) > MAX_SPANS or len(self._spans) > MAX_LOADS:
            self._flush()

    def add_messages(
        self, burst: MessageBurst, messages: Ints, shares: Floats, spans: tuple[Floats, Floats], bandwidth: Floats
    ) -> None:
        """Count shares of a burst's `messages`, each between two times [s], on links of a `bandwidth` [bit/s]."""
        self._widen_bins(float(spans[1].max()))
        enters, arrivals = map(self._snap_to_edges, spans)
        first = max(0, math.ceil(min(enters.min(), arrivals.min()) / self._width) - 1)
        counted = np.zeros_like(enters)
        for index in range(first, max(1, math.ceil(arrivals.max() / self._width))):
            progress = shares * span_progress((index + 1) * self._width, enters, arrivals)
            nbits = burst.nbits * np.bincount(messages, progress - counted, len(burst.nbits))
            load = burst.flows.load(nbits, burst.flows.solo_bit_time)
            busy = load.busy_at(bandwidth, burst.flows.state.bandwidth)
            self._bins[index, :2] += [load.nbits, np.where(bandwidth > 0, busy, 0.0)]
            counted = progress

    def count_queues(self, load: LinkLoad, amount: float = 1.0) -> None:
        """Count only the waiting messages of a load."""
        self._occupied += amount * load.occupied
        self._peak_messages = np.maximum(self._peak_messages, load.peak_messages)

    def _flush(self) -> None:
        for load, spans in self._spans.items():
            starts, ends, amounts = np.array(spans).T
            self._widen_bins(float(ends.max()))
            starts, ends = map(self._snap_to_edges, (starts, ends))
            edges = self._width * np.arange(1, len(self._bins) + 1, dtype=np.float64)[:, None]
            shares = np.diff((span_progress(edges, starts, ends) * amounts).sum(axis=1), prepend=0.0)
            touched = np.flatnonzero(shares)
            counters = slice(2, 4) if load.is_background else slice(2)
            self._bins[touched, counters] += shares[touched, None, None] * np.array([load.nbits, load.busy])
            self.count_queues(load, amounts.sum())
        self._spans.clear()

    def _snap_to_edges(self, times: Floats) -> Floats:
        """Undo the rounding by which changes come early, or the last bin of an outage would get traffic."""
        edges = self._width * np.rint(times / self._width)
        return np.where(np.abs(times - edges) <= 2 * ROUNDING * edges, edges, times)

    def _widen_bins(self, time: float) -> None:
        """Double the bin width until the bins cover `time` [s]."""
        factor = 1
        while time > factor * self._width * len(self._bins):
            factor *= 2
        if factor > 1:
            merged = np.add.reduceat(self._bins, range(0, len(self._bins), factor))
            self._bins[:] = 0.0
            self._bins[: len(merged)] = merged
            self._width *= factor

    def _lengths(self, end: float) -> Floats:
        return np.clip(end - self._width * np.arange(len(self._bins), dtype=float)[:, None], 0.0, self._width)

    def _seconds_up(self, end: float) -> Floats:
        """Return for how long each link is up in each bin [s]."""
        seconds = self._lengths(end).repeat(len(self._names), axis=1)
        for start, stop, links in self.outages:
            seconds[:, links] -= self._lengths(stop) - self._lengths(start)
        return np.maximum(seconds, 0.0)

    def _carried(self, end: float) -> Floats:
        """Return each bin's bits and busy seconds; background sources drop what the workers leave no room for."""
        self._flush()
        self._widen_bins(end)
        own, offered = self._bins[:, :2], self._bins[:, 2:]
        if not offered.size:
            return own
        room = ((self._lengths(end) - own[:, 1]) * (offered[:, 1] > 0)).sum(axis=0)
        needed = offered[:, 1].sum(axis=0) * self._has_queues
        shares: Floats = np.divide(room, needed, out=np.ones_like(room), where=needed > 0).clip(0.0, 1.0)
        return own + shares * offered

    def reports(self, end: float) -> list[LinkReport]:
        """Return the totals of each link in a run that ends at a time [s]."""
        elapsed = end or 1.0
        nbits, busy = np.maximum(self._carried(end).sum(axis=0), 0.0)
        columns = [map(round, (nbits / 8).tolist()), (busy / elapsed).tolist()]
        if self._has_queues:
            columns += [(self._occupied / elapsed).tolist(), map(round, self._peak_messages.tolist())]
        return list(map(LinkReport, self._names, *columns))

    def bins(self, end: float) -> list[LinkBin]:
        """Return the time series, ordered by bin; with very many links, only for the busiest links."""
        carried = self._carried(end)
        busiest = np.argsort(-carried[:, 1].sum(axis=0), kind="stable")[: MAX_ROWS // MIN_BINS]
        links = np.sort(busiest)
        names = [self._names[link] for link in links]
        num = max(1, math.ceil(end / self._width))
        bins = carried[:num, :, links]
        if self._has_queues:
            bins = _within_capacity(bins, self._seconds_up(end)[:num, links])
        return BinnedUsage.from_readings(np.cumsum(bins, axis=0).swapaxes(1, 2), self._width, end).rows(names)


def _within_capacity(bins: Floats, lengths: Floats) -> Floats:
    """Level the bins that overlapping loads have overfilled; an idle bin gets nothing, as its flows may be cut."""
    nbits, busy = bins.swapaxes(0, 1)
    capacities = np.divide(nbits * lengths, busy, out=nbits.copy(), where=busy > ROUNDING * lengths)
    factors: Floats = np.divide(spill_over(nbits, capacities), nbits, out=np.ones_like(nbits), where=nbits > 0)
    # An estimate that is too fast may leave no room; the link then counts as full, and keeps its bytes.
    return np.stack([nbits * factors, np.minimum(busy * factors, lengths)], axis=1)
