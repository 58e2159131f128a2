"""The first bytes of every connection: both sides prove that they know the secret before anything else.

Pure state, no input or output. The side that accepted speaks first:

    greeting   magic, version, nonce, protection                                  acceptor -> initiator
    claim      magic, version, nonce, protection, role, rank, incarnation, proof  initiator -> acceptor
    verdict    status, proof                                                      acceptor -> initiator

A proof is the HMAC-SHA256, under the secret, of the side's name and of all preceding handshake data: a recorded
or reflected proof is worthless. An empty secret proves nothing; that is only for loopback and TLS.

The stronger of the two protections applies; the proofs cover both, which prevents a downgrade attack. TLS begins after
the greeting, a token's seal after the verdict.
"""

from __future__ import annotations

import enum
import hmac
import secrets
import struct
from dataclasses import astuple, dataclass
from typing import Final

from psgdsim.base.errors import ProtocolError
from psgdsim.real.net.seal import CertificateError, TokenSeal

PROTOCOL_VERSION: Final = 6
"""The version of real mode's protocol, excluding payloads."""

_MAGIC = b"PSGDSIM?"
_NONCE_NBYTES = 31
_GREETING = struct.Struct(f"<8sH{_NONCE_NBYTES}sB")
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
    """The protection that one side requests for all data after the handshake."""

    NONE = 0
    TOKEN = 1
    TLS = 2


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


def _make_seal(protection: int, secret: bytes, transcript: bytes, sides: tuple[bytes, bytes]) -> TokenSeal | None:
    """Return the seal of the first of two sides, if the token is to protect the connection."""
    if protection != ProtectionLevel.TOKEN:
        return None
    return TokenSeal(*(_transcript_hmac(secret, b"key of the " + side, transcript) for side in sides))


class HandshakeAcceptor:
    """The accepting side.

    Args:
        secret: the secret that the initiator must know.
        protection: the weakest protection that this side accepts.

    Attributes:
        seal: of this side, once a claim is accepted and if the token is to protect the connection.
    """

    def __init__(self, secret: bytes, protection: ProtectionLevel = ProtectionLevel.NONE) -> None:
        self._secret, self._protection = secret, protection
        self.seal: TokenSeal | None = None
        self.greeting = _GREETING.pack(_MAGIC, PROTOCOL_VERSION, secrets.token_bytes(_NONCE_NBYTES), protection)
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
        agreed = max(self._protection, min(protection, ProtectionLevel.TOKEN))  # for TLS it is too late
        self.seal = _make_seal(agreed, self._secret, transcript + proof, (b"acceptor", b"initiator"))
        verdict = _VERDICT.pack(_ACCEPTED, _transcript_hmac(self._secret, b"acceptor", transcript + proof))
        return IdentityClaim(ConnectionRole(role), rank, incarnation), verdict, ""


class HandshakeInitiator:
    """The connecting side.

    Args:
        secret: the secret that the acceptor must also know.
        claim: who this side is.
        protection: the weakest protection that this side accepts.

    Attributes:
        seal: this side's seal, set after the handshake if the token is to protect the connection.
    """

    def __init__(self, secret: bytes, claim: IdentityClaim, protection: ProtectionLevel = ProtectionLevel.NONE) -> None:
        self._secret = secret
        self._claim = claim
        self._protection = int(protection)
        self.seal: TokenSeal | None = None
        self._transcript = b""

    def answer(self, greeting: bytes) -> bytes:
        """Return the claim to send.

        Raises:
            ProtocolError: the acceptor speaks something else or another version, or the sides cannot trust each other.
        """
        magic, version, _, protection = _GREETING.unpack(greeting)
        if magic != _MAGIC:
            raise ProtocolError("what listens there does not speak psgdsim's protocol")
        if version != PROTOCOL_VERSION:
            raise ProtocolError(_version_mismatch(version))
        self._negotiate_protection(protection)
        nonce = secrets.token_bytes(_NONCE_NBYTES)
        claim = _CLAIM.pack(_MAGIC, PROTOCOL_VERSION, nonce, self._protection, *astuple(self._claim), b"")[:-32]
        proof = _transcript_hmac(self._secret, b"initiator", greeting + claim)
        self._transcript = greeting + claim + proof
        return claim + proof

    def _negotiate_protection(self, requested: int) -> None:
        if requested > ProtectionLevel.TLS:
            raise ProtocolError(f"it asks for an unknown protection, {requested}")
        if (requested == ProtectionLevel.TLS) != (self._protection == ProtectionLevel.TLS):
            who = "it asks" if requested == ProtectionLevel.TLS else "only this side asks"
            raise CertificateError(f"{who} for certificates: set PSGDSIM_CERTS on both sides, or on neither")
        self._protection = max(self._protection, requested)
        if self._protection == ProtectionLevel.TOKEN and not self._secret:
            raise ProtocolError("no token, and it is another machine: set PSGDSIM_TOKEN to the same text on both sides")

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
            raise ProtocolError("wrong token: set PSGDSIM_TOKEN to the same text on both sides")
        self.seal = _make_seal(self._protection, self._secret, self._transcript, (b"initiator", b"acceptor"))


def _version_mismatch(version: int) -> str:
    return f"it speaks protocol version {version}, this side {PROTOCOL_VERSION}: install the same psgdsim on both"
