"""The time for which ranks have a message in flight."""

from __future__ import annotations

from typing import NamedTuple

import numpy as np

from psgdsim.sim.network.max_min import Floats, Ints


class RankSpans(NamedTuple):
    """Spans of time [s] that may overlap, each with its rank."""

    ranks: Ints
    starts: Floats
    ends: Floats

    @staticmethod
    def of_messages(pairs: tuple[Ints, Ints], starts: Floats, arrivals: Floats) -> RankSpans:
        """Return the spans of messages, at their senders and at their receivers."""
        return RankSpans(np.concatenate(pairs), np.tile(starts, 2), np.tile(arrivals, 2))

    def covered(self, since: Floats, until: Floats) -> Floats:
        """Return for how long each rank has at least one span between two times [s]."""
        ranks = np.tile(self.ranks, 2)
        times = np.clip(np.concatenate([self.starts, self.ends]), since[ranks], until[ranks])
        order = np.lexsort((times, ranks))
        num_open = np.cumsum(np.where(order < len(self.ranks), 1, -1))
        seconds = np.where(num_open > 0, np.diff(times[order], append=0.0), 0.0)
        return np.bincount(ranks[order], seconds, len(since)).astype(float)
