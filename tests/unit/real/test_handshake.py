"""real.net.handshake: only those who know the secret get in, and both sides must."""

from __future__ import annotations

import asyncio

import pytest
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes

from psgdsim.base.errors import ProtocolError
from psgdsim.real.net import handshake
from psgdsim.real.net.handshake import (
    ConnectionRole,
    HandshakeAcceptor,
    HandshakeInitiator,
    IdentityClaim,
    ProtectionLevel,
)
from psgdsim.real.net.seal import RECORD_NBYTES, BrokenSeal, TokenSeal


def shake(accepting: bytes, initiating: bytes):
    acceptor, initiator = (
        HandshakeAcceptor(accepting),
        HandshakeInitiator(initiating, IdentityClaim(ConnectionRole.PEER, 3)),
    )
    accepted, verdict, reason = acceptor.check(initiator.answer(acceptor.greeting))
    return accepted, verdict, reason, initiator


def test_both_sides_accept_the_same_secret():
    claim, verdict, reason, initiator = shake(b"secret", b"secret")
    assert (claim, reason) == (IdentityClaim(ConnectionRole.PEER, 3), "")
    initiator.finish(verdict)


def test_a_wrong_secret_is_refused_and_the_reason_told():
    claim, verdict, reason, initiator = shake(b"secret", b"guess")
    assert (claim, reason) == (None, "wrong token")
    with pytest.raises(ProtocolError, match="wrong token: set PSGDSIM_TOKEN"):
        initiator.finish(verdict)


def test_an_acceptor_that_only_pretends_is_found_out():
    *_, initiator = shake(b"secret", b"secret")
    with pytest.raises(ProtocolError, match="wrong token"):
        initiator.finish(b"\0" + bytes(32))


def test_a_recorded_claim_proves_nothing_to_another_acceptor():
    acceptor, initiator = (
        HandshakeAcceptor(b"secret"),
        HandshakeInitiator(b"secret", IdentityClaim(ConnectionRole.WORKER)),
    )
    claim = initiator.answer(acceptor.greeting)
    assert acceptor.check(claim)[0] == IdentityClaim(ConnectionRole.WORKER)
    assert HandshakeAcceptor(b"secret").check(claim)[0] is None


def test_a_reflected_proof_proves_nothing():
    acceptor, initiator = (
        HandshakeAcceptor(b"secret"),
        HandshakeInitiator(b"secret", IdentityClaim(ConnectionRole.WORKER)),
    )
    claim = initiator.answer(acceptor.greeting)
    with pytest.raises(ProtocolError, match="wrong token"):
        initiator.finish(b"\0" + claim[-32:])


def test_role_and_rank_are_part_of_the_proof():
    acceptor, initiator = (
        HandshakeAcceptor(b"secret"),
        HandshakeInitiator(b"secret", IdentityClaim(ConnectionRole.PEER, 1)),
    )
    claim = bytearray(initiator.answer(acceptor.greeting))
    claim[43] ^= 2
    assert acceptor.check(bytes(claim))[0] is None


def test_another_version_is_refused_with_both_versions_named(monkeypatch):
    ours = handshake.PROTOCOL_VERSION
    acceptor, initiator = HandshakeAcceptor(b""), HandshakeInitiator(b"", IdentityClaim(ConnectionRole.WORKER))
    claim = bytearray(initiator.answer(acceptor.greeting))
    claim[8:10] = (7).to_bytes(2, "little")
    _, verdict, reason = acceptor.check(bytes(claim))
    assert reason == f"it speaks protocol version 7, this side {ours}"
    monkeypatch.setattr(handshake, "PROTOCOL_VERSION", 7)
    with pytest.raises(ProtocolError, match=f"protocol version {ours}, this side 7"):
        initiator.finish(verdict)
    with pytest.raises(ProtocolError, match=f"protocol version {ours}, this side 7"):
        initiator.answer(acceptor.greeting)


def test_other_protocols_are_told_apart():
    assert HandshakeAcceptor(b"").check(b"GET / HTTP/1.1\r\n".ljust(handshake.CLAIM_NBYTES)) == (
        None,
        b"",
        "it does not speak psgdsim's protocol",
    )
    with pytest.raises(ProtocolError, match="does not speak psgdsim's protocol"):
        HandshakeInitiator(b"", IdentityClaim(ConnectionRole.WORKER)).answer(
            b"SSH-2.0-x".ljust(handshake.GREETING_NBYTES)
        )


def test_the_claim_fits_what_may_be_read_before_authentication():
    assert handshake.CLAIM_NBYTES <= 512


def seals(accepting=ProtectionLevel.TOKEN, initiating=ProtectionLevel.TOKEN, secret=b"secret"):
    acceptor, initiator = (
        HandshakeAcceptor(secret, accepting),
        HandshakeInitiator(secret, IdentityClaim(ConnectionRole.WORKER), initiating),
    )
    initiator.finish(acceptor.check(initiator.answer(acceptor.greeting))[1])
    return acceptor.seal, initiator.seal


class Memory:
    """A pipe that delivers what it was sent."""

    def __init__(self, data=b""):
        self.data = bytearray(data)

    async def send(self, data):
        self.data += data

    async def fill(self, view):
        view[:] = self.data[: len(view)]
        del self.data[: len(view)]


def wrap(seal, data):
    pipe = Memory()
    asyncio.run(seal.send(pipe, memoryview(data)))
    return pipe.data


def unwrap(seal, records):
    pipe = Memory(records)
    found = b""
    while pipe.data:
        found += asyncio.run(seal.receive(pipe, memoryview(b"")))
    return found


def test_messages_are_sealed_if_either_side_asks_for_it():
    assert seals(ProtectionLevel.NONE, ProtectionLevel.NONE) == (None, None)
    for one, other in (seals(accepting=ProtectionLevel.NONE), seals(initiating=ProtectionLevel.NONE)):
        assert unwrap(other, wrap(one, b"there")) == b"there"
        assert unwrap(one, wrap(other, b"and ") + wrap(other, b"back")) == b"and back"


@pytest.mark.parametrize("nbytes", [5, RECORD_NBYTES])
def test_a_tag_is_the_gmac_of_the_data_with_the_records_number_as_nonce(nbytes):
    key = bytes(range(32))
    data = b"x" * nbytes
    seal = TokenSeal(key, bytes(32))
    for number in (1, 2):
        gmac = Cipher(algorithms.AES(key), modes.GCM(number.to_bytes(12))).encryptor()
        gmac.authenticate_additional_data(data)
        gmac.finalize()
        assert wrap(seal, data) == nbytes.to_bytes(4) + gmac.tag + data


def test_a_record_that_fits_is_received_in_place():
    one, other = seals()
    room = bytearray(RECORD_NBYTES)
    received = asyncio.run(other.receive(Memory(wrap(one, b"x" * RECORD_NBYTES)), memoryview(room)))
    assert received.obj is room
    assert room == b"x" * RECORD_NBYTES


def test_the_protection_is_part_of_the_proof():
    acceptor, initiator = (
        HandshakeAcceptor(b"secret", ProtectionLevel.TOKEN),
        HandshakeInitiator(b"secret", IdentityClaim(ConnectionRole.WORKER)),
    )
    assert acceptor.check(initiator.answer(acceptor.greeting[:-1] + bytes([ProtectionLevel.NONE])))[0] is None


def test_nobody_joins_another_machine_without_a_token():
    with pytest.raises(ProtocolError, match="no token, and it is another machine"):
        seals(accepting=ProtectionLevel.NONE, secret=b"")


@pytest.mark.parametrize("fault", ["repeated", "left out", "reflected", "of another connection", "too long"])
def test_a_record_is_valid_only_in_its_place(fault):
    one, other = seals()
    first, second = wrap(one, b"first"), wrap(one, b"second")
    received = {
        "repeated": first + first,
        "left out": second,
        "reflected": wrap(other, b"first"),
        "of another connection": wrap(seals()[0], b"first"),
        "too long": (RECORD_NBYTES + 1).to_bytes(4) + bytes(16),
    }
    with pytest.raises(BrokenSeal, match="changed on its way"):
        unwrap(other, received[fault])
