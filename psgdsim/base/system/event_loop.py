"""An event loop whose sockets and timers behave alike on all systems.

The default loop of Windows loses data when a read is cancelled, and that loop's clock has steps of 15.6 ms before
Python 3.13. So has `time.monotonic`, which is why real mode measures with `time.perf_counter`.
"""

from __future__ import annotations

import asyncio
import contextlib
import selectors
import socket
import time
import weakref
from collections.abc import Coroutine, Sequence
from typing import Any, Final, TypeVar

from psgdsim.base.system import limits, windows
from psgdsim.base.system.platforms import IS_WINDOWS

T = TypeVar("T")

MAX_PEERS_ON_WINDOWS: Final = 250
"""On Windows, `select` takes 512 sockets, and two peers may call each other at the same time."""

_SIGNAL_PERIOD: Final = 0.1
"""The longest wait on Windows, where a signal does not interrupt `select` [s]."""

_MAX_BUFFERS: Final = 64
"""The most buffers that are passed to the system in one call."""

_shut_down_sockets: Final = weakref.WeakValueDictionary[int, socket.socket]()


class _WindowsSelector(selectors.SelectSelector):
    """Reports a socket as ready after `shut_down`, as Unix does; Windows waits for the peer, which may be frozen."""

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        ended = {key.fd: (key, key.events) for key in self.get_map().values() if _is_shut_down(key.fd)}
        wait = _SIGNAL_PERIOD if timeout is None else min(timeout, _SIGNAL_PERIOD)
        ready = {key.fd: (key, events) for key, events in super().select(0 if ended else wait)}
        return list((ready | ended).values())


def _is_shut_down(descriptor: int) -> bool:
    sock = _shut_down_sockets.get(descriptor)
    return sock is not None and sock.fileno() == descriptor  # a closed socket has passed its number on


class _WindowsLoop(asyncio.SelectorEventLoop):
    def __init__(self) -> None:
        super().__init__(_WindowsSelector())
        self._clock_resolution = time.get_clock_info("perf_counter").resolution  # timers fire early by this much

    def time(self) -> float:
        return time.perf_counter()


def new_loop() -> asyncio.AbstractEventLoop:
    """Return a new event loop."""
    return _WindowsLoop() if IS_WINDOWS else asyncio.new_event_loop()


def run(main: Coroutine[Any, Any, T]) -> T:
    """Like `asyncio.run`, for a coroutine that has many sockets and exact timers."""
    limits.raise_open_file_limit()
    if not IS_WINDOWS:
        return asyncio.run(main)
    with windows.fine_timers(), asyncio.Runner(loop_factory=new_loop) as runner:
        return runner.run(main)


def shut_down(sock: socket.socket) -> None:
    """End a connection, including the pending reads and writes on the socket."""
    with contextlib.suppress(OSError):
        sock.shutdown(socket.SHUT_RDWR)
        _shut_down_sockets[sock.fileno()] = sock


def send_buffers(sock: socket.socket, parts: Sequence[bytes | bytearray | memoryview]) -> int:
    """Send as much of several buffers as the system takes in one call, and return the number of bytes."""
    return sock.send(parts[0]) if IS_WINDOWS else sock.sendmsg(parts[:_MAX_BUFFERS])
