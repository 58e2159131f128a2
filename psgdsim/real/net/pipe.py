"""The raw byte stream of one socket."""

from __future__ import annotations

import asyncio
import socket

from psgdsim.base.system.tcp_sockets import send_pieces

Buffer = bytes | bytearray | memoryview


class SocketPipe:
    """Sends and receives over a connected, non-blocking socket; failures raise `OSError`.

    Attributes:
        received: the total that has arrived [byte].
        piece_nbytes: the most that reaches the link in one burst; None leaves that to the system.
    """

    def __init__(self, sock: socket.socket) -> None:
        self.received = 0
        self.piece_nbytes: int | None = None
        self._sock = sock
        self._loop = asyncio.get_running_loop()

    async def send(self, data: Buffer) -> None:
        """Hand all of the data to the operating system."""
        if self.piece_nbytes is None:
            await self._loop.sock_sendall(self._sock, data)
            return
        rest = memoryview(data)
        while rest := send_pieces(self._sock, rest, self.piece_nbytes):
            await self._loop.sock_sendall(self._sock, rest[: self.piece_nbytes])  # this waits for room
            rest = rest[self.piece_nbytes :]

    async def receive_into(self, view: memoryview) -> int:
        """Wait for data and read the available bytes; return the byte count."""
        count = await self._loop.sock_recv_into(self._sock, view)
        if not count:
            raise ConnectionError
        self.received += count
        return count

    async def fill(self, view: memoryview) -> None:
        """Read exactly `len(view)` bytes into `view`."""
        while view:
            view = view[await self.receive_into(view) :]

    def close(self) -> None:
        """Close the socket; a read in progress waits until cancelled."""
        if self._sock.fileno() >= 0:  # or the loop would not watch the next socket that gets this descriptor
            self._loop.remove_reader(self._sock)
        self._sock.close()
