"""Both sides of `max_time` in lock step: all ranks get the same last step, without a barrier."""

from __future__ import annotations

import asyncio
from contextlib import nullcontext
from functools import partial
from types import SimpleNamespace

from clusters.quiet_group import group

from psgdsim.core.stop_rules import Schedule
from psgdsim.real.control import messages
from psgdsim.real.coordinator import deadline as coordinator
from psgdsim.real.worker import deadline as worker

SCHEDULE = Schedule(last_step=100, max_time=10.0)


def ranks(num, frozen=()):
    membership, loop = group(num).membership, asyncio.get_running_loop()
    center, sent = coordinator.DeadlineCoordinator(membership), []

    def post(member, message):
        sent.append(message)
        loop.call_soon(center.on_message, member, message)

    own = [worker.RankDeadline(partial(post, member)) for member in membership.present]
    for member in membership.present:
        if member.rank not in frozen:
            member.channel.post = partial(loop.call_soon, own[member.rank].on_message)
    return own, sent, lambda rank: center.stop_waiting_for(membership.workers[rank])


def is_last(deadline, step, now):
    return deadline.is_last(SimpleNamespace(now=now, at_barrier=nullcontext), SCHEDULE, step)


def test_the_last_step_is_the_first_that_no_rank_has_passed():
    async def main():
        (fast, slow), sent, _ = ranks(2)
        assert [await is_last(fast, step, 9.0) for step in (6, 7)] == [False, False]
        assert sent == []
        assert [await is_last(slow, step, 10.5) for step in (3, 7, 8)] == [False, False, True]
        assert [await is_last(fast, step, 9.9) for step in (7, 8, 8)] == [False, True, True]
        assert sent.count(messages.TimeUp()) == 1

    asyncio.run(main())


def test_a_question_may_be_cancelled_and_is_answered_when_a_silent_rank_is_lost():
    async def main():
        (rank, _), _, lose = ranks(2, frozen=[1])
        assert not await is_last(rank, 4, 9.0)
        asking = asyncio.create_task(is_last(rank, 5, 11.0))
        for _ in range(9):
            await asyncio.sleep(0)
        assert asking.cancel()
        lose(1)
        assert await is_last(rank, 5, 12.0)

    asyncio.run(main())
