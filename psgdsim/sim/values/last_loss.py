"""The most recent computed loss, for progress reports."""

from __future__ import annotations

import itertools
from typing import Final

from psgdsim.core.trace import RankLog
from psgdsim.sim.values import Value

MAX_LOOK_BACK: Final = 256
"""The number of recent steps to search for a computed loss."""


def last_loss(log: RankLog) -> float | None:
    """Return a rank's most recent computed loss, without triggering a computation."""
    for row in itertools.islice(reversed(log.rows), MAX_LOOK_BACK):
        loss = row.get("loss")
        if loss is None:
            return None
        if not isinstance(loss, Value):
            return float(loss)
        if loss.is_ready:
            return float(loss.numbers.ravel()[0])
    return None
