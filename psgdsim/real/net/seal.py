"""Record authentication: any modified, replayed, reordered or injected record is detected.

With a token, a record is

    length (4 bytes), tag (16 bytes), data

The tag is the AES-256-GMAC of the data, with the record's number as the nonce (NIST SP 800-38D, section 8.2.1), under a
separate key for each connection and direction. With certificates, TLS records are used (see `tls`).
"""

from __future__ import annotations

import asyncio
import hmac
import itertools
import struct
from collections.abc import Sequence
from typing import Final, Protocol

from psgdsim.base.errors import ProtocolError
from psgdsim.real.net.pipe import SocketPipe

RECORD_NBYTES: Final = 2**20
"""The most data in one record."""

BATCH_NBYTES: Final = 16 * RECORD_NBYTES
"""The tags of this much data are computed at once; passing work to a thread takes as long as the tag of one record."""

_RECORD_HEADER: Final = struct.Struct(">I16s")
_NONCE_NBYTES: Final = 12
_JOINED_NBYTES: Final = 2**16
"""A smaller record is concatenated with the header, which saves a packet."""

TAMPERED_MESSAGE: Final = "a message was changed on its way, or is not from that process"


class CertificateError(ProtocolError):
    """The certificates of one side are missing, damaged or refused."""


class BrokenSeal(Exception):
    """The received data is not authentic, or the peer is not trusted."""


class ConnectionSeal(Protocol):
    """One end of a protected connection."""

    async def send(self, pipe: SocketPipe, data: memoryview) -> int:
        """Send data; return the number of bytes that the seal has added."""

    async def receive(self, pipe: SocketPipe, room: memoryview) -> memoryview:
        """Return the next authentic data: the start of `room` if received there, or else a separate buffer.

        With room for several records, the call may wait for several records.

        Raises:
            BrokenSeal: the data is not authentic.
        """


class TokenSeal:
    """Authenticates outgoing records with `send_key` and incoming with `receive_key`, without encryption.

    Large data is neither copied, nor checked in the event loop.
    """

    def __init__(self, send_key: bytes, receive_key: bytes) -> None:
        self._send_tags = _TagSequence(send_key)
        self._receive_tags = _TagSequence(receive_key)

    async def send(self, pipe: SocketPipe, data: memoryview) -> int:
        """Send the next records."""
        added = 0
        for batch in split_buffer(data, BATCH_NBYTES):
            records = split_buffer(batch, RECORD_NBYTES)
            for record, tag in zip(records, await self._send_tags.next(records), strict=True):
                head = _RECORD_HEADER.pack(len(record), tag)
                for part in (head, record) if len(record) > _JOINED_NBYTES else (head + record,):
                    await pipe.send(part)
                added += len(head)
        return added

    async def receive(self, pipe: SocketPipe, room: memoryview) -> memoryview:
        """Return the data of the next records."""
        tag, record = await _next_record(pipe, room)
        tags = [tag]
        records = [record]
        count = len(record)
        while count + RECORD_NBYTES <= min(len(room), BATCH_NBYTES):
            tag, record = await _next_record(pipe, room[count:])
            tags.append(tag)
            records.append(record)
            count += len(record)
        if not hmac.compare_digest(b"".join(tags), b"".join(await self._receive_tags.next(records))):
            raise BrokenSeal(TAMPERED_MESSAGE)
        return room[:count] if count <= len(room) else record


def split_buffer(data: memoryview, nbytes: int) -> list[memoryview]:
    """Split `data` into consecutive views of at most `nbytes` bytes."""
    return [data[start : start + nbytes] for start in range(0, len(data), nbytes)]


async def _next_record(pipe: SocketPipe, room: memoryview) -> tuple[bytes, memoryview]:
    """Return a record's tag and unchecked data; data that fits is placed at the start of `room`."""
    head = bytearray(_RECORD_HEADER.size)
    await pipe.fill(memoryview(head))
    length, tag = _RECORD_HEADER.unpack(head)
    if not 0 < length <= RECORD_NBYTES:
        raise BrokenSeal(TAMPERED_MESSAGE)
    record = room[:length] if length <= len(room) else memoryview(bytearray(length))
    await pipe.fill(record)
    return tag, record


class _TagSequence:
    """The sequence of record tags for one direction."""

    def __init__(self, key: bytes) -> None:
        from cryptography.hazmat.primitives.ciphers.aead import AESGCM  # a run on one machine needs no seal

        self._cipher = AESGCM(key)
        self._nonces = (number.to_bytes(_NONCE_NBYTES) for number in itertools.count(1))

    async def next(self, records: Sequence[memoryview]) -> list[bytes]:
        """Return the tags of the next records: GMAC is GCM with nothing to encrypt."""
        pairs = [(next(self._nonces), record) for record in records]

        def tags() -> list[bytes]:
            return [self._cipher.encrypt(nonce, b"", record) for nonce, record in pairs]

        return tags() if len(records) == 1 else await asyncio.to_thread(tags)
