"""The parameters that simulated workers keep for themselves."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from psgdsim.base.types import Personal
from psgdsim.sim.ranks.rank import Rank


class PersonalModels:
    """The local parameters that each worker has declared with `Node.keep_local`.

    Attributes:
        known: the parameters at the end of the server's last step; late workers train beyond the end of the run.
    """

    def __init__(self) -> None:
        self._latest: Personal = {}
        self._restored: Personal = {}
        self.known: Personal = {}

    def keep(self, rank: int, local: Mapping[str, Any]) -> None:
        """Replace a worker's local parameters."""
        self._latest[rank] = dict(local)

    def end_step(self, nodes: Sequence[Rank]) -> None:
        """Set aside the latest parameters of the workers that have not lost them in a crash."""
        self.known = self.latest(nodes)
        self._latest = dict(self.known)

    def latest(self, nodes: Sequence[Rank]) -> Personal:
        """Return the latest parameters of the workers that are up."""
        return {rank: local for rank, local in self._latest.items() if local and nodes[rank].is_up}

    def restore(self, saved: Personal) -> None:
        """Continue from the parameters in a checkpoint."""
        self.known = saved
        self._latest = dict(saved)
        self._restored = dict(saved)

    def take_restored(self, rank: int) -> Mapping[str, Any]:
        """Return a worker's parameters in the restored checkpoint, for its first process only."""
        return self._restored.pop(rank, {})
