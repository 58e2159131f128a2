"""Add latency to real packets without the kernel's `netem`: a TUN device holds each packet until it is due."""

from __future__ import annotations

import contextlib
import heapq
import itertools
import os
import select
import struct
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from ipaddress import IPv4Address
from typing import Final

from psgdsim.real.launchers.namespaces import TUN
from psgdsim.real.worker.lag import LagMonitor

LATENESS_TOLERANCE: Final = 1e-3
"""A packet delayed by less than this counts as on time [s]."""

_TUNSETIFF = 0x400454CA
_PLAIN_PACKETS = 0x1001  # IFF_TUN | IFF_NO_PI
_ADDRESSES = slice(12, 20)  # of an IPv4 header
_MAX_PACKET = 2**16
_LONGEST_WAIT = 0.1


class DelayLine:
    """A TUN device in the calling thread's namespace, served by a background thread.

    Args:
        name: the device's name.
        latencies: the latency for each pair of source and destination addresses [s].
        on_late: called from the serving thread if it falls behind.
    """

    def __init__(
        self, name: str, latencies: Mapping[tuple[IPv4Address, IPv4Address], float], on_late: Callable[[str], None]
    ) -> None:
        self._latencies = {src.packed + dst.packed: latency for (src, dst), latency in latencies.items()}
        self._device = os.open(TUN, os.O_RDWR | os.O_NONBLOCK)
        import fcntl  # not on Windows, where this module is still imported

        fcntl.ioctl(self._device, _TUNSETIFF, struct.pack("16sH22x", name.encode(), _PLAIN_PACKETS))
        self._packets: list[tuple[float, int, bytes]] = []  # a heap, ordered by due time
        self._numbers = itertools.count()
        self._lag, self._is_open = LagMonitor(on_late), True
        self._is_bypassed = False
        self._thread = threading.Thread(target=self._forward_loop, name="delay line", daemon=True)

    def start(self) -> None:
        """Start serving; the device must be up."""
        self._thread.start()

    @contextlib.contextmanager
    def bypassed(self) -> Iterator[None]:
        """Forward packets without their latency in a block."""
        self._is_bypassed = True
        try:
            yield
        finally:
            self._is_bypassed = False

    def _forward_loop(self) -> None:
        packets, start = self._packets, time.perf_counter()
        while self._is_open:
            wait = packets[0][0] - time.perf_counter() if packets else _LONGEST_WAIT
            if select.select([self._device], [], [], min(max(0.0, wait), _LONGEST_WAIT))[0]:
                self._read_packets()
            now = time.perf_counter()
            if packets and now - packets[0][0] > LATENESS_TOLERANCE:
                self._lag.record_delay("packets", now - packets[0][0], now - start)
            while packets and packets[0][0] <= now:
                os.write(self._device, heapq.heappop(packets)[2])

    def _read_packets(self) -> None:
        with contextlib.suppress(BlockingIOError):
            while packet := os.read(self._device, _MAX_PACKET):
                if self._is_bypassed:
                    os.write(self._device, packet)
                elif (latency := self._latencies.get(packet[_ADDRESSES])) is not None:
                    heapq.heappush(self._packets, (time.perf_counter() + latency, next(self._numbers), packet))

    def close(self) -> None:
        """Drop the packets in flight and remove the device."""
        self._is_open = False
        if self._thread.is_alive():
            self._thread.join()
        os.close(self._device)
