"""The data plane of one rank: connections to every other rank, and to the relay, if any."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final, Protocol

from psgdsim.base.errors import ProtocolError
from psgdsim.base.lazy import np
from psgdsim.base.xla import host_arrays
from psgdsim.core import wire
from psgdsim.core.network_model import IDLE_TIMEOUT
from psgdsim.core.wire.decode import decode
from psgdsim.real.net.connection import (
    Connection,
    ConnectionEnded,
    QueuedWrite,
    TrafficAccount,
    WriteData,
    cancel_tasks,
)
from psgdsim.real.net.tcp import is_loopback
from psgdsim.real.net.turns import SendTurns

WARM_UP, TRAINING, OUT_OF_BAND = 0, 1, 2
"""The phases of frames; `OUT_OF_BAND` frames do not belong to a program."""

PHASE_ACCOUNTS: tuple[TrafficAccount, ...] = ("warm-up", "data", "control")
"""The account under which each phase's frames are counted."""

MAX_GROUPS: Final = 1024
"""Multicast groups of one rank that the relay knows at the same time."""

_IN_THREAD_NBYTES = 2**24
"""Larger frames are checked in a thread, so that the loop stays free."""


HEARTBEATS_PER_TIMEOUT: Final = 8
"""The number of heartbeats per timeout period."""


async def keep_alive(
    src: int, connections: Callable[[], Iterable[Connection]], timeout: float, *, is_reading: Callable[[], bool]
) -> None:
    """Send heartbeats over idle connections, and abort connections that receive none.

    A partitioned machine does not close its connections, and TCP alone takes a quarter of an hour to notice.

    Args:
        src: the sender's rank.
        connections: returns the current connections.
        timeout: how long the other side may be silent [s].
        is_reading: whether incoming data is being read.
    """
    beat = wire.pack_parts(None, src=src, kind=wire.HEARTBEAT)
    interval = timeout / HEARTBEATS_PER_TIMEOUT
    while True:
        await asyncio.sleep(interval)
        for connection in connections():
            if is_reading() and connection.track_silence(interval) >= timeout:
                connection.abort(f"it sent no heartbeat for {timeout:g} s (real.heartbeat_timeout)")
            elif connection.is_idle:
                connection.start_write(beat, "control")


WARMING_INTERVAL: Final = 0.6 * IDLE_TIMEOUT
"""The time between the heartbeats that keep a connection warm [s]."""


async def keep_warm(src: int, connections: Callable[[], Iterable[Connection]]) -> None:
    """Keep long connections from falling idle, after which Linux would begin each step's messages with a slow start."""
    beat = wire.pack_parts(None, src=src, kind=wire.HEARTBEAT)
    while True:
        await asyncio.sleep(WARMING_INTERVAL)
        for connection in connections():
            if not connection.is_local and connection.is_idle and connection.needs_large_window:
                connection.start_write(beat, "control")


class FrameReceiver(Protocol):
    """The receiver of one phase's frames."""

    def begin(self, header: wire.FrameHeader) -> None:
        """Note that a frame's body is arriving."""

    def end(self) -> None:
        """Record that a frame's body has arrived or will never arrive."""

    def deliver(self, header: wire.FrameHeader, payload: Any) -> None:
        """Accept a complete, decoded frame."""

    def lose(self, peer: int, cause: str) -> None:
        """Note that a peer is gone."""


class PeerMesh:
    """A rank's connections for frames.

    Args:
        max_frame: the largest frame to accept [byte].
        timeout: how long another process may be silent [s].
        absent: the ranks that are not there yet.
        relay_neighbours: the ranks on the relay's machine.

    Attributes:
        lost: the ranks that are gone, and why.
        max_frame: the frame size limit [byte].
    """

    def __init__(
        self,
        rank: int,
        num_ranks: int,
        max_frame: int,
        timeout: float,
        absent: Iterable[int] = (),
        relay_neighbours: Iterable[int] = (),
    ) -> None:
        self.rank, self.num_ranks = rank, num_ranks
        self.lost: dict[int, str] = dict.fromkeys(absent, "it is not back yet")
        self.max_frame = max_frame
        self._peers: dict[int, Connection] = {}
        self._replaced: list[Connection] = []
        self._returning: set[int] = set()  # lost ranks whose new processes have not connected yet
        self._last_heard: dict[int | None, float] = {}  # of connections that have ended, by `perf_counter`
        self._readers: dict[int, list[asyncio.Task[None]]] = {}
        self._relay: Connection | None = None
        self._relay_neighbours = frozenset(relay_neighbours)
        self._groups: dict[tuple[int, ...], int] = {}
        self._receivers: dict[int, FrameReceiver] = {}
        self._is_reading = asyncio.Event()
        beating = keep_alive(rank, self._connections, timeout, is_reading=self._is_reading.is_set)
        self._tasks = [asyncio.create_task(beating), asyncio.create_task(keep_warm(rank, self._connections))]
        self._turns: SendTurns | None = None
        self._tune: Callable[[int, Connection], None] = lambda _peer, _connection: None

    def add_connection(self, peer: int, connection: Connection) -> None:
        """Add the connection to a rank, or to the relay, whose number is `num_ranks`."""
        self._tune(peer, connection)
        if peer in self._returning:
            self._returning.remove(peer)
            del self.lost[peer]
        if peer < self.num_ranks:
            self._peers[peer] = connection
            reading = asyncio.create_task(self._read_frames(peer, connection))
            self._tasks.append(reading)
            self._readers.setdefault(peer, []).append(reading)
        else:
            self._relay = connection
            self._tasks.append(asyncio.create_task(self._read_frames(None, connection)))

    def expect_replacement(self, peer: int) -> None:
        """Stop reading from a rank's old process; the rank is lost until the replacement has connected."""
        self._mark_lost(peer, "another process has taken its place")
        self._returning.add(peer)
        self._last_heard.pop(peer, None)
        for reading in self._readers.pop(peer, []):
            reading.cancel()
        if peer in self._peers:
            former = self._peers.pop(peer)
            former.abort()
            self._replaced.append(former)

    def start_reading(self) -> None:
        """Start reading frames, which wait in the sockets until this call."""
        self._is_reading.set()

    def attach(self, phase: int, receiver: FrameReceiver | None) -> None:
        """Route a phase's frames to a receiver; None drops the frames, even if partly received."""
        if receiver is None:
            self._receivers.pop(phase, None)
        else:
            self._receivers[phase] = receiver
            for peer, cause in self.lost.items():
                receiver.lose(peer, cause)

    def is_attached(self, receiver: FrameReceiver) -> bool:
        """Whether a receiver still gets frames."""
        return receiver in self._receivers.values()

    def sent_nbytes(self, account: TrafficAccount) -> int:
        """Return the total written to all sockets under an account [byte]."""
        return sum(connection.sent[account] for connection in [*self._connections(), *self._replaced])

    def _connections(self) -> list[Connection]:
        return [*self._peers.values(), *([self._relay] if self._relay is not None else [])]

    def tune_connections(self, tune: Callable[[int, Connection], None]) -> None:
        """Call a function with each peer's number and connection, also with those that come later."""
        self._tune = tune
        for peer, connection in self._peers.items():
            tune(peer, connection)
        if self._relay is not None:
            tune(self.num_ranks, self._relay)

    def open_window(self, peer: int, nbytes_for: Callable[[Connection], float]) -> None:
        """Send padding to a peer, if it is there, so that the first real message needs no slow start."""
        connection = self._peers.get(peer)
        if connection is not None and (nbytes := int(nbytes_for(connection))):
            padding = wire.pack_parts(np.zeros(nbytes, np.uint8), src=self.rank, kind=wire.HEARTBEAT)
            connection.start_write(padding, "warm-up")

    def take_turns(self, rate: float) -> None:
        """Send one frame at a time to other machines from now on, over a link that carries `rate` [byte/s]."""
        self._turns = SendTurns(rate)

    def send(self, dst: int, frame: WriteData, phase: int, nbytes: int = 0) -> QueuedWrite:
        """Append a frame to the send queue for one rank; `nbytes` sets the length of its turn.

        Raises:
            ConnectionEnded: that rank is gone.
        """
        connection = self._peer_connection(dst)
        if self._turns is None or connection.is_local:
            return connection.start_write(frame, PHASE_ACCOUNTS[phase])
        return self._turns.start_write(connection, nbytes, lambda: connection.start_write(frame, PHASE_ACCOUNTS[phase]))

    def send_copies(self, dsts: Sequence[int], frame: WriteData, phase: int) -> list[QueuedWrite]:
        """Like `send`, for several ranks; the frame counts once as the program's."""
        first, *others = dsts
        return [
            self.send(first, frame, phase),
            *(self._peer_connection(dst).start_write(frame, "copies") for dst in others),
        ]

    @property
    def has_relay(self) -> bool:
        """Whether a relay copies the multicasts."""
        return self._relay is not None

    def is_remote(self, dst: int) -> bool:
        """Whether a frame to a rank leaves this machine."""
        return not self._peers[dst].is_local

    def num_remote_copies(self, dsts: Sequence[int]) -> int:
        """Return the number of transfers between machines for a multicast, to and from the relay."""
        return len({self.rank, *dsts} - self._relay_neighbours - self.lost.keys())

    def send_control(self, dst: int, frame: WriteData) -> None:
        """Like `send`, for a frame whose bytes are not the program's."""
        self._peer_connection(dst).start_write(frame, "control")

    def _peer_connection(self, dst: int) -> Connection:
        if dst in self.lost:
            raise ConnectionEnded(self.lost[dst])
        return self._peers[dst]

    def address_for(self, ranks: Iterable[int]) -> str:
        """Return the address at which `ranks` reach this machine; loopback only if all `ranks` use loopback."""
        hosts = [self._peers[rank].local_host for rank in ranks if rank in self._peers]
        return min(hosts, key=is_loopback)

    def group_number(self, dsts: Sequence[int]) -> int:
        """Return the number of a multicast group, announced to the relay ahead of the next queued frame.

        When all numbers are in use, the least recently used group loses its number. Frames already queued for that
        group precede the announcement.

        Raises:
            ConnectionEnded: there is no relay.
        """
        key = tuple(dsts)
        number = self._groups.pop(key, 0)
        if not number:
            is_full = len(self._groups) == MAX_GROUPS
            number = self._groups.pop(next(iter(self._groups))) if is_full else len(self._groups) + 1
            frame = wire.pack_parts(list(key), src=self.rank, group=number, kind=wire.GROUP)
            self._relay_connection().start_write(frame, "control")
        self._groups[key] = number
        return number

    def send_group(self, frame: WriteData, phase: int) -> QueuedWrite:
        """Queue a frame that names a group for the relay.

        Raises:
            ConnectionEnded: the relay is gone.
        """
        return self._relay_connection().start_write(frame, PHASE_ACCOUNTS[phase])

    def _relay_connection(self) -> Connection:
        if self._relay is None:
            raise ConnectionEnded("this run has no relay")
        return self._relay

    async def _read_frames(self, peer: int | None, connection: Connection) -> None:
        """Read frames until the connection ends; frames from the relay (`peer` None) may come from any rank."""
        await self._is_reading.wait()
        try:
            while True:
                header = wire.parse_header(await connection.read(wire.HEADER_NBYTES), self.max_frame)
                if header.kind == wire.HEARTBEAT:
                    await connection.read(header.rest_nbytes)
                    continue
                sources = range(self.num_ranks) if peer is None else (peer,)
                if header.kind != wire.MESSAGE or header.src not in sources:
                    raise ProtocolError(f"a frame of kind {header.kind} that says it is from rank {header.src}")
                await self._receive_frame(header, connection)
        except (ConnectionEnded, ProtocolError, MemoryError) as error:
            if connection in self._connections():  # and none has taken its place
                self._last_heard[peer] = time.perf_counter() - connection.track_silence(0.0)
                self._mark_lost(peer, str(error))

    async def _receive_frame(self, header: wire.FrameHeader, connection: Connection) -> None:
        receiver = self._receivers.get(header.phase)
        if receiver is not None:
            receiver.begin(header)
        try:
            body = memoryview(host_arrays.empty_pooled(header.body_nbytes))
            spec = await connection.read(header.spec_nbytes)
            await connection.fill(body)
        finally:
            if receiver is not None and self._receivers.get(header.phase) is receiver:
                receiver.end()
        if connection.is_encrypted:  # TLS has checked every byte, more strictly than the checksum would
            payload = decode(memoryview(spec).toreadonly(), body.toreadonly())
        elif header.nbytes > _IN_THREAD_NBYTES:
            payload = await asyncio.to_thread(wire.unpack_parts, header, spec, body)
        else:
            payload = wire.unpack_parts(header, spec, body)
        if receiver is not None and self._receivers.get(header.phase) is receiver:
            receiver.deliver(header, payload)

    def _mark_lost(self, peer: int | None, cause: str) -> None:
        everyone = [rank for rank in range(self.num_ranks) if rank != self.rank]
        for rank in everyone if peer is None else [peer]:
            if rank in self.lost:
                continue
            self.lost[rank] = cause if peer is not None else f"the relay is gone: {cause}"
            for receiver in list(self._receivers.values()):
                receiver.lose(rank, self.lost[rank])

    def silence(self, peer: int) -> float:
        """Return the time since data last came from a peer whose connection has ended; otherwise 0 [s]."""
        now = time.perf_counter()
        return now - self._last_heard.get(peer, now)

    def drop(self, peer: int, cause: str) -> None:
        """Mark a peer as lost, even if the connection is still open."""
        self._returning.discard(peer)
        self._mark_lost(peer, cause)
        if peer in self._peers:
            self._peers[peer].abort()

    async def flush(self) -> None:
        """Wait until all queued data has been handed to the operating system."""
        if self._turns is not None:
            await self._turns.flush()
        for connection in self._connections():
            await connection.flush()

    async def close(self) -> None:
        """Close all connections."""
        self._receivers.clear()
        await cancel_tasks(*self._tasks)
        if self._turns is not None:
            await self._turns.close()
        for connection in [*self._connections(), *self._replaced]:
            await connection.close()
