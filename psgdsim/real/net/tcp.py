"""Make TCP connections: listen, connect, and authenticate both sides before anything else."""

from __future__ import annotations

import asyncio
import errno
import ipaddress
import logging
import math
import socket
import ssl
from collections.abc import Awaitable, Callable
from typing import Any, Final

from psgdsim.base.errors import ProtocolError, PsgdsimError
from psgdsim.base.output.log import logger
from psgdsim.base.system.interfaces import interface_names
from psgdsim.real.net import handshake, tls
from psgdsim.real.net.connection import Connection, ConnectionNotAuthentic, cancel_tasks, start_task
from psgdsim.real.net.handshake import HandshakeAcceptor, HandshakeInitiator, IdentityClaim, ProtectionLevel
from psgdsim.real.net.tls import CertificateError

HANDSHAKE_TIMEOUT: Final = 5.0
"""How long an accepted connection may take to authenticate [s]."""

ANSWER_TIMEOUT: Final = 20.0
"""How long the listener may take to answer; a machine that starts many processes at once is slow [s]."""

MAX_PENDING: Final = 128
"""The maximum number of unauthenticated connections; further ones wait in the operating system's backlog."""

CROWDED_TIMEOUT: Final = 2.0
"""The authentication timeout while other connections are waiting for a slot [s]."""

_RETRY_INTERVAL = 0.1
_DNS_RETRY_INTERVAL = 1.0
_ATTEMPT_TIMEOUT = 4.0
"""The connect timeout per address, long enough to retransmit two lost packets [s]."""

_NO_SUCH_ADDRESS = (errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT)
"""The error numbers for an address that does not belong to this machine."""


class NotThere(ProtocolError):
    """No process answers at an address yet."""


class ConnectTimeout(NotThere):
    """Nothing at all came back from an address."""


class UnknownHostName(NotThere):
    """A name has no address yet; a Kubernetes pod's name resolves only a few seconds after start-up."""


class ConnectRefused(NotThere):
    """The host is reachable but refuses the connection."""


def format_address(host: str, port: int) -> str:
    """Return `HOST:PORT`, with brackets around an IPv6 address."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def is_loopback(host: str) -> bool:
    """Whether only this machine can reach an address."""
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def is_unspecified(host: str) -> bool:
    """Whether an address is a wildcard."""
    try:
        return ipaddress.ip_address(host).is_unspecified
    except ValueError:
        return False


def wildcard_address() -> str:
    """Return the address that stands for all interfaces of this machine."""
    return "::" if socket.has_dualstack_ipv6() else "0.0.0.0"  # noqa: S104 - clients must know the secret


def local_address(host: str) -> str:
    """Return the address at which local processes reach a listener bound to the given one."""
    if not is_unspecified(host):
        return host
    return "::1" if ":" in host and not socket.has_dualstack_ipv6() else "127.0.0.1"


OnConnection = Callable[[Connection, IdentityClaim], Awaitable[None]]


class TcpListener:
    """A listening socket that passes on authenticated connections.

    Args:
        host: the address to listen on.
        port: the port, 0 for any free one.
        level: the level at which refused connections are logged.

    Raises:
        PsgdsimError: the address cannot be listened on.
    """

    def __init__(self, host: str, port: int, *, level: int = logging.DEBUG) -> None:
        self._level = level
        self._tasks: set[asyncio.Task[None]] = set()
        self._pending: dict[asyncio.Task[None], float] = {}  # handshakes, with their start times
        self._context: ssl.SSLContext | None = None
        self._should_encrypt = True
        self._accepting: list[asyncio.Task[None]] = []
        try:
            self._socks = _listen(host, port)
        except OSError as error:
            where = format_address(host, port)
            raise PsgdsimError(f"cannot listen on {where}: {error.strerror or error}{_listen_advice(error)}") from None
        self.port = int(self._socks[0].getsockname()[1])

    @property
    def host(self) -> str:
        """A listening address; if possible one that other machines can reach."""
        return min((str(sock.getsockname()[0]) for sock in self._socks), key=is_loopback)

    @property
    def is_local(self) -> bool:
        """Whether only this machine can reach the listener."""
        return is_loopback(self.host)

    def serve(self, secret: bytes, on_connection: OnConnection, *, should_encrypt: bool = True) -> None:
        """Start accepting connections.

        Args:
            secret: the secret that the peer must know.
            on_connection: called with each authenticated connection, which the callback then owns, and the peer's
                identity.
            should_encrypt: whether this side insists on TLS between machines.

        Raises:
            ProtocolError: the certificates of this process cannot be used.
        """
        self._context = tls.load_context(is_acceptor=True)
        self._should_encrypt = should_encrypt
        self._accepting = [asyncio.create_task(self._accept(sock, secret, on_connection)) for sock in self._socks]

    async def _accept(self, listening: socket.socket, secret: bytes, on_connection: OnConnection) -> None:
        loop = asyncio.get_running_loop()
        while True:
            await self._wait_for_slot()
            try:
                sock, _ = await loop.sock_accept(listening)
            except OSError as error:  # too many open files, say: it may pass
                logger.log(self._level, f"cannot accept a connection: {error.strerror or error}")
                await asyncio.sleep(_RETRY_INTERVAL)
                continue
            sock.setblocking(False)
            task = start_task(self._authenticate(sock, secret, on_connection), self._tasks)
            self._pending[task] = loop.time()
            task.add_done_callback(lambda ended: self._pending.pop(ended, None))
            await asyncio.sleep(0)  # let it begin: a task that never began would not close its socket

    async def _wait_for_slot(self) -> None:
        """Wait for a free authentication slot; workers take turns, and silent connections are dropped."""
        while len(self._pending) >= MAX_PENDING:
            oldest, since = next(iter(self._pending.items()))
            if asyncio.get_running_loop().time() - since < CROWDED_TIMEOUT:
                await asyncio.sleep(_RETRY_INTERVAL)
            else:
                del self._pending[oldest]
                oldest.cancel()

    async def _authenticate(self, sock: socket.socket, secret: bytes, on_connection: OnConnection) -> None:
        connection = Connection(sock)
        claim, reason = None, "it said nothing of what was expected in time"
        where = "a connection"
        try:
            where = format_address(*connection.remote)
            async with asyncio.timeout(HANDSHAKE_TIMEOUT):
                claim, reason = await self._accept_handshake(connection, secret)
        except (TimeoutError, OSError, ProtocolError) as error:
            reason = str(error) or reason
        finally:
            if claim is None:
                await connection.close()
        task = asyncio.current_task()
        if task is not None:
            self._pending.pop(task, None)
        if claim is None:
            logger.log(self._level, f"refused {where}: {reason}")
        else:
            await on_connection(connection, claim)

    async def _accept_handshake(self, connection: Connection, secret: bytes) -> tuple[IdentityClaim | None, str]:
        """Return the peer's identity, or None and the reason for refusing the peer."""
        protection = _required_protection(connection, self._context, should_encrypt=self._should_encrypt)
        acceptor = HandshakeAcceptor(secret, _name_route(connection.remote, connection.local), protection)
        await connection.write([acceptor.greeting], "control")
        if self._context is not None:
            await connection.start_tls(self._context)
        claim, verdict, reason = acceptor.check(bytes(await connection.read(handshake.CLAIM_NBYTES)))
        await connection.write([verdict], "control")
        if claim is not None and acceptor.protection == ProtectionLevel.TOKEN:
            await _start_tls_with_secret(connection, acceptor.session_secret, is_acceptor=True)
        return claim, reason

    async def close(self) -> None:
        """Stop listening and drop unauthenticated connections."""
        await cancel_tasks(*self._tasks, *self._accepting)
        for sock in self._socks:
            sock.close()


def _listen(host: str, port: int) -> list[socket.socket]:
    """Listen on every address that a host name resolves to, on one port; `::` includes the IPv4 addresses."""
    families = {place[4]: place[0] for place in socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)}
    socks: list[socket.socket] = []
    for number, (address, family) in enumerate(families.items(), 1):
        is_dual = address[0] == "::" and socket.has_dualstack_ipv6()
        chosen = socks[0].getsockname()[1] if socks else port
        try:
            place: Any = (address[0], chosen, *address[2:])
            sock = socket.create_server(place, family=family, backlog=1024, dualstack_ipv6=is_dual)
        except OSError as error:
            is_needed = error.errno not in _NO_SUCH_ADDRESS and port != 0
            if is_needed or (number == len(families) and not socks):
                for other in socks:
                    other.close()
                raise
            continue
        sock.setblocking(False)
        socks.append(sock)
    return socks


def _listen_advice(error: OSError) -> str:
    if error.errno == errno.EADDRINUSE:
        return "; choose another port, or 0 for any free one"
    if error.errno in _NO_SUCH_ADDRESS or isinstance(error, socket.gaierror):
        return f"; choose an address of this machine, an interface ({', '.join(interface_names())}), or 0.0.0.0 for all"
    return ""


def is_same_machine(connection: Connection) -> bool:
    """Whether both ends of a connection are on this machine; one of them may belong to a tunnel."""
    host = connection.remote[0]
    return is_loopback(host) or host == connection.local_host


def _name_route(initiator: tuple[str, int], acceptor: tuple[str, int]) -> str:
    """Return a text that is equal at both ends of a connection only if it stays within one machine."""
    return repr((socket.gethostname(), initiator, acceptor))


def _required_protection(
    connection: Connection, context: ssl.SSLContext | None, *, should_encrypt: bool
) -> ProtectionLevel:
    if context is not None:
        return ProtectionLevel.CERTIFICATES
    if should_encrypt and not is_same_machine(connection):
        return ProtectionLevel.TOKEN
    return ProtectionLevel.NONE


async def _start_tls_with_secret(connection: Connection, secret: bytes, *, is_acceptor: bool) -> None:
    from psgdsim.real.net.certificates import context_from_secret  # a run on one machine needs no cryptography

    await connection.start_tls(context_from_secret(secret, is_acceptor=is_acceptor))


async def connect(
    host: str, port: int, secret: bytes, claim: IdentityClaim, *, should_encrypt: bool = True
) -> Connection:
    """Connect and authenticate with the secret; `should_encrypt` is as in `TcpListener.serve`.

    Raises:
        NotThere: there is no answer; the message suggests possible causes.
        ProtocolError: the other side refused, or failed authentication; the message suggests a fix.
    """
    where, context = format_address(host, port), tls.load_context(is_acceptor=False)
    try:
        connection = Connection(await _connect_socket(host, port))
    except TimeoutError:
        reason = f"no answer; a firewall may keep others from port {port} of that machine"
        raise ConnectTimeout(f"cannot connect to {where}: {reason}") from None
    except ConnectionRefusedError:
        raise ConnectRefused(f"cannot connect to {where}: nothing is listening there") from None
    except OSError as error:
        failure = UnknownHostName if isinstance(error, socket.gaierror) else NotThere
        raise failure(f"cannot connect to {where}: {error.strerror or error}") from None
    try:
        async with asyncio.timeout(ANSWER_TIMEOUT):
            await _initiate_handshake(connection, secret, claim, context, should_encrypt=should_encrypt)
    except (TimeoutError, OSError, ProtocolError) as error:
        await connection.close()
        kind = ProtocolError if isinstance(error, ProtocolError | ConnectionNotAuthentic) else NotThere
        # With TLS 1.3, the refusal of this side's certificate arrives as a bad record, whose argument is the cause.
        if any(isinstance(cause, CertificateError) for cause in (error, *error.args)):
            kind = CertificateError
        raise kind(f"{where}: {str(error) or 'no answer'}") from None
    return connection


async def _initiate_handshake(
    connection: Connection, secret: bytes, claim: IdentityClaim, context: ssl.SSLContext | None, *, should_encrypt: bool
) -> None:
    protection = _required_protection(connection, context, should_encrypt=should_encrypt)
    route = _name_route(connection.local, connection.remote) if should_encrypt else None
    initiator = HandshakeInitiator(secret, claim, protection, route)
    answer = initiator.answer(bytes(await connection.read(handshake.GREETING_NBYTES)))
    if context is not None:
        await connection.start_tls(context)
    await connection.write([answer], "control")
    initiator.finish(bytes(await connection.read(handshake.VERDICT_NBYTES)))
    if initiator.protection == ProtectionLevel.TOKEN:
        await _start_tls_with_secret(connection, initiator.session_secret, is_acceptor=False)


async def connect_with_retry(
    host: str, port: int, secret: bytes, claim: IdentityClaim, *, timeout: float, level: int = logging.DEBUG
) -> Connection:
    """Connect, retrying until the peer listens.

    Args:
        host: the host to connect to.
        port: the port to connect to.
        secret: the shared secret.
        claim: who this side is.
        timeout: how long to try [s].
        level: the level at which each new reason for waiting is logged.

    Raises:
        ProtocolError: as `connect`, or there was no answer in time.
    """
    end = asyncio.get_running_loop().time() + timeout
    reason = ""
    while True:
        try:
            return await connect(host, port, secret, claim)
        except NotThere as error:
            left = end - asyncio.get_running_loop().time()
            if left <= 0:
                raise
            pause = _DNS_RETRY_INTERVAL if isinstance(error, UnknownHostName) else _RETRY_INTERVAL
            if str(error) != reason:
                reason = str(error)
                how_long = f"for another {left:.0f} s" if math.isfinite(left) else "until something is"
                logger.log(level, f"{reason}; trying {how_long}")
        await asyncio.sleep(min(pause, left))


async def _connect_socket(host: str, port: int) -> socket.socket:
    """Connect to the first address of a host that answers."""
    errors: list[OSError] = []
    places = await asyncio.get_running_loop().getaddrinfo(host, port, type=socket.SOCK_STREAM)
    for family, kind, proto, _, address in places:
        try:
            async with asyncio.timeout(_ATTEMPT_TIMEOUT):
                return await _try_address(socket.socket(family, kind, proto), address)
        except OSError as error:
            errors.append(error)
    raise errors[0]


async def _try_address(sock: socket.socket, address: Any) -> socket.socket:
    sock.setblocking(False)
    try:
        await asyncio.get_running_loop().sock_connect(sock, address)
    except BaseException:
        sock.close()
        raise
    return sock
