"""Send a rank's step rows to the coordinator."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from psgdsim.base.arrays import trees
from psgdsim.core.trace import RankLog, plain_rows
from psgdsim.real.control import messages

MAX_ROWS: Final = 256
"""The maximum number of step rows in a message."""


def send_rows(log: RankLog, post: Callable[[messages.ControlMessage], None], num_left: int = 0) -> None:
    """Send new rows to the coordinator, until at most `num_left` remain unsent."""
    while log.num_new_rows > num_left:
        post(messages.NewRows(arrays_to_numbers(log.new_rows(MAX_ROWS))))


def arrays_to_numbers(rows: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Replace the arrays in rows with plain numbers; each array holds kilobytes, as well as device memory."""
    for row, plain in zip(rows, plain_rows(rows, trees.to_host), strict=True):
        row.update(plain)
    return rows
