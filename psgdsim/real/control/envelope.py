"""The encoding of messages: a u32 length followed by a msgpack map.

Anything else, a field too many included, is a `ProtocolError`; nothing is allocated for a length over the limit.
"""

from __future__ import annotations

import struct
from typing import Any, Final

import msgspec

from psgdsim.base.errors import ProtocolError
from psgdsim.real.control import messages

MAX_MESSAGE_NBYTES: Final = 2**20

LENGTH_NBYTES: Final = 4
_LENGTH = struct.Struct("<I")

_ENCODER = msgspec.msgpack.Encoder()
_DECODER: msgspec.msgpack.Decoder[Any] = msgspec.msgpack.Decoder(messages.AnyMessage)


def encode(message: messages.ControlMessage) -> bytes:
    """Return the encoded message with a length prefix.

    Raises:
        ProtocolError: the message is too large.
    """
    body = _ENCODER.encode(message)
    if len(body) > MAX_MESSAGE_NBYTES:
        name = type(message).__name__
        raise ProtocolError(f"control message {name} of {len(body)} bytes; at most {MAX_MESSAGE_NBYTES} fit")
    return _LENGTH.pack(len(body)) + body


def parse_length(data: bytes | bytearray) -> int:
    """Return the length that stands in front of a message.

    Raises:
        ProtocolError: over the limit.
    """
    length = int(_LENGTH.unpack(data)[0])
    if not 0 < length <= MAX_MESSAGE_NBYTES:
        raise ProtocolError(f"control message of {length} bytes; 1 to {MAX_MESSAGE_NBYTES} are accepted")
    return length


def decode(body: bytes | bytearray) -> messages.ControlMessage:
    """Return the message that the bytes hold.

    Raises:
        ProtocolError: not one of this module's messages.
    """
    try:
        message: messages.ControlMessage = _DECODER.decode(body)
    except (msgspec.MsgspecError, RecursionError, UnicodeDecodeError) as error:
        raise ProtocolError(f"control message: {error}") from None
    return message
