"""What Linux tells about a TCP connection, and lets an ordinary user choose; other systems keep their defaults."""

from __future__ import annotations

import contextlib
import socket
import struct
from typing import Final, NamedTuple

from psgdsim.base.system.platforms import IS_LINUX

_TCP_INFO: Final = struct.Struct("24x I 116x I I 8x Q")
"""The fields tcpi_unacked, tcpi_notsent_bytes, tcpi_min_rtt and tcpi_delivery_rate of `struct tcp_info`."""


class TcpState(NamedTuple):
    """The state of a connection's sending side.

    Attributes:
        is_delivered: whether the peer has acknowledged everything that the socket was given.
        round_trip: the shortest one that was seen [s].
        delivery_rate: the rate of the latest data [byte/s].
    """

    is_delivered: bool
    round_trip: float
    delivery_rate: float


def tcp_state(sock: socket.socket) -> TcpState | None:
    """Return a connection's state; None if it is closed, or the system does not tell."""
    if not IS_LINUX:
        return None
    try:
        fields = _TCP_INFO.unpack(sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size))
    except (OSError, struct.error):  # a sandbox's imitation of Linux may have fewer fields
        return None
    num_unacknowledged, unsent_nbytes, microseconds, delivery_rate = fields
    return TcpState(not (num_unacknowledged or unsent_nbytes), microseconds / 1e6, delivery_rate)


def choose_congestion_control(sock: socket.socket, *names: str) -> None:
    """Give a connection the first of these algorithms that the system allows, if any."""
    if not IS_LINUX:
        return
    for name in names:
        with contextlib.suppress(OSError):
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, name.encode())
            return


def send_pieces(sock: socket.socket, data: memoryview, piece_nbytes: int) -> memoryview:
    """Send as many pieces as a non-blocking socket takes, which Linux then does not merge; return the rest."""
    with contextlib.suppress(BlockingIOError):
        while data:
            data = data[sock.send(data[:piece_nbytes], socket.MSG_EOR if IS_LINUX else 0) :]
    return data
