"""The messages with which gloo carries out a call.

Source: github.com/pytorch/gloo at 70dc360 (allreduce.cc, reduce.cc, transport/tcp/pair.cc and others).
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

import msgspec

from psgdsim.core.collectives.base import CollectiveGroup
from psgdsim.core.node import Job
from psgdsim.scripts.record import Op
from psgdsim.scripts.timing import backends
from psgdsim.scripts.timing.backends import CallAlgorithm, CallContext, CollectiveLibrary

SEGMENT_NBYTES: Final = 2**20
"""The largest piece of a vector that gloo sums at once, `kMaxSegmentSize` [byte]."""

MAX_EXACT_MEMBERS: Final = 16
"""A larger group's rings are timed in whole parts, because segments would take too long to simulate."""


async def _send(context: CallContext, place: int, nbytes: int, tag: str, after: Job | None = None) -> None:
    """Send after the receiver's ready notification, as gloo does with every message."""
    await context.group.recv(place, f"{tag}?")
    if after is not None:
        await after.wait()
    await context.group.send(place, await context.vector(nbytes), tag)


async def _send_in_turn(context: CallContext, place: int, nbytes: int, tag: str, after: Job | None = None) -> None:
    """Like `_send`, but behind the segments of other calls, as on one connection.

    Simulated messages share a link instead of queueing. In a ring of two, the notifications travel behind the data, so
    a later call would delay the notifications too, and the two directions would end up taking turns.
    """
    await context.group.recv(place, f"{tag}?")
    if after is not None:
        await after.wait()
    in_flight = context.in_flight.setdefault(context.group, {})
    earlier = [job for job, call in in_flight.items() if call != context.tag]

    async def send() -> None:
        for job in earlier:
            await job.wait()
        await context.group.send(place, await context.vector(nbytes), tag)

    sending = context.node.spawn(send())
    in_flight[sending] = context.tag
    await sending.wait()
    del in_flight[sending]


async def _recv(context: CallContext, place: int, tag: str) -> None:
    await context.group.send(place, None, f"{tag}?")
    await context.group.recv(place, tag)


async def _ring_exchange(context: CallContext, direction: int, sizes: Sequence[tuple[int, int]], tag: str) -> None:
    """Send segments to one neighbour and receive from the other, two at a time, given both sizes of each [byte]."""
    dst, src = ((context.group.place + shift) % context.group.size for shift in (direction, -direction))
    send = _send_in_turn if dst == src else _send

    async def segment(i: int, after: Job | None = None) -> None:
        sent, received = sizes[i]
        sends = [send(context, dst, sent, f"{tag}{i}", after)] if sent else []
        await context.node.gather(*sends, *([_recv(context, src, f"{tag}{i}")] if received else []))

    async def every_other(first: Job, start: int) -> None:
        await first.wait()
        for i in range(start, len(sizes), 2):
            await segment(i)

    # A connection carries one segment after the other, so in a long ring the two are out of step.
    is_long = len(sizes) > 2 * (context.group.size - 1)
    even = context.node.spawn(segment(0))
    odd = context.node.spawn(segment(1, even if is_long else None))
    await context.node.gather(every_other(even, 2), every_other(odd, 3))


def _round_up(number: float, multiple: int) -> int:
    return math.ceil(number / multiple) * multiple


def _segment_sizes(context: CallContext, nbytes: int | None = None) -> list[int]:
    """Return the sizes of a vector's segments, two or more per member; by default the split is even."""
    whole, size = context.call.nbytes, context.group.size
    num = _round_up(max(whole / (nbytes or SEGMENT_NBYTES), 2 * size), size)
    nbytes = nbytes or _round_up(whole / num, context.call.itemsize)
    return [min(nbytes, max(0, whole - i * nbytes)) for i in range(num)]


async def _pass_backwards(context: CallContext, segments: Sequence[int], ahead: int, num: int, tag: str) -> None:
    """Pass `num` segments to the predecessor, beginning with the segments of the member `ahead` places on."""
    per_member = len(segments) // context.group.size
    first = (context.group.place + ahead) * per_member
    sizes = [
        (segments[i % len(segments)], segments[(i + per_member) % len(segments)]) for i in range(first, first + num)
    ]
    await _ring_exchange(context, -1, sizes, f"{context.tag} {tag}")


async def _all_reduce(context: CallContext) -> None:
    segments = _segment_sizes(context)
    num = len(segments) - len(segments) // context.group.size
    await _pass_backwards(context, segments, 1, num, "rs")
    await _pass_backwards(context, segments, 0, num, "ag")


async def _all_gather(context: CallContext) -> None:
    halves = [context.part_nbytes // 2, context.part_nbytes - context.part_nbytes // 2]
    await _ring_exchange(context, 1, [(half, half) for half in halves] * (context.group.size - 1), f"{context.tag} ag")


async def _reduce(context: CallContext) -> None:
    """Sum around the ring, with all segments but two, and then send each part to the root."""
    size = context.group.size
    segments = _segment_sizes(
        context, _round_up(min(context.call.nbytes / (2 * size), SEGMENT_NBYTES), context.call.itemsize)
    )
    await _pass_backwards(context, segments, 1, len(segments) - 2, "rs")
    per_member = len(segments) // size
    await _gather_to_root(context, [sum(segments[place * per_member :][:per_member]) for place in range(size)])


async def _broadcast(context: CallContext) -> None:
    """Send along a binomial tree; a member sends to all its children at once."""
    size = context.group.size
    offset = (context.group.place - context.peer) % size
    if offset:
        await _recv(context, (context.group.place - 2 ** (offset.bit_length() - 1)) % size, context.tag)
    distances = [2**bit for bit in range(offset.bit_length(), size.bit_length()) if offset + 2**bit < size]
    await context.node.gather(
        *(
            _send(context, (context.group.place + distance) % size, context.call.nbytes, context.tag)
            for distance in distances
        )
    )


async def _gather_to_root(context: CallContext, parts: Sequence[int]) -> None:
    """Send the non-empty parts to the root, given the size of each member's part [byte]."""
    if context.group.place == context.peer:
        await context.node.gather(*(_recv(context, place, context.tag) for place in context.others if parts[place]))
    elif parts[context.group.place]:
        await _send(context, context.peer, parts[context.group.place], context.tag)


async def _scatter(context: CallContext) -> None:
    if context.group.place == context.peer:
        await context.node.gather(
            *(_send(context, place, context.part_nbytes, context.tag) for place in context.others)
        )
    else:
        await _recv(context, context.peer, context.tag)


async def _all_to_all(context: CallContext) -> None:
    sends = (_send(context, place, context.call.parts[place], context.tag) for place in context.others)
    await context.node.gather(*sends, *(_recv(context, place, context.tag) for place in context.others))


async def _barrier(context: CallContext) -> None:
    size, place = context.group.size, context.group.place
    for distance in (2**bit for bit in range((size - 1).bit_length())):
        tag = f"{context.tag} b{distance}"
        await context.node.gather(
            _send(context, (place + distance) % size, 0, tag), _recv(context, (place - distance) % size, tag)
        )


def _choose_by_group_size(exact: CallAlgorithm, rough: CallAlgorithm) -> CallAlgorithm:
    """Return an algorithm that runs `exact` in a small group and `rough` in a large one.

    `rough` first runs without data, which stands for gloo's ready notifications.
    """

    async def algorithm(context: CallContext) -> None:
        if context.group.size <= MAX_EXACT_MEMBERS:
            await exact(context)
            return
        empty = msgspec.structs.replace(context.call, nbytes=0, parts=(0,) * len(context.call.parts))
        await rough(replace(context, call=empty, tag=f"{context.tag}?"))
        await rough(context)

    return algorithm


def gloo_library() -> CollectiveLibrary:
    """Return gloo, as PyTorch uses it: with two threads for each group, and an all-reduce for a reduce-scatter."""
    in_flight: dict[CollectiveGroup, dict[Job, str]] = {}

    def ring(exact: CallAlgorithm, rough: CallAlgorithm) -> CallAlgorithm:
        return _choose_by_group_size(lambda context: exact(replace(context, in_flight=in_flight)), rough)

    all_reduce = ring(_all_reduce, backends.ring_all_reduce)
    algorithms: dict[Op, CallAlgorithm] = {
        "all_reduce": all_reduce,
        "barrier": _barrier,
        "all_gather": ring(_all_gather, backends.ring_all_gather),
        "reduce_scatter": all_reduce,
        "broadcast": _broadcast,
        "reduce": ring(_reduce, backends.ring_reduce),
        "all_to_all": _choose_by_group_size(_all_to_all, backends.all_to_all),
        "gather": lambda context: _gather_to_root(context, [context.part_nbytes] * context.group.size),
        "scatter": _scatter,
        "send": lambda context: _send(context, context.peer, context.call.nbytes, context.tag),
        "recv": lambda context: _recv(context, context.peer, context.tag),
    }
    return CollectiveLibrary(algorithms, has_streams=False, max_in_flight=2)
