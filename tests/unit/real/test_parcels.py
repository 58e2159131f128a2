"""real.control.parcels and the spool: each array crosses a channel once, and outlasts the loss of its sender."""

from __future__ import annotations

import asyncio
import socket
from contextlib import asynccontextmanager, suppress

import msgspec
import numpy as np
import pytest

from psgdsim.base.arrays import trees
from psgdsim.base.errors import ProtocolError
from psgdsim.core import run_checkpoints
from psgdsim.real.control import messages
from psgdsim.real.control.channel import ControlChannel
from psgdsim.real.control.parcels import ParcelReceiver, ParcelSender
from psgdsim.real.coordinator.spool import ArraySpool
from psgdsim.real.net.connection import Connection, ConnectionEnded, cancel_tasks

SHARED = np.arange(500_000, dtype=np.float32)


def state(rank):
    return {"shared": SHARED, "own": np.full(3, rank), "empty": np.zeros((0, 2), np.float32), "step": 7}


async def pump(channel, kind, take):
    with suppress(ConnectionEnded):
        while True:
            if isinstance(message := await channel.receive(), kind):
                take(message)


@asynccontextmanager
async def rank_of(spool, delivered, *, is_frozen=False):
    """A rank's sender, its channel, and the coordinator's receiver."""
    socks = socket.socketpair()
    for sock in socks:
        sock.setblocking(False)
    near, far = (ControlChannel(Connection(sock), 60.0) for sock in socks)
    sender = ParcelSender(near)
    receiver = ParcelReceiver(far, 10**7, lambda _, tree: delivered.append(tree), lambda _, *rest: spool.fetch(*rest))
    pumps = [
        pump(far, messages.DataPart, receiver.add_part),
        pump(near, messages.ArrayRequest, id if is_frozen else sender.on_array_request),
    ]
    tasks = [asyncio.create_task(each) for each in pumps]
    try:
        yield sender, near, receiver
    finally:
        await cancel_tasks(*tasks)
        for each in (sender, near, far):
            await each.close()


def test_an_array_of_two_ranks_is_sent_once_and_its_file_goes_with_the_states(tmp_path):
    delivered = []

    async def main():
        spool = ArraySpool(tmp_path)
        async with rank_of(spool, delivered) as (one, first, _), rank_of(spool, delivered) as (two, second, _):
            await asyncio.gather(one.offer("rank", state(0)), two.offer("rank", state(1)))
            return first.sent_nbytes + second.sent_nbytes

    assert SHARED.nbytes < asyncio.run(main()) < 1.01 * SHARED.nbytes
    run_checkpoints.write(tmp_path / "both", delivered)
    found = run_checkpoints.load_arrays(run_checkpoints.read_lazily(tmp_path / "both"))
    assert sorted(map(trees.digest, found)) == sorted(trees.digest(state(rank)) for rank in (0, 1))
    delivered.clear()
    assert [path.name for path in tmp_path.iterdir()] == ["both"]


def test_another_rank_is_asked_for_the_arrays_of_a_lost_one(tmp_path):
    delivered = []

    async def main():
        spool = ArraySpool(tmp_path)
        async with rank_of(spool, delivered, is_frozen=True) as lost, rank_of(spool, delivered) as sound:
            lost[0].offer("rank", state(0))
            while not spool._arriving:
                await asyncio.sleep(0.001)
            offered = sound[0].offer("rank", state(1))
            while not sound[2]._fetching:
                await asyncio.sleep(0.001)
            lost[2].close()
            await offered

    asyncio.run(main())
    assert trees.digest(run_checkpoints.load_arrays(delivered)) == trees.digest([state(1)])


@pytest.mark.parametrize(
    ("entries", "error"),
    [
        ([["a", "F32", [10**12], None]], "real.max_message allows 1000"),
        ([["a", "F32", [-1], None]], "the head of a parcel"),
        ([["a", "object", [1], None]], "the head of a parcel"),
        ([["b", "F32", [1], None]], "the head of a parcel"),
        ([["a", "F32", [1], None]] * 2, "names an array twice"),
    ],
)
def test_a_bad_head_is_refused_before_anything_is_allocated(entries, error):
    head = {"outline": {"array": 0}, "names": ["a"], "entries": entries, "is_enclosed": True}
    with pytest.raises(ProtocolError, match=error):
        ParcelReceiver(None, 1000, None).add_part(messages.DataPart("rank", msgspec.json.encode(head), True))
