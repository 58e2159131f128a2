"""The parameters that simulated workers keep for themselves."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from psgdsim.base.types import Personal
from psgdsim.sim.values.shapes import Blank


class PersonalModels:
    """The arguments of `Node.keep_local`: the latest, and those at the end of the server's last step."""

    def __init__(self) -> None:
        self._latest: Personal = {}
        self._ended: Personal = {}

    def keep(self, rank: int, local: Mapping[str, Any]) -> None:
        """Replace a worker's local parameters."""
        self._latest[rank] = dict(local)

    def end_step(self) -> None:
        """Set the latest parameters aside, because late workers train beyond the end of the run."""
        self._ended = dict(self._latest)

    @property
    def known(self) -> Personal:
        """Those that were set aside and have values; a checkpoint before 0.5.0 lacks those of crashed workers."""
        return {rank: local for rank, local in self._ended.items() if local and not any(map(_is_blank, local.values()))}


def _is_blank(value: Any) -> bool:
    return isinstance(value, Blank) and not value.is_ready
