"""Outgoing frames and their metadata; large payloads are packed in a thread."""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Any, NamedTuple

from psgdsim.core import wire
from psgdsim.core.node import snapshot
from psgdsim.real import fingerprint
from psgdsim.real.net.connection import QueuedWrite, WriteData

_IN_THREAD_NBYTES = 2**24
"""Larger payloads are packed in a thread, so that the loop stays free."""

_FROM_DEVICE_NBYTES = 2**20
"""The same on an accelerator, where packing copies: at 10 GB/s this takes about as long as passing work to a thread."""


class PackedFrame(NamedTuple):
    """A packed payload, possibly as a future."""

    parts: WriteData
    tag: str
    nbytes: int
    payload_nbytes: int


class InFlightFrame(NamedTuple):
    """A frame that has been in a connection's queue since `start` [s]."""

    write: QueuedWrite
    frame: PackedFrame
    dst: int
    copies: int
    start: float


def pack(payload: Any, tag: str, *, src: int, group: int, phase: int) -> PackedFrame:
    """Pack a snapshot of a payload.

    Args:
        payload: the tree.
        tag: the message's tag.
        src: the sender's rank.
        group: the destination multicast group, 0 for none.
        phase: `WARM_UP` or `TRAINING`.
    """
    wire.check_tag(tag)
    nbytes, payload_nbytes = wire.nbytes(payload), wire.tensor_nbytes(payload)
    make = partial(wire.pack_parts, snapshot(payload), src=src, tag=tag, group=group, phase=phase)
    is_large = payload_nbytes > (_IN_THREAD_NBYTES if fingerprint.is_on_host() else _FROM_DEVICE_NBYTES)
    parts: WriteData = asyncio.get_running_loop().run_in_executor(None, make) if is_large else make()
    return PackedFrame(parts, tag, nbytes, payload_nbytes)
