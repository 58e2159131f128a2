"""The control channel between the coordinator and one process: messages and heartbeats in both directions."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from typing import Final

from psgdsim.real.control import envelope, messages
from psgdsim.real.control.emulation import Notice
from psgdsim.real.net.connection import Connection, cancel_tasks

HEARTBEAT_INTERVAL: Final = 0.25
INITIAL_TIMEOUT: Final = 10.0
"""How long the coordinator may be silent until its welcome sets the run's timeout [s]."""

_FLUSH_TIMEOUT = 1.0


class ControlChannel:
    """Typed messages over a connection; silence is an error.

    Args:
        connection: an authenticated connection, owned by the channel.
        timeout: how long the other side may be silent [s].

    Attributes:
        timeout: as above; may be changed.
        heartbeat: builds the heartbeats, sent every `HEARTBEAT_INTERVAL` seconds.
        on_notice: called with each notice of an emulated run on arrival; `receive` does not return notices.
    """

    def __init__(self, connection: Connection, timeout: float = INITIAL_TIMEOUT) -> None:
        self._connection = connection
        self.timeout = timeout
        self.heartbeat: Callable[[], messages.Heartbeat] = messages.Heartbeat
        self.on_notice: Callable[[Notice, float], None] = lambda _notice, _at: None
        self._heartbeat_task = asyncio.create_task(self._send_heartbeats())

    @property
    def remote(self) -> tuple[str, int]:
        """The other side's host and port."""
        return self._connection.remote

    @property
    def is_local(self) -> bool:
        """Whether both ends of the connection are on this machine."""
        return self._connection.is_local

    @property
    def sent_nbytes(self) -> int:
        """The total sent over this channel [byte]."""
        return self._connection.sent["control"]

    def post(self, message: messages.ControlMessage) -> None:
        """Send a message without waiting; a lost peer is reported by `receive`."""
        self._connection.start_write([envelope.encode(message)], "control")

    async def send(self, message: messages.ControlMessage) -> None:
        """Send a message.

        Raises:
            ConnectionEnded: the other side is gone.
        """
        await self._connection.write([envelope.encode(message)], "control")

    async def receive(self) -> messages.ControlMessage:
        """Return the next message, heartbeats included.

        Raises:
            ConnectionEnded: the other side is gone, or silent for too long.
            ProtocolError: the received data is not a valid message.
        """
        while True:
            length = envelope.parse_length(await self._connection.read(envelope.LENGTH_NBYTES))
            message = envelope.decode(await self._connection.read(length))
            if not isinstance(message, messages.EmulationMessage):
                return message
            self.on_notice(message.notice, message.at)

    async def _send_heartbeats(self) -> None:
        """Send heartbeats while idle, and abort the connection when the peer stays silent."""
        while True:
            await asyncio.sleep(HEARTBEAT_INTERVAL)
            if self._connection.track_silence(HEARTBEAT_INTERVAL) >= self.timeout:
                self._connection.abort(f"it sent no heartbeat for {self.timeout:g} s")
                return
            if self._connection.is_idle:
                self.post(self.heartbeat())

    async def close(self) -> None:
        """Close the connection once the writes in progress have finished."""
        await cancel_tasks(self._heartbeat_task)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_FLUSH_TIMEOUT):
                await self._connection.flush()
        await self._connection.close()
