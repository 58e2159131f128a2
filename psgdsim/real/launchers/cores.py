"""CPU affinity of ranks: two ranks whose threads compete for a core both slow down."""

from __future__ import annotations

import os
from collections.abc import Sequence

from psgdsim.base.system import affinity
from psgdsim.base.system.budget import MachineShare
from psgdsim.real import fingerprint
from psgdsim.real.launchers import launch


class RankCores:
    """A rank's share of the cores available to the process when this object is created.

    Args:
        rank: the rank.
        neighbours: the ranks on the same machine.
    """

    def __init__(self, rank: int, neighbours: Sequence[int]) -> None:
        self._cores = affinity.allowed_cores()
        is_pinned = launch.LAUNCHER_VARIABLE in os.environ and len(self._cores) != os.cpu_count()
        has_all = is_pinned or rank not in neighbours
        self.share = MachineShare() if has_all else MachineShare(neighbours.index(rank), len(neighbours))

    def pin_threads(self) -> None:
        """Pin all threads to cores that no other rank has, as far as there are any, if jax computes on the CPU."""
        # XLA sizes its pool by the cores that it sees at start-up, which is here at the latest.
        if self.share.num > 1 and self._cores and fingerprint.is_on_host():
            affinity.pin(self.share.separate_cores(self._cores))
