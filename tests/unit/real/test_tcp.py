"""real.net.tcp and real.net.connection: bytes arrive whole and are counted; strangers stay outside."""

from __future__ import annotations

import asyncio
import logging
import os
import shutil
import socket
from contextlib import asynccontextmanager

import pytest
from harness.marks import needs_ipv6

from psgdsim.base.errors import ProtocolError, PsgdsimError
from psgdsim.base.output.log import messages_to
from psgdsim.real.net import tcp, tls
from psgdsim.real.net.certificates import context_from_secret, make_certificates
from psgdsim.real.net.connection import ConnectionEnded, ConnectionNotAuthentic, coalesce_buffers
from psgdsim.real.net.handshake import ConnectionRole, IdentityClaim
from psgdsim.real.net.tcp import TcpListener, connect, connect_with_retry
from psgdsim.real.net.tls import CertificateError


class Server:
    """A listener that keeps what it accepts."""

    def __init__(self, port=0, host="127.0.0.1", secret=b"secret", **options):
        self.log, self.accepted = [], asyncio.Queue()
        self.listener = TcpListener(host, port)
        with messages_to(self.log.append, logging.DEBUG):
            self.listener.serve(secret, self.keep, **options)
        self.port = self.listener.port

    async def keep(self, connection, claim):
        self.accepted.put_nowait((connection, claim))


@asynccontextmanager
async def server(port=0, host="127.0.0.1", **options):
    serving = Server(port, host, **options)
    try:
        yield serving
    finally:
        await serving.listener.close()


@asynccontextmanager
async def pair(**options):
    """Two ends of one authenticated connection."""
    async with server(**options) as serving:
        one = await connect("127.0.0.1", serving.port, b"secret", IdentityClaim(ConnectionRole.PEER, 5), **options)
        two, claim = await serving.accepted.get()
        assert claim == IdentityClaim(ConnectionRole.PEER, 5)
        try:
            yield one, two
        finally:
            await one.close()
            await two.close()


@pytest.fixture(params=["none", "token", "tls"])
def protection(request, monkeypatch, tmp_path):
    """Protect connections as on one machine, as between two, or by certificates."""
    if request.param == "token":
        monkeypatch.setattr(tcp, "is_same_machine", lambda _: False)
    if request.param == "tls":
        monkeypatch.setenv("PSGDSIM_CERTS", str(make_certificates(tmp_path / "ours", ["all"], 1)[0]))
    return request.param


def test_bytes_arrive_whole_and_are_counted_by_account(protection):
    async def main():
        data = os.urandom(5_000_000)
        async with pair() as (one, two):
            before = one.sent["control"]
            parts = [b"head", memoryview(data), b"tail"]
            _, received = await asyncio.gather(one.write(parts, "data"), two.read(len(data) + 8))
            assert received == b"head" + data + b"tail"
            await one.write([b"xyz"], "warm-up")
            assert (one.sent["data"], one.sent["warm-up"]) == (len(data) + 8, 3)
            assert await two.read(3) == b"xyz"
            assert one.sent.total() == two._pipe.received
            assert (one.sent["control"] == before) == (protection == "none")

    asyncio.run(main())


def test_writers_take_turns(protection):
    async def main():
        async with pair() as (one, two):
            blobs = [bytes([i]) * 1_000_000 for i in range(5)]
            writes = [one.write([blob], "data") for blob in blobs]
            *_, received = await asyncio.gather(*writes, two.read(5_000_000))
            assert received == b"".join(blobs)

    asyncio.run(main())


def test_a_cancelled_writer_leaves_no_half_frame_behind(protection):
    async def main():
        async with pair() as (one, two):
            big = asyncio.create_task(one.write([b"a" * 20_000_000], "data"))
            await asyncio.sleep(0.01)
            assert not big.done()
            big.cancel()
            small = asyncio.create_task(one.write([b"b"], "data"))
            assert await two.read(20_000_001) == b"a" * 20_000_000 + b"b"
            await small

    asyncio.run(main())


def test_the_end_of_a_connection_is_told_to_reader_and_writer(protection):
    async def main():
        async with pair() as (one, two):
            await two.close()
            with pytest.raises(ConnectionEnded, match=r"ended|reset"):
                await one.read(1)
            with pytest.raises(ConnectionEnded):
                await one.write([bytes(50_000_000)], "data")

    asyncio.run(main())


def test_small_parts_are_joined_and_large_ones_pass():
    large = memoryview(bytes(100_000))
    pieces = list(coalesce_buffers([b"a", b"b", large, b"c", b"d" * 65_536, b"e"]))
    assert [bytes(piece[:2]) for piece in pieces] == [b"ab", b"\0\0", b"c", b"dd", b"e"]
    assert pieces[1] is large


def test_a_wrong_token_is_refused_on_both_sides_and_others_still_get_in(protection):
    async def main():
        async with server() as serving:
            with pytest.raises(ProtocolError, match=rf"127.0.0.1:{serving.port}: wrong token: set PSGDSIM_TOKEN"):
                await connect("127.0.0.1", serving.port, b"guess", IdentityClaim(ConnectionRole.WORKER))
            connection = await connect("127.0.0.1", serving.port, b"secret", IdentityClaim(ConnectionRole.WORKER))
            await connection.close()
            (accepted, _), log = await serving.accepted.get(), serving.log
            await accepted.close()
            assert len(log) == 1
            assert log[0].startswith("refused 127.0.0.1:")
            assert log[0].endswith("wrong token")

    asyncio.run(main())


def test_silent_and_babbling_sockets_do_not_keep_others_out(monkeypatch):
    monkeypatch.setattr(tcp, "MAX_PENDING", 8)
    monkeypatch.setattr(tcp, "CROWDED_TIMEOUT", 0.0)
    monkeypatch.setattr(tcp, "HANDSHAKE_TIMEOUT", 30.0)

    async def main():
        async with server() as serving:
            silent = [socket.create_connection(("127.0.0.1", serving.port)) for _ in range(30)]
            silent[-1].sendall(b"GET / HTTP/1.1\r\n\r\n" * 20)
            async with asyncio.timeout(10):
                connection = await connect("127.0.0.1", serving.port, b"secret", IdentityClaim(ConnectionRole.WORKER))
                accepted, _ = await serving.accepted.get()
            assert len(serving.listener._pending) <= 8
            for sock in silent:
                sock.close()
            await connection.close()
            await accepted.close()

    asyncio.run(main())


def test_a_silent_socket_is_dropped(monkeypatch):
    monkeypatch.setattr(tcp, "HANDSHAKE_TIMEOUT", 0.05)

    async def main():
        async with server() as serving:
            reader, writer = await asyncio.open_connection("127.0.0.1", serving.port)
            assert len(await reader.read()) == tcp.handshake.GREETING_NBYTES
            writer.close()
            assert "nothing of what was expected in time" in serving.log[0]

    asyncio.run(main())


def test_a_port_in_use_is_an_error_that_names_it():
    async def main():
        async with server() as serving:
            with pytest.raises(
                PsgdsimError, match=f"cannot listen on 127.0.0.1:{serving.port}: .*another port, or 0 for any"
            ):
                TcpListener("127.0.0.1", serving.port)

    asyncio.run(main())


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as taken:
        return taken.getsockname()[1]


def test_connecting_to_a_closed_port_fails_after_the_timeout():
    async def main():
        port, said, loop = free_port(), [], asyncio.get_running_loop()
        clock, start = loop.time, loop.time()
        loop.time = lambda: clock() if said else start  # the first attempt must not use up all the patience
        expected = f"cannot connect to 127.0.0.1:{port}: nothing is listening there"
        with pytest.raises(ProtocolError, match=expected), messages_to(said.append, logging.DEBUG):
            await connect_with_retry("127.0.0.1", port, b"", IdentityClaim(ConnectionRole.WORKER), timeout=0.3)
        assert said == [f"{expected}; trying for another 0 s"]

    asyncio.run(main())


def test_client_retries_until_the_server_listens():
    async def main():
        port, said = free_port(), asyncio.Queue()
        with messages_to(said.put_nowait, logging.DEBUG):
            waiting = asyncio.create_task(
                connect_with_retry("127.0.0.1", port, b"secret", IdentityClaim(ConnectionRole.WORKER), timeout=60.0)
            )
        assert "nothing is listening there" in await said.get()
        async with server(port) as serving:
            connection = await waiting
            accepted, _ = await serving.accepted.get()
            await connection.close()
            await accepted.close()

    asyncio.run(main())


def test_a_wrong_token_is_no_reason_to_wait():
    async def main():
        async with server() as serving:
            with pytest.raises(ProtocolError, match="wrong token"), messages_to(pytest.fail, logging.DEBUG):
                await connect_with_retry(
                    "127.0.0.1", serving.port, b"no", IdentityClaim(ConnectionRole.WORKER), timeout=60.0
                )

    asyncio.run(main())


@pytest.mark.parametrize(
    ("host", "callers"),
    [
        pytest.param("::", ["127.0.0.1", "::1"], marks=needs_ipv6),
        ("0.0.0.0", ["127.0.0.1"]),
        ("localhost", ["127.0.0.1", "localhost"]),
    ],
)
def test_a_host_that_stands_for_several_addresses_is_reached_at_each(host, callers):
    async def main():
        async with server(host=host) as serving:
            for caller in callers:
                connection = await connect(caller, serving.port, b"secret", IdentityClaim(ConnectionRole.WORKER))
                accepted, _ = await serving.accepted.get()
                assert tcp.is_loopback(accepted.remote[0])
                assert accepted.remote[0] == connection.local_host
                await connection.close()
                await accepted.close()

    asyncio.run(main())


def test_all_addresses_of_a_host_are_tried():
    async def main():
        async with server() as serving:
            loop = asyncio.get_running_loop()
            resolve = loop.getaddrinfo

            async def resolve_twice(host, port, **options):
                assert host == "two-addresses"
                found = [await resolve(address, port, **options) for address in ("127.0.0.2", "127.0.0.1")]
                return [*found[0], *found[1]]

            loop.getaddrinfo = resolve_twice
            connection = await connect("two-addresses", serving.port, b"secret", IdentityClaim(ConnectionRole.WORKER))
            accepted, _ = await serving.accepted.get()
            assert connection.remote == ("127.0.0.1", serving.port)
            await connection.close()
            await accepted.close()

    asyncio.run(main())


def test_server_of_another_protocol_raises_protocol_error():
    async def main():
        async def serve_http(reader, writer):
            writer.write(b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\r\n")
            writer.close()

        other = await asyncio.start_server(serve_http, "127.0.0.1", 0)
        port = other.sockets[0].getsockname()[1]
        with pytest.raises(ProtocolError, match="does not speak psgdsim's protocol"):
            await connect("127.0.0.1", port, b"", IdentityClaim(ConnectionRole.WORKER))
        other.close()
        await other.wait_closed()

    asyncio.run(main())


def test_more_than_may_be_pending_get_in_at_their_first_attempt(protection, monkeypatch):
    monkeypatch.setattr(tcp, "MAX_PENDING", 2)
    monkeypatch.setattr(tcp, "_RETRY_INTERVAL", 0.001)
    for name in ("CROWDED_TIMEOUT", "HANDSHAKE_TIMEOUT", "ANSWER_TIMEOUT", "_ATTEMPT_TIMEOUT"):
        monkeypatch.setattr(tcp, name, 200.0)

    async def main():
        async with server() as serving:
            claims = [IdentityClaim(ConnectionRole.PEER, rank) for rank in range(100)]
            made = await asyncio.gather(*(connect("127.0.0.1", serving.port, b"secret", claim) for claim in claims))
            accepted = dict([await serving.accepted.get() for _ in claims])
            assert set(accepted.values()) == set(claims)
            for connection in [*made, *accepted]:
                await connection.close()

    asyncio.run(main())


@pytest.mark.parametrize("protection", ["token", "tls"], indirect=True)
def test_a_message_is_hidden_and_a_changed_one_ends_the_connection(protection):
    async def main():
        async with pair() as (one, two):
            record = bytearray()

            async def intercept(data):
                record.extend(data)

            one._pipe.send = intercept
            await one.write([b"a gradient"], "data")
            assert len(record) > len(b"a gradient")
            assert b"gradient" not in record
            record[-1] ^= 1
            one._sock.send(record)
            with pytest.raises(ConnectionNotAuthentic, match="changed on its way"):
                await two.read(1)
            with pytest.raises(ConnectionEnded):
                await two.write([b"x"], "data")

    asyncio.run(main())


@pytest.mark.parametrize("protection", ["token"], indirect=True)
def test_encryption_is_off_only_if_both_sides_do_without(protection):
    async def main():
        async with pair(should_encrypt=False) as ends:
            assert [end.is_encrypted for end in ends] == [False, False]
        async with server() as serving:
            claim = IdentityClaim(ConnectionRole.PEER)
            one = await connect("127.0.0.1", serving.port, b"secret", claim, should_encrypt=False)
            two, _ = await serving.accepted.get()
            assert [one.is_encrypted, two.is_encrypted] == [True, True]
            await one.close()
            await two.close()

    asyncio.run(main())


def test_a_proxy_on_loopback_cannot_read_what_it_forwards():
    """It may be a tunnel to another machine, or another user who has taken the port at which a worker waits."""
    seen = bytearray()

    async def forward(reader, writer):
        while data := await reader.read(2**16):
            seen.extend(data)
            writer.write(data)
        writer.close()

    async def main():
        has_ended = asyncio.Event()
        async with server() as serving:

            async def relay(reader, writer):
                far_reader, far_writer = await asyncio.open_connection("127.0.0.1", serving.port)
                await asyncio.gather(forward(reader, far_writer), forward(far_reader, writer))
                has_ended.set()

            async with await asyncio.start_server(relay, "127.0.0.1", 0) as proxy:
                port = proxy.sockets[0].getsockname()[1]
                one = await connect("127.0.0.1", port, b"secret", IdentityClaim(ConnectionRole.WORKER))
                two, _ = await serving.accepted.get()
                await two.write([b"a scenario"], "control")
                assert await one.read(10) == b"a scenario"
                await one.close()
                await two.close()
                await has_ended.wait()

    asyncio.run(main())
    assert b"PSGDSIM" in seen
    assert b"scenario" not in seen


def test_keys_from_two_secrets_do_not_trust_each_other():
    async def main():
        async with pair() as (one, two):
            return await asyncio.gather(
                one.start_tls(context_from_secret(b"one", is_acceptor=False)),
                two.start_tls(context_from_secret(b"two", is_acceptor=True)),
                return_exceptions=True,
            )

    initiator, acceptor = asyncio.run(main())
    assert "its certificate is refused" in str(initiator)
    assert isinstance(acceptor, ProtocolError)


@pytest.mark.parametrize(
    ("accepting", "connecting", "error"),
    [
        ("ours/one", "", "it asks for certificates: set PSGDSIM_CERTS on both sides"),
        ("", "ours/one", "only this side asks for certificates"),
        ("ours/one", "theirs/one", r"it refuses the certificate of this side \(unknown ca\)"),
        ("theirs/one", "ours/one", r"its certificate is refused \(unable to get local issuer"),
        ("ours/one", "ours/old", r"it refuses the certificate of this side \(certificate expired\)"),
        ("ours/old", "ours/one", r"its certificate is refused \(certificate has expired\)"),
    ],
)
def test_both_sides_need_a_valid_certificate_of_one_authority(accepting, connecting, error, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for authority, name, days in (("ours", "one", 1), ("ours", "old", -1), ("theirs", "one", 1)):
        make_certificates(tmp_path / authority, [name], days)
    shutil.copy("ours/ca.pem", "theirs/one")  # which is no secret

    async def main():
        monkeypatch.setenv("PSGDSIM_CERTS", accepting)
        async with server() as serving:
            monkeypatch.setenv("PSGDSIM_CERTS", connecting)
            with pytest.raises(CertificateError, match=error), messages_to(pytest.fail, logging.DEBUG):
                await connect_with_retry(
                    "127.0.0.1", serving.port, b"secret", IdentityClaim(ConnectionRole.WORKER), timeout=60
                )
            assert serving.accepted.empty()

    asyncio.run(main())


@pytest.mark.parametrize("protection", ["tls"], indirect=True)
def test_tls_handshake_size_is_limited(protection, monkeypatch):
    monkeypatch.setattr(tls, "MAX_HANDSHAKE_NBYTES", 50)

    async def main():
        async with server() as serving:
            with pytest.raises(ProtocolError):
                await connect("127.0.0.1", serving.port, b"secret", IdentityClaim(ConnectionRole.WORKER))
            assert serving.log[0].endswith("expected a certificate within 50 bytes")

    asyncio.run(main())
