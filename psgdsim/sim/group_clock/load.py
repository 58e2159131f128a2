"""The traffic of a collective on each link."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from psgdsim.sim.network.max_min import Floats


@dataclass(frozen=True, eq=False)
class LinkLoad:
    """A collective's contribution to the counters of each link.

    Attributes:
        nbits: the bits that the link carries.
        busy: the time to carry `nbits` at the link's full bandwidth [s].
        occupied: the total time that messages spend on the link [s].
        peak_messages: the number of simultaneous messages on the link.
        is_background: whether the traffic belongs to no worker.
    """

    nbits: Floats
    busy: Floats
    occupied: Floats
    peak_messages: Floats
    is_background: bool = False

    def busy_at(self, bandwidth: Floats, assumed: Floats) -> Floats:
        """Return `busy` at other bandwidths than the `assumed` ones [bit/s]; infinite on a used link that is down."""
        with np.errstate(divide="ignore", invalid="ignore"):
            wire_bits = np.where(np.isinf(assumed), self.nbits, self.busy * assumed)
            return np.where(wire_bits > 0, wire_bits / bandwidth, 0.0)

    def part(self, shares: Floats, busy: Floats) -> LinkLoad:
        """Return a share of each link's load, where the whole load would take `busy` [s]."""
        busy = np.where(busy < np.inf, busy, 0.0)
        return LinkLoad(shares * self.nbits, shares * busy, shares * self.occupied, self.peak_messages)

    @staticmethod
    def sequential(loads: Sequence[LinkLoad]) -> LinkLoad:
        """Return the combined load of transfers that run one after the other."""
        return LinkLoad(
            nbits=np.sum([load.nbits for load in loads], axis=0),
            busy=np.sum([load.busy for load in loads], axis=0),
            occupied=np.sum([load.occupied for load in loads], axis=0),
            peak_messages=np.max([load.peak_messages for load in loads], axis=0),
        )
