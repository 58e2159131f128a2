"""The messages with which NCCL and gloo carry out a call.

Sources: Hu et al., "Demystifying NCCL", arXiv 2507.04786, sections IV and V; for gloo, its bytes at the socket.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Coroutine, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from psgdsim.base.lazy import jnp
from psgdsim.base.types import Array
from psgdsim.core import collectives
from psgdsim.core.collectives.base import Group
from psgdsim.core.collectives.direct import all_to_all
from psgdsim.core.fast_paths import Pattern
from psgdsim.core.node import Kernel, Node
from psgdsim.scripts.record import Call, Op

_DTYPES: Final = {1: "uint8", 2: "uint16", 4: "uint32"}
_ZEROS: Final = Kernel("zeros", lambda shape, dtype: jnp.zeros(shape, dtype), is_concurrent=True)  # noqa: PLW0108 - lazy


@dataclass(frozen=True)
class Exchange:
    """A call as one of its members makes it.

    Attributes:
        group: the members.
        call: the call.
        peer: the place of its root or other end.
        tag: the same on all members.
        is_even: whether all members are known to send equal parts.
    """

    group: Group
    call: Call
    peer: int
    tag: str
    is_even: bool

    @property
    def node(self) -> Node:
        """The member."""
        return self.group.node

    @property
    def part_nbytes(self) -> int:
        """The size of one member's part of the vector [byte]."""
        return self.call.nbytes // self.group.size

    @property
    def others(self) -> list[int]:
        """The places of the other members."""
        return [place for place in range(self.group.size) if place != self.group.place]

    async def vector(self, nbytes: int | None = None, rows: int | None = None) -> Array:
        """Return a vector without values, by default of the whole size [byte]; with `rows`, a stack of them."""
        nbytes = self.call.nbytes if nbytes is None else nbytes
        itemsize = math.gcd(self.call.itemsize, nbytes, max(_DTYPES))
        shape = (nbytes // itemsize,) if rows is None else (rows, nbytes // itemsize)
        return await self.node.compute(_ZEROS, shape, _DTYPES[itemsize])


Algorithm = Callable[[Exchange], Coroutine[Any, Any, Any]]


@dataclass(frozen=True)
class Backend:
    """A library of collectives.

    Attributes:
        algorithms: for each kind of call.
        has_streams: whether calls on other streams run beside the script; if not, all is in line.
        num_at_once: how many collectives of one group can be in flight.
    """

    algorithms: Mapping[Op, Algorithm]
    has_streams: bool
    num_at_once: int


# --- collectives --------------------------------------------------------------------------------------------------


async def _ring_all_reduce(it: Exchange) -> None:
    await collectives.ring_all_reduce(it.node, await it.vector(), tag=it.tag, ranks=it.group.ranks)


async def _ring_or_tree(it: Exchange) -> None:
    """Sum around a ring, but along a tree if there are fewer elements than members, as for a loss or a norm."""
    if it.call.nbytes >= it.call.itemsize * it.group.size:
        await _ring_all_reduce(it)
    else:
        await collectives.tree_all_reduce(it.node, await it.vector(), tag=it.tag, ranks=it.group.ranks)


async def _ring_all_gather(it: Exchange) -> None:
    await collectives.ring_all_gather(it.node, await it.vector(it.part_nbytes), tag=it.tag, ranks=it.group.ranks)


async def _once_around(it: Exchange) -> None:
    """Pass a vector around the ring in chunks; each link carries it once, except for one member's part."""
    passing = it.group.shortcut(Pattern.RING_PASS, await it.vector(), it.tag, math.inf)
    assert passing is not None
    await passing


async def _tree_broadcast(it: Exchange) -> None:
    ranks = it.group.ranks
    await collectives.broadcast(it.node, await it.vector(), tag=it.tag, root=ranks[it.peer], ranks=ranks)


async def _ring_reduce(it: Exchange) -> None:
    await collectives.ring_reduce_scatter(it.node, await it.vector(), tag=it.tag, ranks=it.group.ranks)
    await _gather(it)


async def _barrier(it: Exchange) -> None:
    await collectives.barrier(it.node, tag=it.tag, ranks=it.group.ranks)


async def _all_to_all(it: Exchange) -> None:
    parts: Sequence[int] = it.call.parts
    if it.is_even and (whole := it.group.shortcut(Pattern.SWAP_STACKED, await it.vector(parts[0], len(parts)), it.tag)):
        await whole
    else:
        await all_to_all(it.group, [await it.vector(nbytes) for nbytes in parts], it.tag)


async def _gather(it: Exchange) -> None:
    if it.group.place == it.peer:
        await it.node.gather(*(it.group.recv(place, it.tag) for place in it.others))
    else:
        await it.group.send(it.peer, await it.vector(it.part_nbytes), it.tag)


async def _scatter(it: Exchange) -> None:
    if it.group.place == it.peer:
        part = await it.vector(it.part_nbytes)
        await it.node.gather(*(it.group.send(place, part, it.tag) for place in it.others))
    else:
        await it.group.recv(it.peer, it.tag)


def _point_to_point(buffer_nbytes: int) -> dict[Op, Algorithm]:
    """Return `send` and `recv`; a message that exceeds the receiver's buffer leaves only once it is asked for."""

    async def send(it: Exchange) -> None:
        if it.call.nbytes > buffer_nbytes:
            await it.group.recv(it.peer, f"{it.tag}?")
        await it.group.send(it.peer, await it.vector(), it.tag)

    async def recv(it: Exchange) -> None:
        if it.call.nbytes > buffer_nbytes:
            await it.group.send(it.peer, None, f"{it.tag}?")
        await it.group.recv(it.peer, it.tag)

    return {"send": send, "recv": recv}


# --- the libraries ------------------------------------------------------------------------------------------------

NCCL_BUFFER_NBYTES: Final = 4 * 2**20
"""The default of `NCCL_BUFFSIZE` [byte]."""

_DIRECT: Final[dict[Op, Algorithm]] = {"all_to_all": _all_to_all, "gather": _gather, "scatter": _scatter}


def nccl(*, has_chunks: bool) -> Backend:
    """Return NCCL; without `has_chunks`, for a network that needs single messages, its rings forward whole parts."""
    around = _once_around if has_chunks else _ring_all_gather
    algorithms: dict[Op, Algorithm] = {
        "all_reduce": _ring_or_tree,
        "barrier": _ring_or_tree,
        "all_gather": around,
        "reduce_scatter": around,
        "broadcast": around,
        "reduce": around,
    }
    return Backend(algorithms | _DIRECT | _point_to_point(NCCL_BUFFER_NBYTES), has_streams=True, num_at_once=1)


def gloo() -> Backend:
    """Return gloo, as PyTorch uses it: with two threads for each group, and an all-reduce for a reduce-scatter."""
    algorithms: dict[Op, Algorithm] = {
        "all_reduce": _ring_all_reduce,
        "barrier": _barrier,
        "all_gather": _ring_all_gather,
        "reduce_scatter": _ring_all_reduce,
        "broadcast": _tree_broadcast,
        "reduce": _ring_reduce,
    }
    return Backend(algorithms | _DIRECT | _point_to_point(0), has_streams=False, num_at_once=2)
