"""A pipelined ring all-reduce: parts are forwarded in chunks, which hides the latency of each chunk.

In phase p, rank i starts forwarding a part once its first chunk has arrived and its own link is free. It finishes when
the whole part has been sent, including the last chunk that it received:

    begin(i, p) = max(end(i, p - 1), begin(i - 1, p - 1) + chunk + latency)
    end(i, p) = max(begin(i, p) + part, end(i - 1, p - 1) + latency + chunk)

This is a flow shop of equal jobs, which is fully determined by its first and last job. With few chunks in flight,
the ring runs through its phases in several laps, one after the other, and so takes at least their `chain`.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator

import numpy as np

from psgdsim.sim.network.max_min import Floats
from psgdsim.sim.network.ring_model import Course, Ring, RingTraffic, Ways


def chain(delays: Floats, chunks: Floats, parts: Floats, num_phases: int, num_laps: float) -> float:
    """Return how long a part takes through all phases [s], given each hop's latency and times of chunk and part [s]."""
    # A part may start at any rank and goes almost twice around the ring, so three copies contain every walk.
    sums = np.cumsum(np.tile(delays + chunks, 3))
    slowest_walk = np.max(sums[num_phases:] - sums[:-num_phases])
    after_first_chunk = np.max(parts / num_laps - chunks)
    return float(num_laps * slowest_walk + after_first_chunk)


class ChunkedRing(Ring):
    """A ring all-reduce of vectors of a fixed size, forwarded in chunks of `chunk` bits."""

    def __init__(self, ways: Ways, nbits: Floats, chunk: float, num_laps: float = 1.0) -> None:
        super().__init__(ways, nbits)
        self._chunk = chunk * ways.pace  # the time that each rank takes to send a chunk [s]
        self._before = np.arange(len(nbits)) - 1  # the index of each rank's predecessor
        self._shortest = -np.inf
        if num_laps > 1:
            parts = nbits.max() * ways.pace
            num_phases = 2 * (len(nbits) - 1)
            self._shortest = chain(ways.delay, self._chunk, parts, num_phases, num_laps)

    def course(self, starts: Floats) -> Course:
        """Compute the timing of the all-reduce; see `Ring.course`."""
        gaps = np.zeros_like(starts)
        times = np.empty((2 * len(self._spans), len(starts)))
        phases = self.phases(starts)
        for num_phases, first, last in zip(self._spans, times[::2], times[1::2], strict=True):
            for i, (begin, end) in enumerate(itertools.islice(phases, num_phases)):
                if i == 0:
                    first[:] = begin
                predecessor_begins = (begin - self.ways.delay)[self._before]
                gaps += np.maximum(predecessor_begins - end, 0.0)
            last[:] = end
        # A rank is done once its own last part and that of its predecessor have arrived.
        ends = np.maximum(end, end[self._before])
        ends = np.maximum(ends, starts.max() + self._shortest)
        return Course(ends, ends - starts - gaps, RingTraffic(self, float(starts.min()), times))

    def phases(self, starts: Floats) -> Iterator[tuple[Floats, Floats]]:
        """Yield when the first bit of each rank's part enters, and when the last one arrives; see `Ring.phases`."""
        free = starts  # when each rank's link is free
        first = starts  # when it has the first chunk of the part that it sends next
        last = starts  # when it has the last chunk
        for lengths in itertools.islice(self._lengths(), 2 * (len(starts) - 1)):
            length = lengths[1:]
            chunk = np.minimum(length, self._chunk)
            begin = np.maximum(free, first)
            free = np.maximum(begin + length, last + chunk)
            entry = begin + self.ways.delay
            arrival = free + self.ways.delay
            yield entry, arrival
            first = (entry + chunk)[self._before]
            last = arrival[self._before]
