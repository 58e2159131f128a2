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
from psgdsim.core.collectives.base import CollectiveGroup
from psgdsim.core.fast_paths import CollectivePattern
from psgdsim.core.node import Job, Kernel, Node
from psgdsim.scripts.record import Call, Op

_DTYPES: Final = {1: "uint8", 2: "uint16", 4: "uint32"}
_ZEROS: Final = Kernel("zeros", lambda shape, dtype: jnp.zeros(shape, dtype), is_concurrent=True)  # noqa: PLW0108 - lazy


@dataclass(frozen=True)
class CallContext:
    """One member's view of a collective or a point-to-point call.

    Attributes:
        group: the members.
        call: the call.
        peer: the group index of the call's root or other end.
        tag: the same on all members.
        is_even: whether all members are known to send equal parts.
        in_flight: for gloo, the segments that each member of a pair is sending, each with the call's tag.
    """

    group: CollectiveGroup
    call: Call
    peer: int
    tag: str
    is_even: bool
    in_flight: dict[CollectiveGroup, dict[Job, str]] = field(default_factory=dict)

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
        """Return a vector without values, by default of the whole size [byte]; with `rows`, a stack of vectors."""
        nbytes = self.call.nbytes if nbytes is None else nbytes
        itemsize = math.gcd(self.call.itemsize, nbytes, max(_DTYPES))
        shape = (nbytes // itemsize,) if rows is None else (rows, nbytes // itemsize)
        return await self.node.compute(_ZEROS, shape, _DTYPES[itemsize])


CallAlgorithm = Callable[[CallContext], Coroutine[Any, Any, Any]]


@dataclass(frozen=True)
class CollectiveLibrary:
    """A library of collectives.

    Attributes:
        algorithms: the algorithm for each kind of call.
        has_streams: whether calls on other streams run beside the script; if not, all is in line.
        max_in_flight: how many collectives of one group can be in flight.
    """

    algorithms: Mapping[Op, CallAlgorithm]
    has_streams: bool
    max_in_flight: int


async def ring_all_reduce(context: CallContext) -> None:
    """Sum around a ring, in whole parts."""
    await collectives.ring_all_reduce(context.node, await context.vector(), tag=context.tag, ranks=context.group.ranks)


async def ring_all_gather(context: CallContext) -> None:
    """Pass the members' parts around a ring."""
    await collectives.ring_all_gather(
        context.node, await context.vector(context.part_nbytes), tag=context.tag, ranks=context.group.ranks
    )


async def ring_reduce(context: CallContext) -> None:
    """Sum around a ring, and send the parts to the root."""
    await collectives.ring_reduce_scatter(
        context.node, await context.vector(), tag=context.tag, ranks=context.group.ranks
    )
    await gather(context)


async def all_to_all(context: CallContext) -> None:
    """Send one part to each member, all at once."""
    parts: Sequence[int] = context.call.parts
    if context.is_even and (
        whole := context.group.shortcut(
            CollectivePattern.SWAP_STACKED, await context.vector(parts[0], len(parts)), context.tag
        )
    ):
        await whole
    else:
        await direct.all_to_all(context.group, [await context.vector(nbytes) for nbytes in parts], context.tag)


async def gather(context: CallContext) -> None:
    """Send the parts to the root, all at once."""
    if context.group.place == context.peer:
        await context.node.gather(*(context.group.recv(place, context.tag) for place in context.others))
    else:
        await context.group.send(context.peer, await context.vector(context.part_nbytes), context.tag)


async def scatter(context: CallContext) -> None:
    """Send the parts from the root, all at once."""
    if context.group.place == context.peer:
        part = await context.vector(context.part_nbytes)
        await context.node.gather(*(context.group.send(place, part, context.tag) for place in context.others))
    else:
        await context.group.recv(context.peer, context.tag)
