"""The state and the pending calls of each process where a replay stops."""

from __future__ import annotations

from pathlib import Path
from typing import Any, NamedTuple

from psgdsim.base.errors import format_error
from psgdsim.core.node import snapshot
from psgdsim.runs.replay.node import ReplayNode, ReplayTask


class WaitingCoroutine(NamedTuple):
    """A coroutine that waits.

    Attributes:
        call: the pending call, such as `recv 'push'`.
        place: the file and the line of the program.
        variables: the local variables of the coroutine's frames; inner frames shadow outer frames.
    """

    call: str
    place: str
    variables: dict[str, Any]


class ProcessSnapshot(NamedTuple):
    """One process of a run.

    Attributes:
        rank: the rank of the process.
        incarnation: the number of this process among the processes with the same rank, starting at 1.
        status: `running`, `ended`, `not started`, `record ends` (lost or stopped), or `failed: ` and the reason.
        step: the last finished step.
        state: the state last passed to `Node.checkpoint`, if any.
        waits: the waiting coroutines.
    """

    rank: int
    incarnation: int
    status: str
    step: int
    state: Any
    waits: list[WaitingCoroutine]


def snapshot_process(node: ReplayNode) -> ProcessSnapshot:
    """Return a snapshot of a process."""
    waits = [_describe_wait(task) for task in node.waiting.values() if task.pending.call != "start"]
    return ProcessSnapshot(node.rank, node.incarnation, _node_status_text(node), node.step, snapshot(node.state), waits)


def _node_status_text(node: ReplayNode) -> str:
    if node.error is not None:
        return f"failed: {format_error(node.error)}"
    if node.next_entry is None:
        return "ended" if node.has_ended else "record ends"
    return "not started" if node.next_entry.number == 1 else "running"


def _describe_wait(task: ReplayTask) -> WaitingCoroutine:
    frames = list(task.frames())
    place = "".join(f"{Path(frame.f_code.co_filename).name}:{frame.f_lineno}" for frame in frames[-1:])
    variables = {name: value for frame in frames for name, value in frame.f_locals.items()}
    return WaitingCoroutine(str(task.pending), place, variables)
