"""real.links and real.detours: processes of a run find each other, whoever of them can be reached."""

from __future__ import annotations

import asyncio
import socket
from contextlib import asynccontextmanager

import pytest

from psgdsim.base.errors import ProtocolError, PsgdsimError
from psgdsim.real.control import messages
from psgdsim.real.control.peering import PeerConnector, listen_near, listen_within, peer_secret
from psgdsim.real.coordinator.proxy import ConnectionProxy
from psgdsim.real.net.connection import ConnectionEnded
from psgdsim.real.net.handshake import ConnectionRole, IdentityClaim
from psgdsim.real.net.tcp import TcpListener, connect

TOKEN = b"token"


def nobody():
    """An address where nobody listens."""
    with socket.create_server(("127.0.0.1", 0)) as taken:
        return taken.getsockname()[:2]


class Run:
    """A coordinator with its detours, and processes that are told addresses, of which some are wrong."""

    def __init__(self, num, unreachable):
        self.said, self.taken = [], [{} for _ in range(num)]
        self.listeners = [TcpListener("127.0.0.1", 0) for _ in range(num + 1)]
        self.detours = ConnectionProxy(
            lambda number, reach: self.links[number].connect_on_request(reach), lambda *told: self.said.append(told)
        )
        self.listeners[-1].serve(TOKEN, lambda connection, claim: self.detours.admit(connection, claim.rank))
        addresses = [("127.0.0.1", listener.port) for listener in self.listeners]
        peers = [nobody() if number in unreachable else addresses[number] for number in range(num)]
        self.links = [
            PeerConnector(
                messages.Welcome(number, num, "", "", peers, "run", 0, 0.0),
                coordinator=addresses[-1],
                token=TOKEN,
                take=self.taken[number].__setitem__,
                on_unreachable=lambda unreached, number=number: self.detours.on_unreachable(number, unreached),
            )
            for number in range(num)
        ]

    async def connect(self):
        await asyncio.gather(*(link.connect(self.listeners[number]) for number, link in enumerate(self.links)))

    async def close(self):
        for closing in [*self.links, self.detours, *self.listeners]:
            await closing.close()
        for connection in [connection for taken in self.taken for connection in taken.values()]:
            await connection.close()


@asynccontextmanager
async def run(num, unreachable=()):
    running = Run(num, unreachable)
    try:
        yield running
    finally:
        await running.close()


@pytest.mark.parametrize(
    ("unreachable", "detours"),
    [((), []), ((0,), []), ((2,), []), ((0, 1), [(0, 1)]), ((0, 1, 2), [(0, 1), (0, 2), (1, 2)])],
    ids=str,
)
def test_all_are_connected_and_the_coordinator_helps_only_where_neither_reaches_the_other(unreachable, detours):
    async def main():
        async with run(3, unreachable) as running:
            await running.connect()
            for one, taken in enumerate(running.taken):
                assert set(taken) == {0, 1, 2} - {one}
                for other, connection in taken.items():
                    text = f"{one} to {other}".encode()
                    await connection.write([text], "data")
                    assert await running.taken[other][one].read(len(text)) == text
            assert sorted(told[:2] for told in running.said) == detours
            assert all(told[2].count("nothing is listening there") == 2 for told in running.said)

    asyncio.run(main())


def test_closing_one_end_of_a_proxied_connection_closes_the_other():
    async def main():
        async with run(2, (0, 1)) as running:
            await running.connect()
            await running.taken[0][1].close()
            with pytest.raises(ConnectionEnded):
                await running.taken[1][0].read(1)

    asyncio.run(main())


def test_a_process_whose_place_another_one_has_taken_is_refused():
    async def main():
        listener, taken, renewed = TcpListener("127.0.0.1", 0), [], []
        here = "127.0.0.1", listener.port
        links = PeerConnector(
            messages.Welcome(0, 2, "", "", [here, nobody()], "run", 0, 0.0),
            coordinator=here,
            token=TOKEN,
            take=lambda peer, connection: taken.append((peer, connection)),
            on_unreachable=pytest.fail,
            on_replaced=renewed.append,
        )
        connecting = asyncio.create_task(links.connect(listener))
        await asyncio.sleep(0)
        ends = [
            await connect(*here, peer_secret(TOKEN, "run", 0), IdentityClaim(ConnectionRole.PEER, 1, incarnation))
            for incarnation in (1, 2, 1)
        ]
        await connecting
        with pytest.raises(ConnectionEnded):
            await ends[2].read(1)
        assert [peer for peer, _ in taken] == [1, 1]
        assert renewed == [1]
        for closing in [links, listener, *ends, *(connection for _, connection in taken)]:
            await closing.close()

    asyncio.run(main())


def test_rank_unreachable_even_by_proxy_is_named_in_the_error():
    async def main():
        async with run(2, (0, 1)) as running:
            await running.listeners[-1].close()
            with pytest.raises(
                ProtocolError,
                match=r"rank \d at 127.0.0.1:\d+ cannot be reached; on the way round: .* nothing is listening",
            ):
                await running.connect()

    asyncio.run(main())


def test_workers_of_one_machine_listen_on_the_ports_after_the_coordinators():
    async def main():
        coordinator = TcpListener("127.0.0.1", 0)
        near = [listen_near("127.0.0.1", coordinator.port) for _ in range(2)]
        assert coordinator.port < near[0].port < near[1].port < coordinator.port + 64
        for listener in (coordinator, *near):
            await listener.close()

    asyncio.run(main())


def test_a_range_of_ports_is_kept_to():
    async def main():
        taken = TcpListener("127.0.0.1", 0)
        with pytest.raises(PsgdsimError, match=r"cannot listen on .*another port"):
            listen_within("127.0.0.1", range(taken.port, taken.port + 1))
        found = listen_within("127.0.0.1", range(taken.port, taken.port + 20))
        assert taken.port < found.port < taken.port + 20
        for listener in (taken, found):
            await listener.close()

    asyncio.run(main())


def test_a_rank_leaves_the_coordinators_port_alone_even_if_it_could_bind_it():
    async def main():
        free = TcpListener("127.0.0.1", 0)
        await free.close()
        near = listen_near("127.0.0.1", free.port, taken=free.port)
        await near.close()
        assert near.port != free.port
        with pytest.raises(PsgdsimError, match="is the coordinator's"):
            listen_within("127.0.0.1", range(free.port, free.port + 1), taken=free.port)

    asyncio.run(main())
