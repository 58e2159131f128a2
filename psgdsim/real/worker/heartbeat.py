"""The heartbeats that report a worker's progress to the coordinator."""

from __future__ import annotations

from typing import Any, Final

from psgdsim.base.arrays import trees
from psgdsim.base.types import Array
from psgdsim.real.control import messages
from psgdsim.real.net.mesh import TRAINING
from psgdsim.real.worker.node import RealNode
from psgdsim.real.worker.rows import MAX_ROWS, arrays_to_numbers

MAX_WAITS: Final = 5
"""The maximum number of pending receives listed in a heartbeat."""


def make_heartbeat(node: RealNode | None, *, is_running: bool) -> messages.Heartbeat:
    """Return a heartbeat with a rank's progress."""
    if node is None:
        return messages.Heartbeat()
    is_training = node.phase == TRAINING  # the step of the warm-up is no part of the run
    last: dict[str, Any] = node.log.rows[-1] if is_training and node.log.rows else {"step": 0, "time": 0.0}
    rows = arrays_to_numbers(node.log.new_rows(MAX_ROWS)) if is_training else []
    return messages.Heartbeat(
        step=last["step"],
        time=last["time"],
        loss=_scalar_or_none(last.get("loss")),
        nbytes=node.log.sent_nbytes if is_training else 0,
        state=node.state if is_running else "ended",
        waits=node.waits[:MAX_WAITS],
        messages_sent=node.messages_sent,
        messages_received=node.messages_received,
        rows=rows,
    )


def _scalar_or_none(value: Array | float | None) -> float | None:
    """Return a recorded value as a number; None unless the value has exactly one element."""
    numbers = trees.to_host(value)
    if numbers is None or getattr(numbers, "size", 1) != 1:
        return None
    return float(numbers)
