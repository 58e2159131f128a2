"""The traffic of a collective on each link."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from psgdsim.sim.network.max_min import Floats


@dataclass(frozen=True, eq=False)
class Load:
    """A collective's contribution to the counters of each link.

    Attributes:
        nbits: the bits that the link carries.
        busy: the time of these bits at the link's full bandwidth [s].
        occupied: the total time that messages spend on the link [s].
        most: the number of simultaneous messages on the link.
    """

    nbits: Floats
    busy: Floats
    occupied: Floats
    most: Floats

    @staticmethod
    def in_turn(loads: Sequence[Load]) -> Load:
        """Return the combined load of transfers that run one after the other."""
        return Load(
            nbits=np.sum([each.nbits for each in loads], axis=0),
            busy=np.sum([each.busy for each in loads], axis=0),
            occupied=np.sum([each.occupied for each in loads], axis=0),
            most=np.max([each.most for each in loads], axis=0),
        )
