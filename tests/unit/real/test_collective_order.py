"""Collectives of overlapping groups, which block their ranks as NCCL's do, with messages of any delay."""

from __future__ import annotations

import asyncio
import random

import pytest

from psgdsim.real.engine.order import CollectiveOrder


@pytest.mark.parametrize("seed", range(5))
def test_all_ranks_run_one_collective_at_a_time_in_one_order(seed):
    rng = random.Random(seed)
    groups = [rng.sample(range(5), rng.randint(2, 4)) for _ in range(30)]
    orders = [CollectiveOrder(rank) for rank in range(5)]
    barriers = [asyncio.Barrier(len(group)) for group in groups]
    proposals = [[] for _ in groups]
    events = [[] for _ in orders]

    async def delay():
        for _ in range(rng.randrange(40)):
            await asyncio.sleep(0)

    async def take_part(rank, number):
        async def agree(proposal):
            proposals[number].append(proposal)
            await barriers[number].wait()
            await delay()
            return max(proposals[number])

        await delay()
        async with asyncio.timeout(60), orders[rank].turn(agree):
            events[rank].append((number, "start"))
            await barriers[number].wait()
            events[rank].append((number, "end"))

    async def run():
        await asyncio.gather(*(take_part(rank, number) for number, group in enumerate(groups) for rank in group))

    asyncio.run(run())
    common = sorted(range(len(groups)), key=lambda number: max(proposals[number]))
    for rank, own in enumerate(events):
        assert own == [(number, event) for number in common if rank in groups[number] for event in ("start", "end")]


def test_a_collective_with_a_lost_member_holds_up_no_other():
    order = CollectiveOrder(0)

    async def take_turn(agree):
        async with order.turn(agree):
            return "done"

    async def run():
        lost = asyncio.create_task(take_turn(lambda _: asyncio.Future()))
        later = asyncio.create_task(take_turn(lambda ticket: asyncio.sleep(0, ticket)))
        for _ in range(5):
            await asyncio.sleep(0)
        assert not later.done()
        lost.cancel()
        return await asyncio.wait_for(later, 60)

    assert asyncio.run(run()) == "done"
