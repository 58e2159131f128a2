"""The log of a rank in a real private run."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from psgdsim.core.trace import RankLog


class PrivateRankLog(RankLog):
    """A log that gives a checkpoint only its step and time; the rest would show which clients were drawn."""

    def snapshot(self, read: Callable[[Any], Any]) -> dict[str, Any]:
        """Return the snapshot of a log that has measured nothing in its last step."""
        blank = RankLog(self.rank, self.clock, max_events=0, keeps_rows=False)
        blank.close_step(self.step - 1)
        return blank.snapshot(read)
