"""The in-flight messages of a replay."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from typing import Any

from psgdsim.core import wire
from psgdsim.core.node import Message


class MessageStore:
    """Frames by sender, receiver and tag.

    Frames are matched by checksum, not by order: the real run may have lost frames with a process, and a multicast may
    have overtaken a send. Equal frames are interchangeable.
    """

    def __init__(self) -> None:
        self._frames: dict[tuple[int, int, str], list[bytes]] = {}

    def put(self, src: int, dsts: Iterable[int], tag: str, payload: Any) -> None:
        """Pack and send a payload, so that receivers get the same types as over TCP."""
        frame = wire.pack(payload, src=src, tag=tag)
        for dst in dsts:
            self._frames.setdefault((src, int(dst), tag), []).append(frame)

    def has_any(self, src: int, dst: int, tag: str) -> bool:
        """Whether a message with this sender, receiver and tag is in flight."""
        return (src, dst, tag) in self._frames

    def take(self, src: int, dst: int, tag: str, group: int, checksum: int) -> Message | None:
        """Take the message with this checksum and multicast group (0 for unicast); None if not yet sent."""
        frames = self._frames.get((src, dst, tag), [])
        frame = next((frame for frame in frames if _frame_checksum(frame, group) == checksum), None)
        if frame is None:
            return None
        frames.remove(frame)
        if not frames:
            del self._frames[src, dst, tag]
        return _unpack_message(frame)

    def unread(self, rank: int) -> list[Message]:
        """Return the messages that a rank has not received."""
        return [
            _unpack_message(frame) for (_, dst, _), frames in self._frames.items() if dst == rank for frame in frames
        ]


def _frame_checksum(frame: bytes, group: int) -> int:
    header = wire.parse_header(frame[: wire.HEADER_NBYTES], len(frame))
    if not group:
        return header.checksum
    return replace(header, group=group).compute_checksum(memoryview(frame)[wire.HEADER_NBYTES :])


def _unpack_message(frame: bytes) -> Message:
    header, payload = wire.unpack_frame(frame)
    return Message(header.src, header.tag, payload)
