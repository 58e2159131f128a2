"""The messages with which gloo carries out a call.

Source: github.com/pytorch/gloo at 70dc360 (allreduce.cc, reduce.cc, transport/tcp/pair.cc and others).
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

import msgspec

from psgdsim.core.collectives.base import Group
from psgdsim.core.node import Job
from psgdsim.scripts.record import Op
from psgdsim.scripts.timing import backends
from psgdsim.scripts.timing.backends import Algorithm, Backend, Exchange

SEGMENT_NBYTES: Final = 2**20
"""The largest piece of a vector that gloo sums at once, `kMaxSegmentSize` [byte]."""

MAX_MEMBERS: Final = 16
"""A larger group's rings are timed in whole parts, because its segments would take too long to simulate."""


async def _give(it: Exchange, place: int, nbytes: int, tag: str, after: Job | None = None) -> None:
    """Send once the receiver has said that it is ready, as gloo does with every message."""
    await it.group.recv(place, f"{tag}?")
    if after is not None:
        await after.wait()
    await it.group.send(place, await it.vector(nbytes), tag)


async def _give_in_turn(it: Exchange, place: int, nbytes: int, tag: str, after: Job | None = None) -> None:
    """Like `_give`, but behind the segments of other calls, as on one connection.

    Simulated messages share a link instead of queueing. In a ring of two, the notifications travel behind the data, so
    a later call would delay them too, and the two directions would end up taking turns.
    """
    await it.group.recv(place, f"{tag}?")
    if after is not None:
        await after.wait()
    in_flight = it.in_flight.setdefault(it.group, {})
    earlier = [job for job, call in in_flight.items() if call != it.tag]

    async def send() -> None:
        for job in earlier:
            await job.wait()
        await it.group.send(place, await it.vector(nbytes), tag)

    sending = it.node.spawn(send())
    in_flight[sending] = it.tag
    await sending.wait()
    del in_flight[sending]


async def _take(it: Exchange, place: int, tag: str) -> None:
    await it.group.send(place, None, f"{tag}?")
    await it.group.recv(place, tag)


async def _pass_on(it: Exchange, direction: int, sizes: Sequence[tuple[int, int]], tag: str) -> None:
    """Send segments to one neighbour and receive from the other, two at a time, given both sizes of each [byte]."""
    dst, src = ((it.group.place + way) % it.group.size for way in (direction, -direction))
    give = _give_in_turn if dst == src else _give

    async def segment(i: int, after: Job | None = None) -> None:
        sent, received = sizes[i]
        giving = [give(it, dst, sent, f"{tag}{i}", after)] if sent else []
        await it.node.gather(*giving, *([_take(it, src, f"{tag}{i}")] if received else []))

    async def every_other(first: Job, start: int) -> None:
        await first.wait()
        for i in range(start, len(sizes), 2):
            await segment(i)

    # A connection carries one segment after the other, so in a long ring the two are out of step.
    is_long = len(sizes) > 2 * (it.group.size - 1)
    even = it.node.spawn(segment(0))
    odd = it.node.spawn(segment(1, even if is_long else None))
    await it.node.gather(every_other(even, 2), every_other(odd, 3))


def _round_up(number: float, multiple: int) -> int:
    return math.ceil(number / multiple) * multiple


def _segments(it: Exchange, nbytes: int | None = None) -> list[int]:
    """Return the sizes of a vector's segments, of which each member has two or more; by default they are even."""
    whole, size = it.call.nbytes, it.group.size
    num = _round_up(max(whole / (nbytes or SEGMENT_NBYTES), 2 * size), size)
    nbytes = nbytes or _round_up(whole / num, it.call.itemsize)
    return [min(nbytes, max(0, whole - i * nbytes)) for i in range(num)]


async def _backwards(it: Exchange, segments: Sequence[int], ahead: int, num: int, tag: str) -> None:
    """Pass `num` segments to the predecessor, beginning with those of the member `ahead` places on."""
    each = len(segments) // it.group.size
    first = (it.group.place + ahead) * each
    sizes = [(segments[i % len(segments)], segments[(i + each) % len(segments)]) for i in range(first, first + num)]
    await _pass_on(it, -1, sizes, f"{it.tag} {tag}")


async def _all_reduce(it: Exchange) -> None:
    segments = _segments(it)
    num = len(segments) - len(segments) // it.group.size
    await _backwards(it, segments, 1, num, "rs")
    await _backwards(it, segments, 0, num, "ag")


async def _all_gather(it: Exchange) -> None:
    halves = [it.part_nbytes // 2, it.part_nbytes - it.part_nbytes // 2]
    await _pass_on(it, 1, [(half, half) for half in halves] * (it.group.size - 1), f"{it.tag} ag")


async def _reduce(it: Exchange) -> None:
    """Sum around the ring, with all segments but two, and then send each part to the root."""
    size = it.group.size
    segments = _segments(it, _round_up(min(it.call.nbytes / (2 * size), SEGMENT_NBYTES), it.call.itemsize))
    await _backwards(it, segments, 1, len(segments) - 2, "rs")
    each = len(segments) // size
    await _to_root(it, [sum(segments[place * each :][:each]) for place in range(size)])


async def _broadcast(it: Exchange) -> None:
    """Send along a binomial tree; a member sends to all its children at once."""
    size = it.group.size
    own = (it.group.place - it.peer) % size
    if own:
        await _take(it, (it.group.place - 2 ** (own.bit_length() - 1)) % size, it.tag)
    distances = [2**bit for bit in range(own.bit_length(), size.bit_length()) if own + 2**bit < size]
    await it.node.gather(*(_give(it, (it.group.place + each) % size, it.call.nbytes, it.tag) for each in distances))


async def _to_root(it: Exchange, parts: Sequence[int]) -> None:
    """Send the root those parts that are not empty, given the size of each member's [byte]."""
    if it.group.place == it.peer:
        await it.node.gather(*(_take(it, place, it.tag) for place in it.others if parts[place]))
    elif parts[it.group.place]:
        await _give(it, it.peer, parts[it.group.place], it.tag)


async def _scatter(it: Exchange) -> None:
    if it.group.place == it.peer:
        await it.node.gather(*(_give(it, place, it.part_nbytes, it.tag) for place in it.others))
    else:
        await _take(it, it.peer, it.tag)


async def _all_to_all(it: Exchange) -> None:
    giving = (_give(it, place, it.call.parts[place], it.tag) for place in it.others)
    await it.node.gather(*giving, *(_take(it, place, it.tag) for place in it.others))


async def _barrier(it: Exchange) -> None:
    size, place = it.group.size, it.group.place
    for distance in (2**bit for bit in range((size - 1).bit_length())):
        tag = f"{it.tag} b{distance}"
        await it.node.gather(_give(it, (place + distance) % size, 0, tag), _take(it, (place - distance) % size, tag))


def _by_size(exact: Algorithm, rough: Algorithm) -> Algorithm:
    """Return an algorithm that runs `exact` in a small group and `rough` in a large one.

    `rough` first runs without data, which stands for gloo's ready notifications.
    """

    async def algorithm(it: Exchange) -> None:
        if it.group.size <= MAX_MEMBERS:
            await exact(it)
            return
        empty = msgspec.structs.replace(it.call, nbytes=0, parts=(0,) * len(it.call.parts))
        await rough(replace(it, call=empty, tag=f"{it.tag}?"))
        await rough(it)

    return algorithm


def gloo() -> Backend:
    """Return gloo, as PyTorch uses it: with two threads for each group, and an all-reduce for a reduce-scatter."""
    in_flight: dict[Group, dict[Job, str]] = {}

    def ring(exact: Algorithm, rough: Algorithm) -> Algorithm:
        return _by_size(lambda it: exact(replace(it, in_flight=in_flight)), rough)

    all_reduce = ring(_all_reduce, backends.ring_all_reduce)
    algorithms: dict[Op, Algorithm] = {
        "all_reduce": all_reduce,
        "barrier": _barrier,
        "all_gather": ring(_all_gather, backends.ring_all_gather),
        "reduce_scatter": all_reduce,
        "broadcast": _broadcast,
        "reduce": ring(_reduce, backends.ring_reduce),
        "all_to_all": _by_size(_all_to_all, backends.all_to_all),
        "gather": lambda it: _to_root(it, [it.part_nbytes] * it.group.size),
        "scatter": _scatter,
        "send": lambda it: _give(it, it.peer, it.call.nbytes, it.tag),
        "recv": lambda it: _take(it, it.peer, it.tag),
    }
    return Backend(algorithms, has_streams=False, num_at_once=2)
