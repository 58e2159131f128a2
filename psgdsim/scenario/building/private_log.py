"""The log of a rank in a real private run."""

from __future__ import annotations

from psgdsim.core.trace import RankLog


class PrivateRankLog(RankLog):
    """A log that gives a checkpoint only its step; the rest would show which clients were drawn."""

    def as_saved(self) -> RankLog:
        """Return a log that has measured nothing in its last step."""
        blank = RankLog(self.rank, lambda: 0.0, max_events=0, keeps_rows=False)
        blank.close_step(self.step - 1)
        return blank
