"""The end of a connection loses no report, and does no harm to the next connection."""

from __future__ import annotations

import asyncio
import socket
from types import SimpleNamespace

import pytest
from harness import no_waiting

from psgdsim.real.control import messages
from psgdsim.real.net.connection import Connection, ConnectionEnded, cancel_tasks
from psgdsim.real.net.mesh import TRAINING, PeerMesh
from psgdsim.real.worker.lifecycle import RankSession


def connected() -> tuple[Connection, socket.socket]:
    near, far = socket.socketpair()
    near.setblocking(False)
    return Connection(near), far


def test_a_connection_that_is_closed_during_a_read_frees_its_descriptor_for_the_next():
    async def main():
        old, old_peer = connected()
        abandoned = asyncio.create_task(old.read(1))
        await asyncio.sleep(0)
        await old.close()
        new, peer = connected()
        reading = asyncio.create_task(new.read(1))
        await asyncio.sleep(0)
        await cancel_tasks(abandoned)
        with old_peer, peer:
            peer.send(b"x")
            assert await asyncio.wait_for(reading, 10) == b"x"
        await new.close()

    asyncio.run(main())


def test_a_replaced_peer_is_lost_until_it_has_connected():
    async def main():
        mesh = PeerMesh(0, 2, 100, 60.0, absent=[1])
        mesh.expect_replacement(1)
        with pytest.raises(ConnectionEnded):
            mesh.send(1, [b"x"], TRAINING)
        connection, peer = connected()
        with peer:
            mesh.add_connection(1, connection)
            await mesh.send(1, [b"x"], TRAINING).wait()
            assert peer.recv(1) == b"x"
        await mesh.close()

    asyncio.run(main())


def test_an_aborted_rank_stays_until_the_coordinator_has_its_report():
    async def main():
        inbox = asyncio.Queue()
        channel = SimpleNamespace(receive=inbox.get, post=print)
        running = asyncio.create_task(RankSession(channel, None, b"", None, None).run())
        inbox.put_nowait(messages.AbortRun("interrupted by Ctrl-C", is_heir=False))
        await asyncio.sleep(20)
        assert not running.done()
        inbox.put_nowait(messages.Shutdown())
        assert await running == 1

    no_waiting.run(main())
