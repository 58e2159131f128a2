"""Find the root cause of a failed run: the first error reported may only be a consequence of another."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Callable, Sequence
from typing import Final

from psgdsim.base.errors import Interrupted, PsgdsimError, RankFailed
from psgdsim.real.control import messages
from psgdsim.real.coordinator.members import Event, Exited, Left, Member, Said, Signalled

ROOT_CAUSE_TIMEOUT: Final = 2.0
"""How long to wait for the root cause after a rank reports a lost peer [s]."""

SAME_ERROR_TIMEOUT: Final = 1.0
"""How long the other workers get to raise the error that one of them has raised [s]."""

_DECISIVE = 3
_POLL_SECONDS = 0.02


def weight(event: Event) -> int:
    """Return how strongly an event indicates the root cause; 0 if it is not a failure."""
    if isinstance(event, Signalled | Exited):
        return _DECISIVE
    if isinstance(event, Said) and isinstance(event.message, messages.Failed):
        return _DECISIVE if event.message.lost_peer is None else 1
    return 2 if isinstance(event, Left) else 0


async def loss(event: Event, expendable: Sequence[Member], members: Sequence[Member]) -> Left | None:
    """Return the loss of an expendable rank if the event implies one.

    A rank that reports losing a peer that is still alive is partitioned from it, and counts as lost itself.

    Args:
        event: the event to interpret.
        expendable: the ranks whose loss the run survives.
        members: all ranks that are present.
    """
    left = event if isinstance(event, Left) else None
    if isinstance(event, Exited):
        left = next(
            (Left(member, event.child.fate) for member in expendable if member.rank == event.child.number), None
        )
    elif isinstance(event, Said) and event.member in expendable and isinstance(event.message, messages.Failed):
        peer = next((member for member in members if member.rank == event.message.lost_peer), None)
        if peer is not None:
            await _wait_until_gone(peer, ROOT_CAUSE_TIMEOUT - event.member.time_since_failure)
            left = None if peer.is_gone else Left(event.member, event.message.cause)
    return left if left is not None and left.member in expendable else None


async def _wait_until_gone(peer: Member, timeout: float) -> None:
    """Wait for at most `timeout` [s], because a peer may have died without the coordinator knowing yet."""
    clock = asyncio.get_running_loop().time
    end = clock() + timeout
    while clock() < end and not peer.is_gone:
        await asyncio.sleep(_POLL_SECONDS)


async def is_common(failed: Member, present: Sequence[Member], former: Sequence[Member]) -> bool:
    """Return whether all workers have failed, so that the program is at fault rather than a machine.

    Args:
        failed: the worker.
        present: all workers that are present.
        former: the processes that were lost before, in order.
    """
    others = [member for member in present if member is not failed and not member.is_returning]
    if failed.is_returning:
        return False
    if not others:
        return not former or bool(former[-1].failure)
    is_known = bool(former) and former[-1].failure == failed.failure  # the others have had their time then
    end = time.perf_counter() + (0.0 if is_known else SAME_ERROR_TIMEOUT)
    while time.perf_counter() < end and not all(member.failure or member.is_gone for member in others):
        await asyncio.sleep(_POLL_SECONDS)
    return all(member.failure for member in others)


async def find_reason(
    event: Event, events: asyncio.Queue[Event], is_known: Callable[[Event], bool], members: Sequence[Member]
) -> PsgdsimError:
    """Return the error that describes the root cause of a failure.

    Args:
        event: the first failure event.
        events: the queue of later events.
        is_known: whether an event is about a rank that is lost already.
        members: the run's processes.
    """
    found = [event]
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(ROOT_CAUSE_TIMEOUT):
            while weight(found[-1]) < _DECISIVE:
                event = await events.get()
                if not is_known(event):
                    found.append(event)
    reason = max(found, key=weight)
    if isinstance(reason, Signalled):
        return Interrupted(reason.signum)
    if isinstance(reason, Exited):
        member = next((member for member in members if member.rank == reason.child.number), None)
        where = "start-up" if member is None else member.where
        return RankFailed(reason.child.name, where, reason.child.fate)
    if isinstance(reason, Said) and isinstance(reason.message, messages.Failed):
        return RankFailed(reason.member.name, reason.message.where, reason.message.cause)
    assert isinstance(reason, Left)
    return RankFailed(reason.member.name, reason.member.where, reason.cause)
