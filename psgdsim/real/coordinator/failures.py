"""Find the root cause of a failed run: the first error reported may only be a consequence of another."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Sequence
from typing import Final

from psgdsim.base.errors import Interrupted, PsgdsimError, RankFailed
from psgdsim.real.control import messages
from psgdsim.real.coordinator.members import (
    ChildExited,
    CoordinatorEvent,
    Member,
    MemberLeft,
    MessageReceived,
    SignalReceived,
)

ROOT_CAUSE_TIMEOUT: Final = 2.0
"""How long to wait for the root cause after a rank reports a lost peer [s]."""

SAME_ERROR_TIMEOUT: Final = 1.0
"""How long to wait, after one worker raises an error, for the others to raise the same error [s]."""

_DECISIVE_WEIGHT = 3
_POLL_SECONDS = 0.02


def root_cause_weight(event: CoordinatorEvent) -> int:
    """Return how strongly an event indicates the root cause; 0 for events other than failures."""
    if isinstance(event, SignalReceived | ChildExited):
        return _DECISIVE_WEIGHT
    if isinstance(event, MessageReceived) and isinstance(event.message, messages.ProcessFailed):
        return _DECISIVE_WEIGHT if event.message.lost_peer is None else 1
    return 2 if isinstance(event, MemberLeft) else 0


async def tolerable_loss(
    event: CoordinatorEvent, expendable: Sequence[Member], members: Sequence[Member]
) -> MemberLeft | None:
    """Return the loss of an expendable rank that the event implies, if any.

    A rank that reports losing a live peer is partitioned from that peer, and counts as lost itself.

    Args:
        event: the event to interpret.
        expendable: the ranks whose loss the run survives.
        members: all ranks that are present.
    """
    left = event if isinstance(event, MemberLeft) else None
    if isinstance(event, ChildExited):
        left = next(
            (MemberLeft(member, event.child.fate) for member in expendable if member.rank == event.child.number), None
        )
    elif (
        isinstance(event, MessageReceived)
        and event.member in expendable
        and isinstance(event.message, messages.ProcessFailed)
    ):
        peer = next((member for member in members if member.rank == event.message.lost_peer), None)
        if peer is not None:
            await _wait_until(lambda: peer.is_disconnected, ROOT_CAUSE_TIMEOUT - event.member.time_since_failure)
            left = None if peer.is_disconnected else MemberLeft(event.member, event.message.cause)
    return left if left is not None and left.member in expendable else None


async def _wait_until(condition: Callable[[], bool], timeout: float) -> None:
    clock = asyncio.get_running_loop().time
    end = clock() + timeout
    while clock() < end and not condition():
        await asyncio.sleep(_POLL_SECONDS)


async def is_error_on_all_workers(failed: Member, present: Sequence[Member], former: Sequence[Member]) -> bool:
    """Return whether all workers have failed, so that the program is at fault rather than a machine.

    Args:
        failed: the worker.
        present: all workers that are present.
        former: the processes that were lost before, in order.
    """
    others = [member for member in present if member is not failed and not member.is_rejoining]
    if failed.is_rejoining:
        return False
    if not others:
        return not former or bool(former[-1].failure)
    is_known = bool(former) and former[-1].failure == failed.failure  # the others have had their time then
    if not is_known:
        await _wait_until(lambda: all(other.failure or other.is_disconnected for other in others), SAME_ERROR_TIMEOUT)
    return all(member.failure for member in others)


async def find_root_cause(
    event: CoordinatorEvent,
    events: asyncio.Queue[CoordinatorEvent],
    is_known: Callable[[CoordinatorEvent], bool],
    members: Sequence[Member],
) -> PsgdsimError | Interrupted:
    """Return the error that describes the root cause of a failure.

    Args:
        event: the first failure event.
        events: the queue of later events.
        is_known: whether an event is about a rank that is lost already.
        members: the run's processes.
    """
    candidates = [event]
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(ROOT_CAUSE_TIMEOUT):
            while root_cause_weight(candidates[-1]) < _DECISIVE_WEIGHT:
                event = await events.get()
                if not is_known(event):
                    candidates.append(event)
    reason = max(candidates, key=root_cause_weight)
    if isinstance(reason, SignalReceived):
        return Interrupted(reason.signum)
    if isinstance(reason, ChildExited):
        member = next((member for member in members if member.rank == reason.child.number), None)
        where = "start-up" if member is None else member.stage_and_step
        return RankFailed(reason.child.name, where, reason.child.fate)
    if isinstance(reason, MessageReceived) and isinstance(reason.message, messages.ProcessFailed):
        return RankFailed(reason.member.name, reason.message.where, reason.message.cause)
    assert isinstance(reason, MemberLeft)
    return reason.to_error()
