"""One TCP connection: bytes in and bytes out, counted at the socket."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import ssl
from collections import Counter
from collections.abc import Callable, Coroutine, Iterable, Iterator
from typing import Any, Final, Literal

from psgdsim.base.system import event_loop
from psgdsim.base.system.tcp_sockets import choose_congestion_control, tcp_state
from psgdsim.core.network_model import ETHERNET_MTU, TCP_HEADER_NBYTES, TcpModel
from psgdsim.real.net.pipe import Buffer, SocketPipe
from psgdsim.real.net.tls import TlsRecordError, TlsSession

WriteData = Iterable[Buffer] | asyncio.Future[list[Buffer]]
"""The data to write, possibly as a future."""

TrafficAccount = Literal["data", "copies", "warm-up", "control"]
"""The account for sent bytes: program messages, extra multicast copies, warm-up, or anything else."""

_COALESCE_NBYTES = 2**16
_YIELD_NBYTES = 2**20

MIN_DISTANT_ROUND_TRIP: Final = 2e-3
"""A peer with a shorter round trip is near [s]."""

BURST_TIME: Final = 2e-3
"""How long one connection may occupy a link [s]."""

MIN_BURST_SEGMENTS: Final = 3

_LINUX_BURST_NBYTES: Final = 2**16
_SEGMENT_NBYTES: Final = int(ETHERNET_MTU) - TCP_HEADER_NBYTES
_FIRST_WINDOW_NBYTES: Final = TcpModel().first_window


class ConnectionEnded(ConnectionError):
    """The other side has closed the connection, or is gone."""


class ConnectionNotAuthentic(ConnectionEnded):
    """The connection has ended because TLS has refused the received data."""


def coalesce_buffers(parts: Iterable[Buffer]) -> Iterator[Buffer]:
    """Merge adjacent small buffers; large ones pass uncopied."""
    small = bytearray()
    for part in parts:
        if len(part) > _COALESCE_NBYTES:
            if small:
                yield small
                small = bytearray()
            yield part
        elif len(small) + len(part) > _COALESCE_NBYTES:
            yield small
            small = bytearray(part)
        else:
            small += part
    if small:
        yield small


class QueuedWrite:
    """A write in a connection's queue.

    Args:
        run: writes the remaining data in queue order; None if all is written.
        has_begun: whether part of the data is written.

    Attributes:
        task: the task that awaits `run`; None if all is written.
        has_begun: whether the write has reached the front of the queue.
    """

    def __init__(self, run: Callable[[QueuedWrite], Coroutine[Any, Any, None]] | None, *, has_begun: bool) -> None:
        self.has_begun = has_begun
        self.task = None if run is None else asyncio.create_task(run(self))

    def kept_in(self, running: set[asyncio.Task[None]]) -> QueuedWrite:
        """Keep the task in a set until it ends, and return this write; its error is left to those who wait."""
        if self.task is not None:
            running.add(self.task)
            self.task.add_done_callback(running.discard)
            self.task.add_done_callback(retrieve_error)
        return self

    async def wait(self) -> None:
        """Wait until the data is sent; a write cancelled before starting is never sent.

        Raises:
            ConnectionEnded: the connection ended.
        """
        if self.task is None:
            await asyncio.sleep(0)  # yield, so that a task that only sends does not starve the event loop
            return
        try:
            await asyncio.shield(self.task)
        except asyncio.CancelledError:
            if not self.has_begun:
                self.task.cancel()
            raise


class Connection:
    """One authenticated TCP connection, on a connected, non-blocking socket.

    Attributes:
        sent: bytes given to the socket, by account; the overhead of TLS counts as `control`.
        is_local: whether both ends are on this machine.
    """

    def __init__(self, sock: socket.socket) -> None:
        self.sent: Counter[TrafficAccount] = Counter()
        self._tls: TlsSession | None = None
        self._last_received = 0
        self._silence = 0.0
        self._abort_cause = ""
        self._sock = sock
        self._pipe = SocketPipe(sock)
        self._lock = asyncio.Lock()
        self._writes: set[asyncio.Task[None]] = set()
        self._is_closed = False
        self.is_local = True
        if sock.family in (socket.AF_INET, socket.AF_INET6):
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            with contextlib.suppress(OSError):  # it has ended already, which the first read says
                self.is_local = self.remote[0] == self.local_host or self.local_host.startswith("127.")

    @property
    def local_host(self) -> str:
        """This side's address."""
        return _address_host(self._sock.getsockname())

    @property
    def local(self) -> tuple[str, int]:
        """This side's host and port."""
        return self.local_host, int(self._sock.getsockname()[1])

    @property
    def remote(self) -> tuple[str, int]:
        """The other side's host and port."""
        address = self._sock.getpeername()
        return _address_host(address), int(address[1])

    @property
    def is_idle(self) -> bool:
        """Whether no write is in progress or queued."""
        return not self._writes

    @property
    def is_delivered(self) -> bool:
        """Whether the peer has acknowledged all writes, as far as the system tells."""
        state = tcp_state(self._sock)
        return state is None or (self.is_idle and state.is_delivered)

    @property
    def needs_large_window(self) -> bool:
        """Whether a round trip holds more data than TCP sends after a pause."""
        state = tcp_state(self._sock)
        if state is None or state.round_trip < MIN_DISTANT_ROUND_TRIP:
            return False
        return state.delivery_rate * state.round_trip > _FIRST_WINDOW_NBYTES / 2

    def route_nbytes(self, bandwidth: float) -> float:
        """Return the data in flight that fills the route to a distant peer, at a bandwidth [bit/s]; 0 if it is near."""
        state = None if self.is_local else tcp_state(self._sock)
        if state is None or state.round_trip < MIN_DISTANT_ROUND_TRIP:
            return 0.0
        return state.round_trip * bandwidth / 8

    def fit_to_route(self, bandwidth: float, max_reno_window: float) -> None:
        """Make a connection to another machine predictable, given its route's expected bandwidth [bit/s].

        Linux would hand a slow link 64 kB at once, behind which other connections and all acknowledgements wait. And
        BBR leaves a link idle whose share changes from message to message, so only a route that holds more than
        `max_reno_window` [byte] keeps the system's congestion control.
        """
        if self.is_local:
            return
        burst_nbytes = BURST_TIME * bandwidth / 8
        if burst_nbytes < _LINUX_BURST_NBYTES:
            self._pipe.piece_nbytes = _SEGMENT_NBYTES * max(MIN_BURST_SEGMENTS, int(burst_nbytes / _SEGMENT_NBYTES))
        if self.route_nbytes(bandwidth) <= max_reno_window:
            choose_congestion_control(self._sock, "cubic", "reno")  # Linux allows Reno to all users

    @property
    def is_encrypted(self) -> bool:
        """Whether TLS protects the data."""
        return self._tls is not None

    async def start_tls(self, context: ssl.SSLContext) -> None:
        """Exchange certificates, and encrypt all data from now on.

        Raises:
            ProtocolError: one side does not accept the other's certificate.
            ConnectionEnded: the other side is gone.
        """
        session = TlsSession(self._pipe, context)
        try:
            self.sent["control"] += await session.shake_hands()
        except OSError as error:
            raise self._ended_error(error) from None
        self._tls = session

    def track_silence(self, elapsed: float) -> float:
        """Return the time since data last arrived [s].

        Only the time passed in counts: a suspended process cannot receive anything.

        Args:
            elapsed: seconds since the last call.
        """
        self._silence = self._silence + elapsed if self._pipe.received == self._last_received else 0.0
        self._last_received = self._pipe.received
        return self._silence

    async def read(self, count: int) -> bytearray:
        """Read exactly `count` bytes.

        Raises:
            ConnectionEnded: the connection ended before.
        """
        data = bytearray(count)
        await self.fill(memoryview(data))
        return data

    async def fill(self, view: memoryview) -> None:
        """Read exactly `len(view)` bytes into `view`.

        Raises:
            ConnectionEnded: the connection ended before.
        """
        since_yield = 0
        while view:
            received = await self.read_into(view)
            view = view[received:]
            since_yield += received
            if since_yield >= _YIELD_NBYTES:  # a fast sender must not starve the event loop
                since_yield = 0
                await asyncio.sleep(0)

    async def read_into(self, view: memoryview) -> int:
        """Wait for data and read the available bytes; return the byte count.

        Raises:
            ConnectionEnded: the connection ended before.
        """
        try:
            return await (self._tls or self._pipe).receive_into(view)
        except TlsRecordError as error:
            self.abort(str(error))
            raise ConnectionNotAuthentic(*error.args) from None
        except OSError as error:
            raise self._ended_error(error) from None

    async def write(self, parts: WriteData, account: TrafficAccount) -> None:
        """Write all parts, in call order; a write that has started completes even if the caller is cancelled.

        Raises:
            ConnectionEnded: the connection ended.
        """
        await self.start_write(parts, account).wait()

    def start_write(self, parts: WriteData, account: TrafficAccount) -> QueuedWrite:
        """Queue all parts after earlier writes; the queue position is reserved on return.

        Args:
            parts: the data to write; a future reserves the position of data that is not ready yet.
            account: the account under which to count the bytes.
        """
        before, rest = self.sent[account], parts
        is_plain = self._tls is None and self._pipe.piece_nbytes is None
        if not isinstance(parts, asyncio.Future) and self.is_idle and not self._is_closed and is_plain:
            rest = self._write_now(parts, account)
            if not rest:
                return QueuedWrite(None, has_begun=True)
        write = QueuedWrite(
            lambda write: self._write_in_turn(rest, account, write), has_begun=self.sent[account] > before
        )
        return write.kept_in(self._writes)

    def _write_now(self, parts: Iterable[Buffer], account: TrafficAccount) -> list[Buffer]:
        """Write as much as the socket accepts without blocking; return the rest."""
        rest = list(coalesce_buffers(parts))
        while rest:
            try:
                count = event_loop.send_buffers(self._sock, rest)
            except OSError:  # it takes no more for now, or the connection has ended, which the next try says
                break
            self.sent[account] += count
            while rest and count >= len(rest[0]):
                count -= len(rest.pop(0))
            if count:
                rest[0] = memoryview(rest[0])[count:]
        return rest

    async def _write_in_turn(self, parts: WriteData, account: TrafficAccount, write: QueuedWrite) -> None:
        async with self._lock:  # tasks begin, and so come here, in the order in which they were made
            if isinstance(parts, asyncio.Future):
                parts = await asyncio.shield(parts)  # it may be for several connections
            if self._is_closed:
                raise self._ended_error()
            write.has_begun = True
            for part in coalesce_buffers(parts):
                try:
                    await self._send(part)
                except OSError as error:
                    raise self._ended_error(error) from None
                self.sent[account] += len(part)

    async def _send(self, part: Buffer) -> None:
        if self._tls is None:
            await self._pipe.send(part)
        else:
            added = await self._tls.send(part)
            self.sent["control"] += added

    async def flush(self) -> None:
        """Wait until all queued data has been handed to the operating system."""
        if self._writes:
            await asyncio.wait(self._writes)

    def _ended_error(self, error: OSError | None = None) -> ConnectionEnded:
        reason = "" if error is None else error.strerror or str(error)
        return ConnectionEnded(self._abort_cause or reason or "its connection ended")

    def abort(self, cause: str = "") -> None:
        """Fail all operations in flight, as if the peer had closed the connection.

        Args:
            cause: the message for the errors instead of the default.
        """
        self._abort_cause = self._abort_cause or cause
        event_loop.shut_down(self._sock)

    async def close(self) -> None:
        """Close immediately, aborting writes in flight."""
        self._is_closed = True
        await cancel_tasks(*self._writes)
        self._pipe.close()


def _address_host(address: tuple[Any, ...]) -> str:
    """Return the host of a socket's address; IPv4 stays IPv4 on a socket that takes both versions."""
    host = str(address[0]).removeprefix("::ffff:")
    scope = address[3] if len(address) > 3 else 0
    return f"{host}%{scope}" if scope else host


def start_task(coroutine: Coroutine[Any, Any, Any], running: set[asyncio.Task[Any]]) -> asyncio.Task[Any]:
    """Start a task, and keep it in a set until it ends."""
    task = asyncio.create_task(coroutine)
    running.add(task)
    task.add_done_callback(running.discard)
    return task


def retrieve_error(task: asyncio.Task[Any]) -> BaseException | None:
    """Return the error of a task that has ended; asyncio then does not log it, even if no caller waits."""
    return None if task.cancelled() else task.exception()


async def cancel_tasks(*tasks: asyncio.Task[Any]) -> None:
    """Cancel tasks and wait until they have ended."""
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
