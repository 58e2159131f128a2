"""TLS 1.3 with a certificate on both sides, by Python's `ssl`.

Any holder of a certificate from the group's authority is trusted. The authority is the one in `CERTS_VARIABLE`, or else
follows from the token (see `handshake`). Host names are not checked, because ranks find each other by addresses,
which tunnels and gateways change.
"""

from __future__ import annotations

import asyncio
import os
import ssl
from pathlib import Path
from typing import TYPE_CHECKING, Final

from psgdsim.base.errors import ProtocolError
from psgdsim.real.net.pipe import Buffer, SocketPipe

if TYPE_CHECKING:
    from psgdsim.scenario.cluster.hosts import Host

CERTS_VARIABLE: Final = "PSGDSIM_CERTS"
"""Names the environment variable with the folder that has this machine's `CERT_FILES`."""

CERT_FILES: Final = ("ca.pem", "cert.pem", "key.pem")
"""The authority's certificate, the machine's, and the machine's key."""

MAX_HANDSHAKE_NBYTES: Final = 2**15
"""The maximum number of bytes that a peer may send before authentication."""

_PART_NBYTES: Final = 2**18
"""The data that is encrypted or decrypted at once; it stays in the CPU's cache."""


class CertificateError(ProtocolError):
    """The certificates of one side are missing, damaged or refused."""


class TlsRecordError(Exception):
    """The received data is not authentic, or the peer has ended TLS."""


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
    expected = f"{CERTS_VARIABLE}={folder}: expected a folder with {', '.join(CERT_FILES)}, as `psgdsim certs` makes it"
    if missing := [name for name in CERT_FILES if not os.access(folder / name, os.R_OK)]:
        raise CertificateError(f"{expected}; cannot read {missing[0]}")
    try:
        return read_context(folder, is_acceptor=is_acceptor)
    except OSError:
        raise CertificateError(
            f"{expected}; one is damaged, has a password, or does not belong to the others"
        ) from None


def read_context(folder: Path, *, is_acceptor: bool) -> ssl.SSLContext:
    """Return an SSL context with the `CERT_FILES` of a folder; raise `OSError` if they cannot be used."""
    authority, certificate, key = (folder / name for name in CERT_FILES)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if is_acceptor else ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False
    context.verify_mode = ssl.CERT_REQUIRED
    if is_acceptor:
        context.num_tickets = 0
    context.load_verify_locations(authority)
    context.load_cert_chain(certificate, key, password="")  # otherwise OpenSSL prompts, possibly unattended
    return context


def has_certificates() -> bool:
    """Whether the environment names certificates for this process."""
    return _certs_folder() is not None


def with_certificates(host: Host) -> Host:
    """Return a host whose certificate folder defaults to the path used on this machine."""
    folder = _certs_folder()
    if folder is None:
        return host
    return host.model_copy(update={"environment": {CERTS_VARIABLE: str(folder.absolute()), **host.environment}})


class TlsSession:
    """One end of an encrypted connection; failures of the socket raise `OSError`."""

    def __init__(self, pipe: SocketPipe, context: ssl.SSLContext) -> None:
        self._pipe = pipe
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._received = memoryview(bytearray(_PART_NBYTES))
        is_acceptor = context.protocol == ssl.PROTOCOL_TLS_SERVER
        self._ssl = context.wrap_bio(self._incoming, self._outgoing, server_side=is_acceptor)

    async def shake_hands(self) -> int:
        """Exchange certificates; return the number of bytes sent.

        Raises:
            ProtocolError: one side does not accept the other's certificate.
        """
        sent_nbytes = 0
        allowed_nbytes = MAX_HANDSHAKE_NBYTES
        while True:
            try:
                is_complete = self._advance_handshake()
            finally:  # a refusal is sent, too
                sent_nbytes += await self._send_records()
            if is_complete:
                return sent_nbytes
            if not allowed_nbytes:
                raise ProtocolError(f"expected a certificate within {MAX_HANDSHAKE_NBYTES} bytes")
            allowed_nbytes -= await self._receive_records(allowed_nbytes)

    def _advance_handshake(self) -> bool:
        """Process the handshake data that has arrived; return whether the handshake is complete."""
        try:
            self._ssl.do_handshake()
        except ssl.SSLWantReadError:
            return False
        except ssl.SSLError as error:
            raise _explain_ssl_error(error) from None
        return True

    async def send(self, data: Buffer) -> int:
        """Encrypt and send data; return the number of bytes that TLS has added."""
        view = memoryview(data)
        sent_nbytes = 0
        for start in range(0, len(view), _PART_NBYTES):
            if start:
                await asyncio.sleep(0)  # encrypting takes time, in which nothing is read
            self._ssl.write(view[start : start + _PART_NBYTES])
            sent_nbytes += await self._send_records()
        return sent_nbytes - len(view)

    async def receive_into(self, view: memoryview) -> int:
        """Wait for data, and decrypt the available bytes into `view`; return the byte count.

        Raises:
            TlsRecordError: the data is not authentic.
        """
        while not (count := self._decrypt_into(view)):
            await self._receive_records(_PART_NBYTES)
        return count

    async def _send_records(self) -> int:
        records = self._outgoing.read()
        await self._pipe.send(records)
        return len(records)

    async def _receive_records(self, max_nbytes: int) -> int:
        count = await self._pipe.receive_into(self._received[:max_nbytes])
        return self._incoming.write(self._received[:count])

    def _decrypt_into(self, view: memoryview) -> int:
        """Decrypt the records that are complete, as far as they fit; OpenSSL keeps the rest."""
        total = 0
        try:
            while rest := view[total : total + _PART_NBYTES]:
                count: int = self._ssl.read(len(rest), rest)  # type: ignore[assignment]
                if not count:
                    raise TlsRecordError("it has ended TLS")
                total += count
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLError as error:
            # Versions of OpenSSL give different reasons for a record that fails its check, or none.
            if "ALERT" in (error.reason or ""):
                raise TlsRecordError(_explain_ssl_error(error)) from None
            raise TlsRecordError("a message was changed on its way, or is not from that process") from None
        return total


def _explain_ssl_error(error: ssl.SSLError) -> ProtocolError:
    if has_certificates():
        advice = f"{CERTS_VARIABLE} has to name valid certificates of one authority on both sides"
    else:  # both sides have just proved the token, from which their certificates follow
        advice = "a third party has interfered with the connection"
    if isinstance(error, ssl.SSLCertVerificationError):
        return CertificateError(f"its certificate is refused ({error.verify_message}): {advice}")
    reason = (error.reason or str(error)).lower().replace("_", " ")
    if "alert " in reason:
        return CertificateError(f"it refuses the certificate of this side ({reason.partition('alert ')[2]}): {advice}")
    return ProtocolError(f"TLS: {reason}")
