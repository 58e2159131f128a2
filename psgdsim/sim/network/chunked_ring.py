"""A pipelined ring all-reduce: parts are forwarded in chunks, which hides the latency of each chunk.

In phase p, rank i starts forwarding a part once the first chunk has arrived and the rank's link is free. The rank
finishes when the whole part has been sent, including the last chunk received:

    begin(i, p) = max(end(i, p - 1), begin(i - 1, p - 1) + chunk + latency)
    end(i, p) = max(begin(i, p) + part, end(i - 1, p - 1) + latency + chunk)

This is a flow shop of equal jobs, which is fully determined by the first and last job. With few chunks in flight,
the ring runs through the phases in several consecutive laps, and so takes at least the laps' `critical_path`.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

import numpy as np

from psgdsim.core.fast_paths import CollectiveSpec
from psgdsim.core.network_model import NetworkModel
from psgdsim.sim.network.max_min import Floats, Ints
from psgdsim.sim.network.ring_model import RingModel, RingRoutes, predecessor_values


def critical_path(delays: Floats, chunks: Floats, parts: Floats, num_phases: int, num_laps: float) -> Floats:
    """Return how long a part takes through all phases [s], given each hop's latency and times of chunk and part [s].

    The hops are the first axis; an optional second axis has several rings.
    """
    # A part may start at any rank and goes almost twice around the ring, so three copies contain every walk.
    sums = np.cumsum(np.concatenate([delays + chunks] * 3), axis=0)
    slowest_walk = np.max(sums[num_phases:] - sums[:-num_phases], axis=0)
    after_first_chunk = np.max(parts / num_laps - chunks, axis=0)
    return np.asarray(num_laps * slowest_walk + after_first_chunk)


def streams_critical_path(
    exchange: CollectiveSpec, model: NetworkModel, sent: Ints, delays: Floats, seconds: Floats
) -> Floats:
    """Return `critical_path`, given each hop's time for all parts [s] and the first member's total sizes."""
    assert exchange.chunk is not None
    frame_nbytes, tensor_nbytes = (sent / exchange.num_phases).tolist()
    parts = np.maximum(seconds - delays, 0.0) / exchange.num_phases
    chunks = parts * min(1.0, exchange.chunk / frame_nbytes)
    return critical_path(delays, chunks, parts, exchange.num_phases, model.num_laps(tensor_nbytes, exchange.chunk))


def chunked_phases(
    starts: Floats, delay: Floats, chunk: Floats, lengths: Iterable[Floats]
) -> Iterator[tuple[Floats, Floats]]:
    """Yield the start and arrival of each rank's part, given the rank's times of a chunk and each part [s]."""
    free = starts  # when each rank's link is free
    first = starts  # when it has the first chunk of the part that it sends next
    last = starts  # when it has the last chunk
    for length in lengths:
        piece = np.minimum(length, chunk)
        begin = np.maximum(free, first)
        free = np.maximum(begin + length, last + piece)
        arrival = free + delay
        yield begin, arrival
        first = predecessor_values(begin + delay + piece)
        last = predecessor_values(arrival)


class ChunkedRing(RingModel):
    """A ring all-reduce of vectors of a fixed size, forwarded in chunks of `chunk` bits."""

    def __init__(self, routes: RingRoutes, nbits: Floats, chunk: float, num_laps: float = 1.0) -> None:
        super().__init__(routes, nbits)
        self._chunk = chunk * routes.seconds_per_bit  # the time that each rank takes to send a chunk [s]
        if num_laps > 1:
            parts = nbits.max() * routes.seconds_per_bit
            self._min_duration = float(critical_path(routes.delay, self._chunk, parts, self.num_phases, num_laps))

    def phases(self, starts: Floats) -> Iterator[tuple[Floats, Floats]]:
        """As `RingModel.phases`."""
        return chunked_phases(starts, self.routes.delay, self._chunk, self._phase_durations())
