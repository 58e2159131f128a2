"""Connect the processes of a run: directly in either direction, or else through the coordinator as a proxy."""

from __future__ import annotations

import asyncio
import hmac
import logging
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any, Final

from psgdsim.base.errors import ProtocolError, PsgdsimError
from psgdsim.real.control import messages
from psgdsim.real.control.messages import Address
from psgdsim.real.net.connection import Connection, cancel_tasks, retrieve_error, start_task
from psgdsim.real.net.handshake import ConnectionRole, IdentityClaim
from psgdsim.real.net.tcp import TcpListener, connect, format_address, is_loopback

NUM_PORTS: Final = 64
"""The number of ports, from the coordinator's upwards, that a worker tries before taking any free port."""


def peer_secret(token: bytes, run_id: str, number: int) -> bytes:
    """Return the key needed to connect to one process of a run.

    Each process has a separate key: behind an address that several machines share, the wrong process may answer.

    Args:
        token: the run's token.
        run_id: the run's id.
        number: the rank of that process, or the number after the last for the relay.
    """
    return hmac.digest(token, f"psgdsim mesh {run_id} {number}".encode(), "sha256")


def listen_near(host: str, port: int, taken: int | None = None, *, level: int = logging.DEBUG) -> TcpListener:
    """Listen on the first free port at or above the coordinator's port.

    A firewall then needs to open only a few known ports.

    Args:
        host: the address to listen on.
        port: the coordinator's port.
        taken: the coordinator's port, if the coordinator is on this machine. macOS would let a single address be bound
            beside `0.0.0.0`, and give that socket the coordinator's connections.
        level: the level at which refused connections are logged.
    """
    for candidate in range(port + (port == taken), min(port + NUM_PORTS, 2**16)):
        with suppress(PsgdsimError):
            return TcpListener(host, candidate, level=level)
    return TcpListener(host, 0, level=level)


def listen_within(host: str, ports: range, taken: int | None = None, *, level: int = logging.DEBUG) -> TcpListener:
    """Listen on the first port of a range that is free.

    Args:
        host: the address to listen on.
        ports: the range.
        taken: see `listen_near`.
        level: the level at which refused connections are logged.

    Raises:
        PsgdsimError: no port is free.
    """
    last = PsgdsimError(f"port {taken} is the coordinator's")
    for port in (port for port in ports if port != taken):
        try:
            return TcpListener(host, port, level=level)
        except PsgdsimError as error:
            last = error
    if len(ports) == 1:
        raise last
    raise PsgdsimError(f"no port of {ports[0]}..{ports[-1]} (real.port) can be had; the last: {last}")


class PeerConnector:
    """The connections from one process to all other processes of the run.

    In each pair, the process with the higher number connects to the other, unless the other's address refers to a
    different machine from here. If that fails, the other process tries. If that fails too, both connect to the
    coordinator, which every process can reach and which forwards the traffic.

    Args:
        welcome: lists the run's processes and identifies this process.
        coordinator: where the coordinator listens.
        take: called with each peer and its connection; a second connection of a peer replaces the first.
        on_unreachable: sends the coordinator the message about a peer that cannot be reached.
        on_replaced: called before the first connection of a peer's replacement; the former process is then refused.
    """

    def __init__(
        self,
        welcome: messages.Welcome,
        *,
        coordinator: Address,
        token: bytes,
        take: Callable[[int, Connection], None],
        on_unreachable: Callable[[messages.PeerUnreachable], None],
        on_replaced: Callable[[int], None] = lambda _: None,
    ) -> None:
        number, peers = welcome.rank, welcome.peers
        self._number, self._peers, self._coordinator = number, peers, coordinator
        self._token, self._run_id, self._on_connected = token, welcome.run_id, take
        self._should_encrypt = welcome.should_encrypt
        self._on_unreachable, self._on_replaced = on_unreachable, on_replaced
        self._incarnation, self._incarnations = welcome.incarnation, dict.fromkeys(range(len(peers)), 1)
        self._missing = set(range(len(peers))).difference([number, *welcome.absent])
        self._is_complete: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._tasks: set[asyncio.Task[None]] = set()

    async def connect(self, listener: TcpListener) -> None:
        """Connect to all others.

        Raises:
            ProtocolError: a peer cannot be reached by any route; the message names the peer.
        """
        secret = peer_secret(self._token, self._run_id, self._number)
        listener.serve(secret, self._admit, should_encrypt=self._should_encrypt)
        for peer in sorted(self._missing):
            if self._is_initiator(peer):
                self._start_task(self._connect_directly(peer))
        if self._missing:
            await self._is_complete

    def connect_on_request(self, request: messages.ConnectToPeer) -> None:
        """Connect to a peer that could not connect to this process."""
        self._record_incarnation(request.peer, request.incarnation)
        self._start_task(
            self._connect_directly(request.peer) if request.detour is None else self._connect_via_proxy(request)
        )

    def _is_initiator(self, peer: int) -> bool:
        """Whether this process initiates the connection to a peer; a rejoining process connects to all."""
        if self._incarnation > 1:
            return True
        is_hidden, is_peer_hidden = (is_loopback(self._peers[number][0]) for number in (self._number, peer))
        return self._number > peer if is_hidden == is_peer_hidden else is_hidden

    def _start_task(self, connecting: Coroutine[Any, Any, None]) -> None:
        start_task(connecting, self._tasks).add_done_callback(self._on_task_done)

    def _on_task_done(self, task: asyncio.Task[None]) -> None:
        error = retrieve_error(task)
        if error is not None and not self._is_complete.done():
            self._is_complete.set_exception(error)

    async def _connect_directly(self, peer: int) -> None:
        secret = peer_secret(self._token, self._run_id, peer)
        claim = IdentityClaim(ConnectionRole.PEER, self._number, self._incarnation)
        try:
            connection = await connect(*self._peers[peer], secret, claim, should_encrypt=self._should_encrypt)
        except ProtocolError as error:
            self._on_unreachable(messages.PeerUnreachable(peer, str(error)))
        else:
            self._add_connection(peer, connection)

    async def _connect_via_proxy(self, request: messages.ConnectToPeer) -> None:
        assert request.detour is not None
        try:
            connection = await connect(
                *self._coordinator, self._token, IdentityClaim(ConnectionRole.PROXY, request.detour)
            )
        except ProtocolError as error:
            where = format_address(*self._peers[request.peer])
            raise ProtocolError(
                f"rank {request.peer} at {where} cannot be reached; on the way round: {error}"
            ) from None
        self._add_connection(request.peer, connection)

    async def _admit(self, connection: Connection, claim: IdentityClaim) -> None:
        is_peer = claim.role == ConnectionRole.PEER and claim.rank < len(self._peers) and claim.rank != self._number
        if is_peer and self.is_current(claim.rank, claim.incarnation):
            self._record_incarnation(claim.rank, claim.incarnation)
            self._add_connection(claim.rank, connection)
        else:
            await connection.close()

    def is_current(self, peer: int, incarnation: int) -> bool:
        """Whether a process has not been replaced by a later incarnation, as far as is known here."""
        return incarnation >= self._incarnations[peer]

    def _record_incarnation(self, peer: int, incarnation: int) -> None:
        if incarnation > self._incarnations[peer]:
            self._incarnations[peer] = incarnation
            self._on_replaced(peer)

    def _add_connection(self, peer: int, connection: Connection) -> None:
        self._on_connected(peer, connection)
        self.stop_waiting_for(peer)

    def stop_waiting_for(self, peer: int) -> None:
        """Stop waiting for a connection to a peer; the replacement of a lost peer initiates a new connection."""
        self._missing.discard(peer)
        if not self._missing and not self._is_complete.done():
            self._is_complete.set_result(None)

    async def close(self) -> None:
        """Stop connecting."""
        self._is_complete.cancel()
        await cancel_tasks(*self._tasks)
