"""real.net.handshake: only those who know the secret get in, and both sides must."""

from __future__ import annotations

import contextlib

import pytest

from psgdsim.base.errors import ProtocolError
from psgdsim.real.net import handshake
from psgdsim.real.net.handshake import (
    ConnectionRole,
    HandshakeAcceptor,
    HandshakeInitiator,
    IdentityClaim,
    ProtectionLevel,
)

NONE, TOKEN = ProtectionLevel.NONE, ProtectionLevel.TOKEN


def make_acceptor(secret=b"secret", protection=NONE):
    return HandshakeAcceptor(secret, "a route", protection)


def make_initiator(secret=b"secret", protection=NONE, route="a route"):
    return HandshakeInitiator(secret, IdentityClaim(ConnectionRole.PEER, 3), protection, route)


def shake(accepting: bytes, initiating: bytes):
    acceptor, initiator = make_acceptor(accepting), make_initiator(initiating)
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
    acceptor, initiator = make_acceptor(), make_initiator()
    claim = initiator.answer(acceptor.greeting)
    assert acceptor.check(claim)[0] == IdentityClaim(ConnectionRole.PEER, 3)
    assert make_acceptor().check(claim)[0] is None


def test_a_reflected_proof_proves_nothing():
    acceptor, initiator = make_acceptor(), make_initiator()
    claim = initiator.answer(acceptor.greeting)
    with pytest.raises(ProtocolError, match="wrong token"):
        initiator.finish(b"\0" + claim[-32:])


def test_another_version_is_refused_with_both_versions_named(monkeypatch):
    ours = handshake.PROTOCOL_VERSION
    acceptor, initiator = make_acceptor(), make_initiator()
    claim = bytearray(initiator.answer(acceptor.greeting))
    claim[8:10] = (99).to_bytes(2, "little")
    _, verdict, reason = acceptor.check(bytes(claim))
    assert reason == f"it speaks protocol version 99, this side {ours}"
    monkeypatch.setattr(handshake, "PROTOCOL_VERSION", 99)
    with pytest.raises(ProtocolError, match=f"protocol version {ours}, this side 99"):
        initiator.finish(verdict)
    with pytest.raises(ProtocolError, match=f"protocol version {ours}, this side 99"):
        initiator.answer(acceptor.greeting)


def test_other_protocols_are_told_apart():
    assert make_acceptor().check(b"GET / HTTP/1.1\r\n".ljust(handshake.CLAIM_NBYTES)) == (
        None,
        b"",
        "it does not speak psgdsim's protocol",
    )
    with pytest.raises(ProtocolError, match="does not speak psgdsim's protocol"):
        make_initiator().answer(b"SSH-2.0-x".ljust(handshake.GREETING_NBYTES))


def test_the_claim_fits_what_may_be_read_before_authentication():
    assert handshake.CLAIM_NBYTES <= 512


def complete(acceptor, initiator):
    initiator.finish(acceptor.check(initiator.answer(acceptor.greeting))[1])
    return acceptor, initiator


@pytest.mark.parametrize(
    ("accepting", "initiating", "route", "agreed"),
    [
        (NONE, NONE, "a route", NONE),
        (TOKEN, NONE, "a route", TOKEN),
        (NONE, TOKEN, "a route", TOKEN),
        (NONE, NONE, "through a tunnel", TOKEN),
        (NONE, NONE, None, NONE),
    ],
)
def test_either_side_or_a_tunnel_makes_both_encrypt(accepting, initiating, route, agreed):
    sides = complete(make_acceptor(protection=accepting), make_initiator(protection=initiating, route=route))
    assert [side.protection for side in sides] == [agreed, agreed]


def test_no_byte_of_a_greeting_or_a_claim_can_be_changed():
    for position in range(handshake.GREETING_NBYTES):
        acceptor = make_acceptor(protection=TOKEN)
        changed = bytearray(acceptor.greeting)
        changed[position] ^= 1
        with contextlib.suppress(ProtocolError):
            assert acceptor.check(make_initiator().answer(bytes(changed)))[0] is None
    for position in range(handshake.CLAIM_NBYTES):
        acceptor = make_acceptor()
        changed = bytearray(make_initiator(protection=TOKEN).answer(acceptor.greeting))
        changed[position] ^= 1
        assert acceptor.check(bytes(changed))[0] is None


def test_each_connection_has_a_secret_of_its_own():
    first, second = (complete(make_acceptor(), make_initiator()) for _ in range(2))
    assert first[0].session_secret == first[1].session_secret != second[0].session_secret
    assert len(first[0].session_secret) == 32


def test_the_greeting_has_the_size_that_other_versions_read():
    assert handshake.GREETING_NBYTES == 42
