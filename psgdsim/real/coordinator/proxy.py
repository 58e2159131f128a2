"""Proxy connections: the coordinator forwards traffic between processes that cannot reach each other."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from psgdsim.real.control import messages
from psgdsim.real.coordinator.membership import Membership
from psgdsim.real.net.connection import Connection, ConnectionEnded, cancel_tasks

CHUNK_NBYTES = 2**18


class ConnectionProxy:
    """The proxied connections of one run.

    Args:
        send: sends a message to the process with the given number (see `peering.PeerConnector`).
        on_proxy: called with each pair that needs a proxy, and the reason.
    """

    def __init__(
        self, send: Callable[[int, messages.ConnectToPeer], None], on_proxy: Callable[[int, int, str], None]
    ) -> None:
        self._send, self._on_proxy = send, on_proxy
        self._failed_pairs: dict[frozenset[int], str] = {}
        self._ends: dict[int, list[Connection]] = {}
        self._tasks: set[asyncio.Task[None]] = set()

    def on_unreachable(self, number: int, report: messages.PeerUnreachable) -> None:
        """Ask the unreachable peer to connect in the other direction; if that has failed too, proxy the pair."""
        peer, pair = report.peer, frozenset((number, report.peer))
        if pair not in self._failed_pairs:
            self._failed_pairs[pair] = report.cause
            self._send(peer, messages.ConnectToPeer(number))
            return
        proxy_id = len(self._ends) + 1
        self._ends[proxy_id] = []
        self._on_proxy(min(pair), max(pair), f"{self._failed_pairs[pair]}; {report.cause}")
        self._send(peer, messages.ConnectToPeer(number, proxy_id))
        self._send(number, messages.ConnectToPeer(peer, proxy_id))

    def forget_failures(self, number: int) -> None:
        """Forget a lost process's connection failures, which say nothing about the replacement."""
        self._failed_pairs = {pair: cause for pair, cause in self._failed_pairs.items() if number not in pair}

    async def admit(self, connection: Connection, proxy_id: int) -> None:
        """Accept one end of a proxied connection; start forwarding once both ends have connected."""
        ends = self._ends.get(proxy_id, [])
        if proxy_id not in self._ends or len(ends) == 2:
            await connection.close()
            return
        ends.append(connection)
        if len(ends) == 2:
            for src, dst in (ends, reversed(ends)):
                self._tasks.add(asyncio.create_task(_forward_bytes(src, dst)))

    async def close(self) -> None:
        """Close all proxied connections."""
        await cancel_tasks(*self._tasks)
        for ends in self._ends.values():
            for connection in ends:
                await connection.close()


class ProxyCallbacks:
    """The callbacks of `ConnectionProxy` in a run."""

    def __init__(self, membership: Membership) -> None:
        self._membership, self._num_pairs = membership, 0

    def send(self, number: int, message: messages.ConnectToPeer) -> None:
        """Ask a process to connect to the current incarnation of a peer."""
        members = self._membership.members
        message.incarnation = next((member.incarnation for member in members if member.rank == message.peer), 1)
        self._membership.send_all([member for member in members if member.rank == number], message)

    def warn(self, rank: int, peer: int, causes: str) -> None:
        """Add a warning about a proxied pair; only the first pair is named."""
        membership = self._membership
        names = {member.rank: member.name for member in membership.members}
        membership.has_proxies = True
        self._num_pairs += 1
        if self._num_pairs == 1:
            membership.warn(
                "proxied-ranks",
                f"{names[rank]} and {names[peer]} cannot reach each other, so that what they send takes the way "
                f"through the coordinator, and longer: {causes}",
            )
        elif self._num_pairs == 2:
            membership.warn(
                "proxied-ranks", "the same is true of other ranks: psgdsim doctor --hosts FILE names all machines"
            )


async def _forward_bytes(src: Connection, dst: Connection) -> None:
    buffer = memoryview(bytearray(CHUNK_NBYTES))
    try:
        while True:
            await dst.write([buffer[: await src.read_into(buffer)]], "control")
    except ConnectionEnded as error:
        dst.abort(str(error))
