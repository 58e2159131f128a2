"""A library of collectives as the messages of each call, and the plain algorithms that `nccl` and `gloo` share."""

from __future__ import annotations

import math
from collections.abc import Callable, Coroutine, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from psgdsim.base.lazy import jnp
from psgdsim.base.types import Array
from psgdsim.core import collectives
from psgdsim.core.collectives import direct
from psgdsim.core.collectives.base import Group
from psgdsim.core.fast_paths import Pattern
from psgdsim.core.node import Job, Kernel, Node
from psgdsim.scripts.record import Call, Op

_DTYPES: Final = {1: "uint8", 2: "uint16", 4: "uint32"}
_ZEROS: Final = Kernel("zeros", lambda shape, dtype: jnp.zeros(shape, dtype), is_concurrent=True)  # noqa: PLW0108 - lazy


@dataclass(frozen=True)
class Exchange:
    """One member's view of a collective or a point-to-point call.

    Attributes:
        group: the members.
        call: the call.
        peer: the group index of the call's root or other end.
        tag: the same on all members.
        is_even: whether all members are known to send equal parts.
        in_flight: for gloo, the segments that each member of a pair is sending, with the tags of their calls.
    """

    group: Group
    call: Call
    peer: int
    tag: str
    is_even: bool
    in_flight: dict[Group, dict[Job, str]] = field(default_factory=dict)

    @property
    def node(self) -> Node:
        """This member's node."""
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
        algorithms: the algorithm for each kind of call.
        has_streams: whether calls on other streams run beside the script; if not, all is in line.
        num_at_once: how many collectives of one group can be in flight.
    """

    algorithms: Mapping[Op, Algorithm]
    has_streams: bool
    num_at_once: int


async def ring_all_reduce(it: Exchange) -> None:
    """Sum around a ring, in whole parts."""
    await collectives.ring_all_reduce(it.node, await it.vector(), tag=it.tag, ranks=it.group.ranks)


async def ring_all_gather(it: Exchange) -> None:
    """Pass the members' parts around a ring."""
    await collectives.ring_all_gather(it.node, await it.vector(it.part_nbytes), tag=it.tag, ranks=it.group.ranks)


async def ring_reduce(it: Exchange) -> None:
    """Sum around a ring, and send the parts to the root."""
    await collectives.ring_reduce_scatter(it.node, await it.vector(), tag=it.tag, ranks=it.group.ranks)
    await gather(it)


async def all_to_all(it: Exchange) -> None:
    """Send each member its part, all at once."""
    parts: Sequence[int] = it.call.parts
    if it.is_even and (whole := it.group.shortcut(Pattern.SWAP_STACKED, await it.vector(parts[0], len(parts)), it.tag)):
        await whole
    else:
        await direct.all_to_all(it.group, [await it.vector(nbytes) for nbytes in parts], it.tag)


async def gather(it: Exchange) -> None:
    """Send the parts to the root, all at once."""
    if it.group.place == it.peer:
        await it.node.gather(*(it.group.recv(place, it.tag) for place in it.others))
    else:
        await it.group.send(it.peer, await it.vector(it.part_nbytes), it.tag)


async def scatter(it: Exchange) -> None:
    """Send the parts from the root, all at once."""
    if it.group.place == it.peer:
        part = await it.vector(it.part_nbytes)
        await it.node.gather(*(it.group.send(place, part, it.tag) for place in it.others))
    else:
        await it.group.recv(it.peer, it.tag)
