"""The heartbeats in which a worker tells the coordinator of its progress."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final, Literal

from psgdsim.base import trees
from psgdsim.base.types import Array
from psgdsim.core.trace import RankLog, plain_rows
from psgdsim.real.control import messages
from psgdsim.real.net.mesh import TRAINING

if TYPE_CHECKING:
    from psgdsim.real.worker.node import RealNode

MAX_WAITS: Final = 5
"""The maximum number of pending receives listed in a heartbeat."""

MAX_ROWS: Final = 256
"""The maximum number of step rows in a message."""


def heartbeat(node: RealNode | None, *, is_running: bool) -> messages.Heartbeat:
    """Return a heartbeat with a rank's progress."""
    if node is None:
        return messages.Heartbeat()
    last: dict[str, Any] = {"step": 0, "time": 0.0}
    if node.log.rows:
        last = node.log.rows[-1]
    loss = _scalar(last.get("loss"))
    state: Literal["busy", "waiting", "meeting", "ended"] = "ended"
    if is_running:
        state = node.state
    rows = []
    if node.phase == TRAINING:  # the row of the warm-up is no part of the run
        rows = _read(node.log.new_rows(MAX_ROWS))
    return messages.Heartbeat(
        step=last["step"],
        time=last["time"],
        loss=loss,
        nbytes=node.log.sent_nbytes,
        state=state,
        waits=node.waits[:MAX_WAITS],
        messages_sent=node.messages_sent,
        messages_received=node.messages_received,
        rows=rows,
    )


def send_rows(log: RankLog, post: Callable[[messages.Message], None], num_left: int = 0) -> None:
    """Send the coordinator the rows that it lacks, until at most `num_left` are left."""
    while log.num_new_rows > num_left:
        post(messages.NewRows(_read(log.new_rows(MAX_ROWS))))


def _scalar(value: Array | float | None) -> float | None:
    """Return a recorded value as a number; None unless it is exactly one."""
    numbers = trees.numbers(value)
    if numbers is None or getattr(numbers, "size", 1) != 1:
        return None
    return float(numbers)


def _read(rows: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Replace the arrays in rows with plain numbers; each array holds kilobytes, as well as device memory."""
    for row, plain in zip(rows, plain_rows(rows, trees.numbers), strict=True):
        row.update(plain)
    return rows
