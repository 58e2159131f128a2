"""The relay process, which stands in for a network that replicates multicasts.

A rank uploads one frame; the relay sends the frame to each member of the frame's group, whole and unchanged.
"""

from __future__ import annotations

import asyncio
import logging
import os
import socket
import sys
from collections import Counter, deque
from collections.abc import Callable
from typing import Final

from psgdsim._version import __version__
from psgdsim.base.errors import ProtocolError, PsgdsimError
from psgdsim.base.system import event_loop, lifetime
from psgdsim.core import wire
from psgdsim.real.control import messages
from psgdsim.real.control.channel import ControlChannel
from psgdsim.real.control.peering import PeerConnector
from psgdsim.real.launchers import launch
from psgdsim.real.net.connection import Connection, ConnectionEnded, cancel_tasks
from psgdsim.real.net.handshake import ConnectionRole, IdentityClaim
from psgdsim.real.net.mesh import MAX_GROUPS, TRAINING, keep_alive, keep_warm
from psgdsim.real.net.tcp import TcpListener, connect
from psgdsim.real.net.token import shared_token
from psgdsim.real.worker import console

OUTBOX_NBYTES: Final = 2**26
"""The queue limit per receiver, above which senders block [byte]; a single frame is always accepted."""

RawFrame = tuple[bytearray, bytearray]
"""A frame's header and remaining bytes."""


class RelayOutbox:
    """The frames that wait for one receiver, in order.

    Args:
        connection: the connection to the receiver.
        on_copied: called with the header of each sent frame.
    """

    def __init__(self, connection: Connection, on_copied: Callable[[wire.FrameHeader], None]) -> None:
        self.connection = connection
        self._on_copied = on_copied
        self._frames: deque[tuple[wire.FrameHeader, RawFrame]] = deque()
        self._nbytes = 0
        self._is_lost = False
        self._changed = asyncio.Condition()
        self._writer = asyncio.create_task(self._write_loop())

    async def put(self, header: wire.FrameHeader, frame: RawFrame) -> None:
        """Add a frame, once there is room."""
        async with self._changed:
            await self._changed.wait_for(lambda: self._is_lost or self._nbytes < OUTBOX_NBYTES)
            if not self._is_lost:
                self._frames.append((header, frame))
                self._nbytes += header.nbytes
                self._changed.notify_all()

    async def _write_loop(self) -> None:
        while not self._is_lost:
            async with self._changed:
                await self._changed.wait_for(lambda: bool(self._frames))
                header, frame = self._frames[0]  # it stays queued until it is sent, so that `flush` waits for it
            try:
                await self.connection.write(frame, "data")
                self._on_copied(header)
            except ConnectionEnded:
                self._is_lost = True  # the coordinator learns of it from the receiver's own channel
            async with self._changed:
                self._frames.popleft()
                self._nbytes -= header.nbytes
                self._changed.notify_all()

    async def flush(self) -> None:
        """Wait until the queue is empty."""
        async with self._changed:
            await self._changed.wait_for(lambda: self._is_lost or not self._frames)

    async def close(self) -> None:
        """Drop the queued frames and close the connection."""
        await cancel_tasks(self._writer)
        await self.connection.close()


class MulticastRelay:
    """Copy frames among the ranks of a run.

    Args:
        max_frame: the largest frame to accept [byte].
        timeout: how long ranks wait for a heartbeat before considering the relay lost [s].
        on_failure: called with the cause when a rank violates the protocol.

    Attributes:
        is_complete: set when all ranks are connected.
    """

    def __init__(self, num_ranks: int, max_frame: int, timeout: float, on_failure: Callable[[str], None]) -> None:
        self.is_complete = asyncio.Event()
        self._num_ranks = num_ranks
        self._max_frame = max_frame
        self._on_failure = on_failure
        self._outboxes: dict[int, RelayOutbox] = {}
        self._groups: dict[tuple[int, int], list[int]] = {}
        self._copied_nbytes: Counter[int] = Counter()
        # The relay stops reading from a rank whose receivers are slow, so silence proves nothing here. The coordinator
        # still monitors that rank.
        beating = keep_alive(0, self._connections, timeout, is_reading=lambda: False)
        self._tasks = {asyncio.create_task(beating), asyncio.create_task(keep_warm(0, self._connections))}

    def add_connection(self, rank: int, connection: Connection) -> None:
        """Take the connection to a rank."""
        self._outboxes[rank] = RelayOutbox(connection, self._count_copy)
        self._tasks.add(asyncio.create_task(self._read_loop(rank, connection)))
        if len(self._outboxes) == self._num_ranks:
            self.is_complete.set()

    def close_replaced(self, rank: int) -> None:
        """Close the connection to a rank's replaced process."""
        if rank in self._outboxes:
            self._tasks.add(asyncio.create_task(self._outboxes.pop(rank).close()))

    def _connections(self) -> list[Connection]:
        return [outbox.connection for outbox in self._outboxes.values()]

    def _count_copy(self, header: wire.FrameHeader) -> None:
        if header.phase == TRAINING:
            self._copied_nbytes[header.src] += header.nbytes

    async def _read_loop(self, rank: int, connection: Connection) -> None:
        await self.is_complete.wait()
        try:
            while True:
                head = await connection.read(wire.HEADER_NBYTES)
                header = wire.parse_header(head, self._max_frame)
                rest = await connection.read(header.rest_nbytes)
                if header.src != rank:
                    raise ProtocolError(f"sent a frame that says it is from rank {header.src}")
                await self._forward(header, (head, rest))
        except ConnectionEnded:
            return  # the coordinator learns of it from the rank's own channel
        except ProtocolError as error:
            self._on_failure(f"rank {rank}: {error}")

    async def _forward(self, header: wire.FrameHeader, frame: RawFrame) -> None:
        key = header.src, header.group
        if header.kind == wire.HEARTBEAT:
            return
        if header.kind == wire.GROUP:
            _, rest = frame
            self._groups[key] = self._check_group(header, wire.unpack(header, rest))
        elif key not in self._groups:
            raise ProtocolError(f"sent a frame to group {header.group}, which it never announced")
        else:
            for dst in self._groups[key]:
                await self._outboxes[dst].put(header, frame)

    def _check_group(self, header: wire.FrameHeader, members: object) -> list[int]:
        if not 0 < header.group <= MAX_GROUPS:
            raise ProtocolError(f"announced group number {header.group}; expected 1 to {MAX_GROUPS}")
        valid = set(range(self._num_ranks)) - {header.src}
        if not isinstance(members, list) or not all(type(member) is int and member in valid for member in members):
            raise ProtocolError(f"announced the group {str(members)[:100]}; expected other ranks of this run")
        if len(set(members)) < len(members):
            raise ProtocolError(f"announced the group {str(members)[:100]}; expected each rank at most once")
        return members

    def drop(self, rank: int) -> None:
        """Stop sending to a lost rank, so that no sender blocks on its queue."""
        if rank in self._outboxes:
            self._outboxes[rank].connection.abort()

    async def flush(self) -> dict[int, int]:
        """Drain all queues; return the bytes forwarded, by original sender."""
        for outbox in self._outboxes.values():
            await outbox.flush()
        return dict(self._copied_nbytes)

    async def close(self) -> None:
        """Close all connections."""
        await cancel_tasks(*self._tasks)
        for outbox in self._outboxes.values():
            await outbox.close()


async def run_relay(host: str, port: int, token: str) -> int:
    """Serve as the relay until the run ends; return the process's exit code."""
    secret = token.encode()
    connection = await connect(host, port, secret, IdentityClaim(ConnectionRole.RELAY))
    listener = TcpListener(connection.local_host, 0, level=logging.WARNING)
    channel = ControlChannel(connection)
    try:
        hello = messages.Hello(__version__, os.getpid(), listener.port, socket.gethostname(), launch.requested_rank())
        await channel.send(hello)
        await _RelaySession(channel, listener, secret).run()
    except ConnectionEnded as error:
        raise ProtocolError(f"lost the coordinator: {error}") from None
    finally:
        await listener.close()
        await channel.close()
    return 0


class _RelaySession:
    """The relay's side of the control channel: starts the copying, and handles the coordinator's messages."""

    def __init__(self, channel: ControlChannel, listener: TcpListener, secret: bytes) -> None:
        self._channel = channel
        self._listener = listener
        self._secret = secret
        self._relay: MulticastRelay | None = None
        self._connector: PeerConnector | None = None
        self._tasks: set[asyncio.Task[None]] = set()

    async def run(self) -> None:
        """Serve until the coordinator ends the run."""
        try:
            while True:
                message = await self._channel.receive()
                if isinstance(message, messages.Shutdown | messages.AbortRun):
                    return
                await self._handle(message)
        finally:
            await cancel_tasks(*self._tasks)
            for closing in (self._connector, self._relay):
                if closing is not None:
                    await closing.close()

    async def _handle(self, message: messages.ControlMessage) -> None:
        if isinstance(message, messages.Refused):
            raise ProtocolError(f"the coordinator refused this process: {message.reason}")
        if isinstance(message, messages.Welcome):
            self._on_welcome(message)
        if self._relay is None or self._connector is None:
            return
        if isinstance(message, messages.ConnectToPeer):
            self._connector.connect_on_request(message)
        elif isinstance(message, messages.RankLost):
            if self._connector.is_current(message.rank, message.incarnation):
                self._relay.drop(message.rank)
            self._connector.stop_waiting_for(message.rank)
        elif isinstance(message, messages.CollectResults):
            copied = await self._relay.flush()
            self._channel.post(messages.RelayReport(copied))

    def _on_welcome(self, welcome: messages.Welcome) -> None:
        self._channel.timeout = welcome.heartbeat_timeout
        self._relay = MulticastRelay(
            welcome.num_ranks, welcome.max_frame, welcome.heartbeat_timeout, self._report_failure
        )
        self._connector = PeerConnector(
            welcome,
            coordinator=self._channel.remote,
            token=self._secret,
            take=self._relay.add_connection,
            on_unreachable=self._channel.post,
            on_replaced=self._relay.close_replaced,
        )
        # Connecting runs in the background, so that `ConnectToPeer` messages are handled meanwhile.
        self._tasks.add(asyncio.create_task(self._connect(self._relay, self._connector)))

    async def _connect(self, relay: MulticastRelay, connector: PeerConnector) -> None:
        await connector.connect(self._listener)
        relay.is_complete.set()  # also if some ranks are absent
        await self._channel.send(messages.ProcessReady())

    def _report_failure(self, cause: str) -> None:
        self._channel.post(messages.ProcessFailed("copying", cause))


def main(host: str, port: int) -> int:
    """Run the relay process for the coordinator at an address.

    Returns:
        The process's exit code.
    """
    lifetime.end_with_parent()
    try:
        with console.printing_logs(logging.WARNING):
            return event_loop.run(run_relay(host, port, shared_token()))
    except PsgdsimError as error:
        console.write_line(sys.stderr, f"psgdsim relay: {error}")
        return error.exit_code
    except KeyboardInterrupt:
        return 130
