"""base.system.tcp_sockets, on a connection over the loopback."""

from __future__ import annotations

import socket

import pytest
from harness.marks import needs_linux

from psgdsim.base.system.tcp_sockets import choose_congestion_control, send_pieces, tcp_state


@pytest.fixture
def ends():
    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        socket.create_connection(server.getsockname()) as sender,
        server.accept()[0] as receiver,
    ):
        sender.setblocking(False)
        receiver.settimeout(10)
        yield sender, receiver


def test_pieces_arrive_whole_and_the_rest_is_returned(ends):
    sender, receiver = ends
    data = bytes(range(256)) * 2**17
    rest = send_pieces(sender, memoryview(data), 4344)
    assert 0 < len(rest) < len(data)
    sender.shutdown(socket.SHUT_WR)
    with receiver.makefile("rb") as arrived:
        assert arrived.read() + rest == data


@needs_linux("the options of TCP")
def test_data_that_waits_in_the_socket_is_not_delivered(ends):
    sender, _ = ends
    assert tcp_state(sender).is_delivered
    send_pieces(sender, memoryview(bytes(2**25)), 2**16)
    assert not tcp_state(sender).is_delivered
    sender.close()
    assert tcp_state(sender) is None


@needs_linux("the options of TCP")
def test_the_first_congestion_control_that_the_system_has_is_chosen(ends):
    sender, _ = ends
    choose_congestion_control(sender, "no such thing", "reno", "cubic")
    assert sender.getsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, 16).rstrip(b"\0") == b"reno"
