"""The messages with which NCCL carries out a call.

Source: Hu et al., "Demystifying NCCL", arXiv 2507.04786, sections IV and V.
"""

from __future__ import annotations

import math
from dataclasses import replace
from functools import partial
from typing import Final

import msgspec

from psgdsim.core import collectives
from psgdsim.core.fast_paths import Pattern
from psgdsim.scripts.record import Op
from psgdsim.scripts.timing import backends
from psgdsim.scripts.timing.backends import Algorithm, Backend, Exchange

BUFFER_NBYTES: Final = 4 * 2**20
"""The default of `NCCL_BUFFSIZE`; a larger message leaves only once its receiver asks for it [byte]."""

PIECE_NBYTES: Final = BUFFER_NBYTES // 8
"""By default, the most that a member of a chain holds before it forwards it: one slot of the buffer [byte]."""

MIN_PIECES: Final = 32
"""A smaller vector has smaller pieces, as NCCL spreads it over its channels."""

MAX_CHAINED: Final = 32
"""Among more ranks that are all alike, chains count as rings, so that one rank can stand for all."""


def nccl(chunk: float | None, *, is_fluid: bool) -> Backend:
    """Return NCCL, whose rings are those of `all_reduce` and of `shard`.

    Args:
        chunk: the amount that a ring forwards at once [byte]; None for whole parts.
        is_fluid: whether the network lets a ring's parts count as one long message, which is simulated faster.
    """
    around = partial(_once_around, chunk or math.inf) if is_fluid else backends.ring_all_gather
    algorithms: dict[Op, Algorithm] = {
        "all_reduce": partial(_all_reduce, chunk),
        "barrier": partial(_all_reduce, chunk),
        "all_gather": around,
        "reduce_scatter": around,
        "broadcast": partial(_along_chain, chunk, around),
        "reduce": partial(_along_chain, chunk, around),
        "all_to_all": backends.all_to_all,
        "gather": backends.gather,
        "scatter": backends.scatter,
        "send": _send,
        "recv": _recv,
    }
    return Backend(algorithms, has_streams=True, num_at_once=1)


async def _all_reduce(chunk: float | None, it: Exchange) -> None:
    """Sum around a ring, but along a tree if there are fewer elements than members, as for a loss or a norm."""
    if it.call.nbytes < it.call.itemsize * it.group.size:
        await collectives.tree_all_reduce(it.node, await it.vector(), tag=it.tag, ranks=it.group.ranks)
    elif chunk is None:
        await backends.ring_all_reduce(it)
    else:
        await _in_chunks(Pattern.RING_ALL_REDUCE, chunk, it)


async def _once_around(chunk: float, it: Exchange) -> None:
    """Pass a vector around the ring; each link carries it once, except for one member's part."""
    await _in_chunks(Pattern.RING_PASS, chunk, it)


async def _along_chain(chunk: float | None, around: Algorithm, it: Exchange) -> None:
    """Pass the whole vector from member to member in a pipeline: from the root of a broadcast, to that of a reduce."""
    size, nbytes = it.group.size, it.call.nbytes
    if it.is_even and it.node.world_size > MAX_CHAINED:
        whole = size * it.call.itemsize * math.ceil(nbytes / it.call.itemsize / (size - 1))  # a link carries `nbytes`
        await around(replace(it, call=msgspec.structs.replace(it.call, nbytes=whole)))
        return
    position = (it.group.place - it.peer - (it.call.op == "reduce")) % size
    src = (it.group.place - 1) % size if position else None
    dst = (it.group.place + 1) % size if position < size - 1 else None
    piece = int(min(chunk or PIECE_NBYTES, nbytes / MIN_PIECES))
    await _forward(it, src, dst, [piece, nbytes - 2 * piece, piece] if size > 2 and piece > MIN_PIECES else [nbytes])


async def _forward(it: Exchange, src: int | None, dst: int | None, sizes: list[int]) -> None:
    """Forward the first and the last part once they are here; those between flow through meanwhile."""
    tags = [f"{it.tag} {i}" for i in range(len(sizes))]
    due = {0: tags[:1], len(sizes) - 1: tags[1:] or tags}
    for i, (tag, nbytes) in enumerate(zip(tags, sizes, strict=True)):
        if src is not None:
            for awaited in due.get(i, ()):
                await it.group.recv(src, awaited)
        if dst is not None:
            await it.group.send(dst, await it.vector(nbytes), tag)


async def _in_chunks(pattern: Pattern, chunk: float, it: Exchange) -> None:
    ring = it.group.shortcut(pattern, await it.vector(), it.tag, chunk)
    assert ring is not None
    await ring


async def _send(it: Exchange) -> None:
    if it.call.nbytes > BUFFER_NBYTES:
        await it.group.recv(it.peer, f"{it.tag}?")
    await it.group.send(it.peer, await it.vector(), it.tag)


async def _recv(it: Exchange) -> None:
    if it.call.nbytes > BUFFER_NBYTES:
        await it.group.send(it.peer, None, f"{it.tag}?")
    await it.group.recv(it.peer, it.tag)
