"""TLS 1.3 with a certificate on both sides, by Python's `ssl`.

Any holder of a certificate from the group's authority is trusted. Host names are not checked, because ranks find each
other by addresses, which tunnels and gateways change.
"""

from __future__ import annotations

import asyncio
import os
import ssl
from pathlib import Path
from typing import TYPE_CHECKING, Final

from psgdsim.base.errors import ProtocolError
from psgdsim.real.net.connection import Connection
from psgdsim.real.net.pipe import SocketPipe
from psgdsim.real.net.seal import TAMPERED_MESSAGE, BrokenSeal, CertificateError, split_buffer

if TYPE_CHECKING:
    from psgdsim.scenario.cluster.hosts import Host

CERTS_VARIABLE: Final = "PSGDSIM_CERTS"
"""Names the environment variable with the folder that has this machine's `CERT_FILES`."""

CERT_FILES: Final = ("ca.pem", "cert.pem", "key.pem")
"""The authority's certificate, the machine's, and the machine's key."""

MAX_HANDSHAKE_NBYTES: Final = 2**15
"""The maximum number of bytes that a peer may send before authentication."""

_TLS_RECORD_NBYTES = 2**14
_PART_NBYTES = 2**18


def _certs_folder() -> Path | None:
    text = os.environ.get(CERTS_VARIABLE)
    return Path(os.path.expanduser(text)) if text else None  # noqa: PTH111 - that of Path fails for an unknown user


def load_context(*, is_acceptor: bool) -> ssl.SSLContext | None:
    """Return an SSL context with this process's certificates; None if the environment names none.

    Raises:
        ProtocolError: the certificates cannot be used.
    """
    folder = _certs_folder()
    if folder is None:
        return None
    authority, certificate, key = files = [folder / name for name in CERT_FILES]
    expected = f"{CERTS_VARIABLE}={folder}: expected a folder with {', '.join(CERT_FILES)}, as `psgdsim certs` makes it"
    if missing := [file.name for file in files if not os.access(file, os.R_OK)]:
        raise CertificateError(f"{expected}; cannot read {missing[0]}")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if is_acceptor else ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname, context.verify_mode = False, ssl.CERT_REQUIRED
    if is_acceptor:
        context.num_tickets = 0
    try:
        context.load_verify_locations(authority)
        context.load_cert_chain(certificate, key, password="")  # otherwise OpenSSL prompts, possibly unattended
    except OSError:
        raise CertificateError(
            f"{expected}; one is damaged, has a password, or does not belong to the others"
        ) from None
    return context


def with_certificates(host: Host) -> Host:
    """Return a host whose certificate folder defaults to the path used on this machine."""
    folder = _certs_folder()
    if folder is None:
        return host
    return host.model_copy(update={"environment": {CERTS_VARIABLE: str(folder.absolute()), **host.environment}})


class TlsSeal:
    """Authenticates and encrypts records (see `seal.ConnectionSeal`), with a context from `load_context`."""

    def __init__(self, context: ssl.SSLContext) -> None:
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._received = memoryview(bytearray(_PART_NBYTES))
        is_acceptor = context.protocol == ssl.PROTOCOL_TLS_SERVER
        self._session = context.wrap_bio(self._incoming, self._outgoing, server_side=is_acceptor)

    async def protect(self, connection: Connection) -> None:
        """Exchange certificates, and seal the connection.

        Raises:
            ProtocolError: one side does not accept the other's certificate.
            ConnectionEnded: the other side is gone.
        """
        buffer = memoryview(bytearray(MAX_HANDSHAKE_NBYTES))
        while not await self._advance_handshake(connection):
            if not buffer:
                raise ProtocolError(f"expected a certificate within {MAX_HANDSHAKE_NBYTES} bytes")
            count = await connection.read_into(buffer)
            self._incoming.write(buffer[:count])
            buffer = buffer[count:]
        connection.seal = self

    async def _advance_handshake(self, connection: Connection) -> bool:
        """Send the pending handshake data, including a refusal; return whether the handshake is complete."""
        try:
            self._session.do_handshake()
        except ssl.SSLWantReadError:
            return False
        except ssl.SSLError as error:
            raise _explain_ssl_error(error) from None
        finally:
            await connection.write([self._outgoing.read()], "control")
        return True

    async def send(self, pipe: SocketPipe, data: memoryview) -> int:
        """Send the next records."""
        added = 0
        for number, part in enumerate(split_buffer(data, _PART_NBYTES)):
            if number:
                await asyncio.sleep(0)  # encrypting takes time, in which nothing is read
            self._session.write(part)
            records = self._outgoing.read()
            await pipe.send(records)
            added += len(records) - len(part)
        return added

    async def receive(self, pipe: SocketPipe, _room: memoryview) -> memoryview:
        """Return the data of the next records."""
        while not (data := self._decrypt()):  # some may have come with the handshake
            count = await pipe.receive_into(self._received)
            self._incoming.write(self._received[:count])
        return memoryview(data)

    def _decrypt(self) -> bytes:
        """Return the data of the records that are complete now."""
        chunks = []
        try:
            while data := self._session.read(_TLS_RECORD_NBYTES):
                chunks.append(data)
        except ssl.SSLWantReadError:
            return b"".join(chunks)
        except ssl.SSLError as error:
            # Versions of OpenSSL give different reasons for a record that fails its check, or none.
            is_alert = "ALERT" in (error.reason or "")
            raise BrokenSeal(_explain_ssl_error(error) if is_alert else TAMPERED_MESSAGE) from None
        raise BrokenSeal("it has ended TLS")


def _explain_ssl_error(error: ssl.SSLError) -> ProtocolError:
    advice = f"{CERTS_VARIABLE} has to name valid certificates of one authority on both sides"
    if isinstance(error, ssl.SSLCertVerificationError):
        return CertificateError(f"its certificate is refused ({error.verify_message}): {advice}")
    reason = (error.reason or str(error)).lower().replace("_", " ")
    if "alert " in reason:
        return CertificateError(f"it refuses the certificate of this side ({reason.partition('alert ')[2]}): {advice}")
    return ProtocolError(f"TLS: {reason}")
