"""Decisions about the processes of a real run, as pure functions of state and time: no clock and no I/O.

The driver records events in a `ProcessGroupState`, and acts on the results of `group_status` and
`choose_recovery`.
"""

from __future__ import annotations

import enum
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from typing import Final

SILENT_SECONDS: Final = 2.0
"""A member without a heartbeat for longer than this counts as silent [s]."""


@dataclass(frozen=True)
class ProcessGroupState:
    """The facts about the members of a run, which are numbered from 0.

    Attributes:
        size: the number of members that the run starts with.
        last_heartbeat: for each member that has joined, the time of the last heartbeat [s].
        lost: the members that have joined and were lost, and have not been replaced.
        awaited: the lost members that the run waits for.
        expendable: the members whose loss does not end the run.
        allows_rejoin: whether a new process may replace a lost member.
        restarts_left: how many more members the driver may restart; None if others start the processes.
        waiting_since: when the current wait for a member began, or was last extended by a join [s].
        join_timeout: the longest wait for the next member [s]; None for no limit.
    """

    size: int
    last_heartbeat: Mapping[int, float] = field(default_factory=dict)
    lost: Collection[int] = ()
    awaited: Collection[int] = ()
    expendable: Collection[int] = ()
    allows_rejoin: bool = False
    restarts_left: int | None = None
    waiting_since: float = 0.0
    join_timeout: float | None = None


@dataclass(frozen=True)
class GroupStatus:
    """The membership at one time. Numbers are in ascending order.

    Attributes:
        present: the members that have joined and are not lost.
        missing: the members that have not joined yet.
        vacant: the numbers that a new process may take: missing members, and lost members that may be replaced.
        silent: for each present member that is silent, the time since the last heartbeat [s].
        deadline: when the wait for a missing or awaited member times out [s]; None if there is no such limit.
        is_timed_out: whether the deadline has passed.
    """

    present: tuple[int, ...]
    missing: tuple[int, ...]
    vacant: tuple[int, ...]
    silent: Mapping[int, float]
    deadline: float | None
    is_timed_out: bool

    @property
    def is_complete(self) -> bool:
        """Whether the rendezvous is complete: every member has joined, even if lost later."""
        return not self.missing


def group_status(state: ProcessGroupState, now: float) -> GroupStatus:
    """Return the membership at time `now` [s].

    Example:
        >>> state = ProcessGroupState(3, last_heartbeat={0: 9.5, 2: 4.0}, waiting_since=4.0, join_timeout=60.0)
        >>> group_status(state, now=10.0)
        GroupStatus(present=(0, 2), missing=(1,), vacant=(1,), silent={2: 6.0}, deadline=64.0, is_timed_out=False)
    """
    heard = state.last_heartbeat
    present = tuple(number for number in sorted(heard) if number not in state.lost)
    missing = tuple(number for number in range(state.size) if number not in heard)
    replaceable = [number for number in state.lost if state.allows_rejoin and number in state.expendable]
    silent = {number: now - heard[number] for number in present if now - heard[number] > SILENT_SECONDS}
    deadline = None
    if state.join_timeout is not None and (missing or state.awaited):
        deadline = state.waiting_since + state.join_timeout
    vacant = tuple(sorted([*missing, *replaceable]))
    return GroupStatus(
        present, missing, vacant, silent, deadline, is_timed_out=deadline is not None and now >= deadline
    )


class RecoveryAction(enum.Enum):
    """The response to the loss of a member."""

    FAIL = "end the run with an error"
    DROP = "continue without the member"
    RESTART = "start a new process for the member"
    RECONNECT = "start a new process for the member after an outage, which uses up no restart"
    INVITE = "let a process that is started by others replace the member"


def can_replace(state: ProcessGroupState) -> bool:
    """Return whether an expendable member could be replaced if lost now."""
    return state.allows_rejoin and (state.restarts_left is None or state.restarts_left > 0)


def choose_recovery(
    state: ProcessGroupState, number: int, *, is_needed: bool, is_cut_off: bool = False
) -> RecoveryAction:
    """Return the response to the loss of a member.

    Args:
        state: the state at the time of the loss.
        number: the lost member.
        is_needed: whether the strategy makes no progress until the member is replaced.
        is_cut_off: whether the driver has started the member on another machine, and the network has failed.
    """
    if number not in state.expendable:
        return RecoveryAction.FAIL
    if is_cut_off and state.allows_rejoin:
        return RecoveryAction.RECONNECT
    if can_replace(state):
        return RecoveryAction.INVITE if state.restarts_left is None else RecoveryAction.RESTART
    return RecoveryAction.FAIL if is_needed else RecoveryAction.DROP
