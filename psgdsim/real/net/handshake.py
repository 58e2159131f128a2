"""The first bytes of every connection: both sides prove that they know the secret before anything else.

Pure state, no input or output. The side that accepted speaks first:

    greeting   magic, version, nonce, route, protection                           acceptor -> initiator
    claim      magic, version, nonce, protection, role, rank, incarnation, proof  initiator -> acceptor
    verdict    status, proof                                                      acceptor -> initiator

A proof is the HMAC-SHA256, under the secret, of the side's name and of all preceding handshake data: a recorded
or reflected proof is worthless. The secret is empty only if both sides have certificates.

The stronger of the two protections applies; the proofs cover both, which prevents a downgrade attack. TLS with
certificates begins after the greeting. TLS with the token begins after the verdict, so that a stranger gets nothing
against which to test guesses. Its keys follow from the secret and the whole handshake, which ties them to the claim.

The route is a hash of the connection's two ends, as the acceptor sees them. If the initiator sees others, a tunnel or
a proxy lies between them, which may lead to another machine, or belong to another user.
"""

from __future__ import annotations

import enum
import hashlib
import hmac
import secrets
import struct
from dataclasses import astuple, dataclass
from typing import Final

from psgdsim.base.errors import ProtocolError
from psgdsim.real.net.tls import CertificateError
from psgdsim.real.net.token import WRONG_TOKEN_ADVICE

PROTOCOL_VERSION: Final = 8
"""The version of real mode's protocol, excluding payloads."""

_MAGIC = b"PSGDSIM?"
_NONCE_NBYTES = 16
_ROUTE_NBYTES = 15  # the greeting must keep its size, or a peer of another version would wait for the rest
_GREETING = struct.Struct(f"<8sH{_NONCE_NBYTES}s{_ROUTE_NBYTES}sB")
_CLAIM = struct.Struct(f"<8sH{_NONCE_NBYTES}sBBIH32s")
_VERDICT = struct.Struct("<B32s")

GREETING_NBYTES: Final = _GREETING.size
CLAIM_NBYTES: Final = _CLAIM.size
VERDICT_NBYTES: Final = _VERDICT.size

_ACCEPTED, _WRONG_SECRET, _WRONG_VERSION = range(3)


class ConnectionRole(enum.IntEnum):
    """The role that the initiator claims."""

    WORKER = 1
    RELAY = 2
    PEER = 3
    PROXY = 4


class ProtectionLevel(enum.IntEnum):
    """The protection that one side requests for all data after the handshake: none, or TLS with one of two keys."""

    NONE = 0
    TOKEN = 1
    CERTIFICATES = 2


@dataclass(frozen=True)
class IdentityClaim:
    """The initiator's identity, trusted once the proof is verified.

    Attributes:
        role: the claimed role.
        rank: the rank of a peer, the number of a proxied connection, or 0 otherwise.
        incarnation: 1 for the first process with this rank, and one more for each restart.
    """

    role: ConnectionRole
    rank: int = 0
    incarnation: int = 1


def _transcript_hmac(secret: bytes, side: bytes, transcript: bytes) -> bytes:
    return hmac.digest(secret, b"psgdsim " + side + b"\0" + transcript, "sha256")


def _session_secret(secret: bytes, transcript: bytes) -> bytes:
    return _transcript_hmac(secret, b"session", transcript)


def _route_digest(route: str) -> bytes:
    return hashlib.sha256(route.encode()).digest()[:_ROUTE_NBYTES]


class HandshakeAcceptor:
    """The accepting side.

    Args:
        secret: the secret that the initiator must know.
        route: names the connection's two ends, as this side sees them.
        protection: the weakest protection that this side accepts.

    Attributes:
        protection: once a claim is accepted, the protection that both sides have agreed on.
        session_secret: likewise, a secret of this connection that only its two sides know.
    """

    def __init__(self, secret: bytes, route: str, protection: ProtectionLevel) -> None:
        self._secret = secret
        self.protection = protection
        self.session_secret = b""
        nonce = secrets.token_bytes(_NONCE_NBYTES)
        self.greeting = _GREETING.pack(_MAGIC, PROTOCOL_VERSION, nonce, _route_digest(route), protection)
        """The first bytes to send."""

    def check(self, data: bytes) -> tuple[IdentityClaim | None, bytes, str]:
        """Verify a claim of `CLAIM_NBYTES` bytes.

        Returns:
            The claim, or None if refused; the verdict to send (empty if the peer speaks another protocol); and
            the reason for a refusal.
        """
        magic, version, _, protection, role, rank, incarnation, proof = _CLAIM.unpack(data)
        if magic != _MAGIC:
            return None, b"", "it does not speak psgdsim's protocol"
        if version != PROTOCOL_VERSION:
            verdict = _VERDICT.pack(_WRONG_VERSION, struct.pack("<H30x", PROTOCOL_VERSION))
            return None, verdict, f"it speaks protocol version {version}, this side {PROTOCOL_VERSION}"
        transcript = self.greeting + data[:-32]
        if not hmac.compare_digest(proof, _transcript_hmac(self._secret, b"initiator", transcript)):
            return None, _VERDICT.pack(_WRONG_SECRET, b""), "wrong token"
        if role not in set(ConnectionRole):
            return None, b"", f"unknown role {role}"
        if protection != ProtectionLevel.NONE:
            self.protection = max(self.protection, ProtectionLevel.TOKEN)  # for certificates it is too late
        self.session_secret = _session_secret(self._secret, transcript + proof)
        verdict = _VERDICT.pack(_ACCEPTED, _transcript_hmac(self._secret, b"acceptor", transcript + proof))
        return IdentityClaim(ConnectionRole(role), rank, incarnation), verdict, ""


class HandshakeInitiator:
    """The connecting side.

    Args:
        secret: the secret that the acceptor must also know.
        claim: who this side is.
        protection: the weakest protection that this side accepts.
        route: names the connection's two ends, as this side sees them. If the acceptor sees others, TLS is used.
            None accepts any route.

    Attributes:
        protection: after `finish`, the protection that both sides have agreed on.
        session_secret: likewise, a secret of this connection that only its two sides know.
    """

    def __init__(self, secret: bytes, claim: IdentityClaim, protection: ProtectionLevel, route: str | None) -> None:
        self._secret = secret
        self._claim = claim
        self._route = route
        self.protection = protection
        self.session_secret = b""
        self._transcript = b""

    def answer(self, greeting: bytes) -> bytes:
        """Return the claim to send.

        Raises:
            ProtocolError: the acceptor speaks something else or another version, or the sides cannot trust each other.
        """
        magic, version, _, route, protection = _GREETING.unpack(greeting)
        if magic != _MAGIC:
            raise ProtocolError("what listens there does not speak psgdsim's protocol")
        if version != PROTOCOL_VERSION:
            raise ProtocolError(_version_mismatch(version))
        self._negotiate_protection(protection, route)
        nonce = secrets.token_bytes(_NONCE_NBYTES)
        claim = _CLAIM.pack(_MAGIC, PROTOCOL_VERSION, nonce, self.protection, *astuple(self._claim), b"")[:-32]
        proof = _transcript_hmac(self._secret, b"initiator", greeting + claim)
        self._transcript = greeting + claim + proof
        return claim + proof

    def _negotiate_protection(self, requested: int, route: bytes) -> None:
        if requested not in set(ProtectionLevel):
            raise ProtocolError(f"it asks for an unknown protection, {requested}")
        asks_for_certificates = requested == ProtectionLevel.CERTIFICATES
        if asks_for_certificates != (self.protection == ProtectionLevel.CERTIFICATES):
            who = "it asks" if asks_for_certificates else "only this side asks"
            raise CertificateError(f"{who} for certificates: set PSGDSIM_CERTS on both sides, or on neither")
        self.protection = max(self.protection, ProtectionLevel(requested))
        if self._route is not None and route != _route_digest(self._route):
            self.protection = max(self.protection, ProtectionLevel.TOKEN)

    def finish(self, verdict: bytes) -> None:
        """Check the acceptor's verdict.

        Raises:
            ProtocolError: refused, or the acceptor does not know the secret.
        """
        status, proof = _VERDICT.unpack(verdict)
        if status == _WRONG_VERSION:
            raise ProtocolError(_version_mismatch(struct.unpack_from("<H", proof)[0]))
        expected = _transcript_hmac(self._secret, b"acceptor", self._transcript)
        if status != _ACCEPTED or not hmac.compare_digest(proof, expected):
            raise ProtocolError(f"wrong token: {WRONG_TOKEN_ADVICE}")
        self.session_secret = _session_secret(self._secret, self._transcript)


def _version_mismatch(version: int) -> str:
    return f"it speaks protocol version {version}, this side {PROTOCOL_VERSION}: install the same psgdsim on both"
