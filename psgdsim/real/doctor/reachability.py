"""Test reachability, latency and bandwidth between machines, with the same connections as a run."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import Final, Literal

import msgspec

from psgdsim.base.errors import ProtocolError
from psgdsim.real.control.messages import Address
from psgdsim.real.net import tcp
from psgdsim.real.net.connection import Connection, ConnectionEnded
from psgdsim.real.net.handshake import ConnectionRole, IdentityClaim
from psgdsim.real.net.tls import CertificateError

CHECK_TIMEOUT: Final = 7.0
"""How long to wait for a peer that accepts a connection but stays silent [s]."""

NUM_ROUND_TRIPS: Final = 5


MEASURE_SECONDS: Final = 0.05
"""The minimum duration of a transfer that measures bandwidth [s]."""

SMALLEST_NBYTES: Final = 2**16
LARGEST_NBYTES: Final = 2**24

_NUMBER_NBYTES = 4

ConnectProblem = Literal["", "refused", "filtered", "wrong host", "untrusted", "failed"]
"""`filtered`: no reply. `wrong host`: another machine or program answers. `untrusted`: a certificate is rejected."""


class ConnectResult(msgspec.Struct):
    """The result of connecting from one machine to another.

    Attributes:
        trouble: why the connection failed; empty on success.
        detail: details of the failure.
        seconds: the best round-trip time [s].
    """

    trouble: ConnectProblem = ""
    detail: str = ""
    seconds: float = 0.0


class ReachabilityServer:
    """The server that answers test connections on a machine.

    Args:
        listener: the listening socket.
        number: which machine this is.
        secret: the secret that clients must know.

    Attributes:
        callers: the source address of each machine that connected, by machine number.
    """

    def __init__(self, listener: tcp.TcpListener, number: int, secret: bytes) -> None:
        self.callers: dict[int, str] = {}
        self._listener, self._number = listener, number
        listener.serve(secret, self._answer)

    @property
    def port(self) -> int:
        """The listening port."""
        return self._listener.port

    async def _answer(self, connection: Connection, claim: IdentityClaim) -> None:
        """Identify this machine, and acknowledge all data received."""
        self.callers[claim.rank] = connection.remote[0]
        try:
            await connection.write([_pack_number(self._number)], "control")
            while (size := int.from_bytes(await connection.read(_NUMBER_NBYTES))) <= LARGEST_NBYTES:
                await connection.read(size)
                await connection.write([b"."], "control")
        except ConnectionEnded:
            pass
        finally:
            await connection.close()

    async def close(self) -> None:
        """Stop answering."""
        await self._listener.close()


def _pack_number(number: int) -> bytes:
    return number.to_bytes(_NUMBER_NBYTES)


class ReachabilityClient:
    """The client that connects from one machine to others.

    Args:
        number: which machine this is.
        secret: the shared secret.
        names: the machines' names for messages, by number.
    """

    def __init__(self, number: int, secret: bytes, names: Mapping[int, str]) -> None:
        self._number, self._secret, self._names = number, secret, names
        self._connections: dict[int, Connection] = {}

    @property
    def own_address(self) -> str:
        """The local address of the latest connection; loopback only if all connections use loopback."""
        hosts = [connection.local_host for connection in reversed(self._connections.values())]
        return min(hosts, key=tcp.is_loopback, default="127.0.0.1")

    async def check_host(self, number: int, address: Address) -> ConnectResult:
        """Try to reach a machine; the connection is kept."""
        where = tcp.format_address(*address)
        try:
            async with asyncio.timeout(CHECK_TIMEOUT):
                return await self._connect_and_ping(number, address)
        except tcp.ConnectTimeout:
            result = ConnectResult("filtered", f"{where} does not answer, as behind a firewall that drops packets")
        except tcp.ConnectRefused:
            result = ConnectResult("refused", f"{where} refuses, as behind a firewall that rejects connections")
        except TimeoutError:
            result = ConnectResult("wrong host", f"the listener at {where} says nothing")
        except (tcp.NotThere, ConnectionEnded) as error:
            result = ConnectResult("failed", str(error))
        except CertificateError as error:
            result = ConnectResult("untrusted", str(error))
        except ProtocolError:
            result = ConnectResult("wrong host", f"something else answers at {where}")
        return result

    async def _connect_and_ping(self, number: int, address: Address) -> ConnectResult:
        connection = await tcp.connect(*address, self._secret, IdentityClaim(ConnectionRole.PEER, self._number))
        self._connections[number] = connection
        responder = int.from_bytes(await connection.read(_NUMBER_NBYTES))
        if responder != number:
            return ConnectResult(
                "wrong host", f"{tcp.format_address(*address)} is {self._names.get(responder, 'another machine')}"
            )
        return ConnectResult(seconds=min([await _time_round_trip(connection, 0) for _ in range(NUM_ROUND_TRIPS)]))

    async def measure_bandwidth(self, number: int) -> float:
        """Return the bandwidth to a connected machine [bit/s]; 0 if the connection has ended."""
        size, connection = SMALLEST_NBYTES, self._connections[number]
        try:
            while (seconds := await _time_round_trip(connection, size)) < MEASURE_SECONDS and size < LARGEST_NBYTES:
                size *= 2
        except ConnectionEnded:
            return 0.0
        return 8 * size / seconds

    async def close(self) -> None:
        """End all connections."""
        for connection in self._connections.values():
            await connection.close()


async def _time_round_trip(connection: Connection, size: int) -> float:
    """Return the time needed to send `size` bytes and receive the acknowledgement [s]."""
    begin = asyncio.get_running_loop().time()
    await connection.write([_pack_number(size), bytes(size)], "control")
    await connection.read(1)
    return asyncio.get_running_loop().time() - begin
