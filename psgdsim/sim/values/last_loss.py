"""The most recent computed loss, for progress reports."""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from typing import Final

from psgdsim.base.io.row_file import Row
from psgdsim.sim.values import Value

MAX_LOOK_BACK: Final = 256
"""The number of recent steps to search for a computed loss."""


def last_loss(rows: Sequence[Row]) -> float | None:
    """Return the most recent computed loss in the rows of steps, without triggering a computation."""
    for row in itertools.islice(reversed(rows), MAX_LOOK_BACK):
        loss = row.get("loss")
        if loss is None:
            return None
        if not isinstance(loss, Value):
            return float(loss)
        if loss.is_ready:
            return float(loss.numbers.ravel()[0])
    return None
