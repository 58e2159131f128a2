"""The parameters that simulated workers keep for themselves."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from psgdsim.base.types import PersonalParams
from psgdsim.sim.ranks.process import RankProcess


class PersonalModels:
    """The local parameters that each worker has declared with `Node.keep_local`.

    Attributes:
        committed: the parameters at the end of the server's last step; late workers train beyond the end of the run.
    """

    def __init__(self) -> None:
        self._latest: PersonalParams = {}
        self._restored: PersonalParams = {}
        self.committed: PersonalParams = {}

    def update(self, rank: int, local: Mapping[str, Any]) -> None:
        """Replace a worker's local parameters."""
        self._latest[rank] = dict(local)

    def end_step(self, nodes: Sequence[RankProcess]) -> None:
        """Commit the workers' latest parameters, except parameters lost in a crash."""
        self.committed = self.latest(nodes)
        self._latest = dict(self.committed)

    def latest(self, nodes: Sequence[RankProcess]) -> PersonalParams:
        """Return the latest parameters of the workers that are up."""
        return {rank: local for rank, local in self._latest.items() if local and nodes[rank].is_up}

    def restore(self, saved: PersonalParams) -> None:
        """Continue from the parameters in a checkpoint."""
        self.committed = saved
        self._latest = dict(saved)
        self._restored = dict(saved)

    def take_restored(self, rank: int) -> Mapping[str, Any]:
        """Return a worker's parameters in the restored checkpoint, for the worker's first process only."""
        return self._restored.pop(rank, {})
