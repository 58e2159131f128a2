"""Bursts: a sender's simultaneous messages end one after the other, and not together.

A host hands its link tens of kilobytes of one connection at a time. Over a long message that evens out, so only the
last burst of each message is modelled: that burst waits for the earlier bursts on the same link.
"""

from __future__ import annotations

from collections.abc import Sequence

from psgdsim.sim.network.paths import FlowPath


class BurstScheduler:
    """The turns of the last bursts on the senders' links, given the links' current bandwidths [bit/s]."""

    def __init__(self, nbytes: float, bandwidth: Sequence[float]) -> None:
        self.nbits = 8.0 * nbytes
        self._bandwidth = bandwidth
        self._free_at: dict[int, float] = {}  # by link: when its last turn ends [s]

    def reserve_turn(self, path: FlowPath, nbits: float, ready: float) -> float:
        """Reserve the link for a burst that is ready at time `ready`, and return the waiting time [s]."""
        link = path.route[0]
        rate = self._bandwidth[link] * path.goodput
        start = max(ready, self._free_at.get(link, 0.0))
        # A turn ends by the clock, so that a slow receiver holds up no other. A link that is down stalls the flow.
        self._free_at[link] = start + (nbits / rate if rate else 0.0)
        return start - ready
