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
    """

    nbits: Floats
    busy: Floats
    occupied: Floats
    peak_messages: Floats

    @staticmethod
    def sequential(loads: Sequence[LinkLoad]) -> LinkLoad:
        """Return the combined load of transfers that run one after the other."""
        return LinkLoad(
            nbits=np.sum([load.nbits for load in loads], axis=0),
            busy=np.sum([load.busy for load in loads], axis=0),
            occupied=np.sum([load.occupied for load in loads], axis=0),
            peak_messages=np.max([load.peak_messages for load in loads], axis=0),
        )
