"""The state and the pending calls of each process where a replay stops."""

from __future__ import annotations

from pathlib import Path
from typing import Any, NamedTuple

from psgdsim.base.errors import told
from psgdsim.core.node import snapshot
from psgdsim.runs.replay.node import ReplayNode, Strand


class Wait(NamedTuple):
    """A coroutine that waits.

    Attributes:
        call: the pending call, such as `recv 'push'`.
        place: the file and the line of the program.
        variables: the local variables of the coroutine's frames; inner frames shadow outer frames.
    """

    call: str
    place: str
    variables: dict[str, Any]


class Process(NamedTuple):
    """One process of a run.

    Attributes:
        rank: the rank of the process.
        incarnation: the number of this process among those with the same rank, starting at 1.
        status: `running`, `ended`, `not started`, `record ends` (it was lost or stopped), or `failed: ` and why.
        step: the last finished step.
        state: the state last passed to `Node.checkpoint`, if any.
        waits: the waiting coroutines.
    """

    rank: int
    incarnation: int
    status: str
    step: int
    state: Any
    waits: list[Wait]


def view(node: ReplayNode) -> Process:
    """Return a snapshot of a process."""
    waits = [_wait(strand) for strand in node.waiting.values() if strand.pending.call != "start"]
    return Process(node.rank, node.incarnation, _status(node), node.step, snapshot(node.state), waits)


def _status(node: ReplayNode) -> str:
    if node.error is not None:
        return f"failed: {told(node.error)}"
    if node.upcoming is None:
        return "ended" if node.has_ended else "record ends"
    return "not started" if node.upcoming.number == 1 else "running"


def _wait(strand: Strand) -> Wait:
    frames = list(strand.frames())
    place = "".join(f"{Path(frame.f_code.co_filename).name}:{frame.f_lineno}" for frame in frames[-1:])
    variables = {name: value for frame in frames for name, value in frame.f_locals.items()}
    return Wait(str(strand.pending), place, variables)
