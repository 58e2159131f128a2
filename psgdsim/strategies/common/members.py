"""A node whose world is a subgroup of the workers, which a program sees as ranks 0, 1, ..."""

from __future__ import annotations

import bisect
import copy
from collections.abc import Coroutine, Sequence
from dataclasses import replace
from typing import Any

from psgdsim.base.errors import ProgramError
from psgdsim.base.types import Payload
from psgdsim.core.fast_paths import Exchange
from psgdsim.core.node import ANY, Message, Node
from psgdsim.core.views.protocol import tag_in
from psgdsim.core.wrapped_node import WrappedNode


class Members(WrappedNode):
    """A worker as a member of a subgroup, with the interface of `Node`.

    Args:
        node: the worker in the larger world.
        members: the members' ranks in that world, ascending, as a range or a tuple.
        number: appended to the tags of their messages.
    """

    # The wrapped node's versions of these methods would mistake local ranks for global ranks.
    view = Node.view
    recv_each = Node.recv_each
    send_each = Node.send_each
    collective = Node.collective

    def __init__(self, node: Node, members: Sequence[int], number: int = 0) -> None:
        super().__init__(node)
        self._members = members
        self._number = number
        self.rank = self._place_of(node.rank)
        self.world_size = len(members)
        self.num_servers = 0

    @property
    def unpaired(self) -> Node:
        """The same member, for the operations within `as_one`."""
        inner = copy.copy(self)
        inner._node = self._node.unpaired  # noqa: SLF001 - the same class
        return inner

    def shortcut(self, exchange: Exchange, value: Payload, tag: str) -> Coroutine[Any, Any, Any] | None:
        """Return a collective among members as one event, if the driver has one."""
        in_world = exchange._replace(ranks=self._ranks_of(exchange.ranks))
        return self._node.shortcut(in_world, value, tag_in(self._number, tag))

    def _ranks_of(self, places: Sequence[int]) -> Sequence[int]:
        if isinstance(places, range) and 0 <= places[0] <= places[-1] < self.world_size:
            return self._members[places.start : places.stop : places.step]
        return tuple(map(self._rank_of, places))

    def _place_of(self, rank: int) -> int:
        return bisect.bisect_left(self._members, rank)

    def _rank_of(self, place: int) -> int:
        if not 0 <= place < self.world_size:
            raise ProgramError(
                f"rank {self._node.rank}: expected a member from 0 to {self.world_size - 1}; got {place}"
            )
        return self._members[place]

    async def send(self, dst: int, payload: Payload, *, tag: str) -> None:
        """Send to one member."""
        await self._node.send(self._rank_of(dst), payload, tag=tag_in(self._number, tag))

    async def multicast(self, dsts: Sequence[int], payload: Payload, *, tag: str) -> None:
        """Send to several members."""
        await self._node.multicast([self._rank_of(dst) for dst in dsts], payload, tag=tag_in(self._number, tag))

    async def recv(self, src: int | None = ANY, *, tag: str, timeout: float | None = None) -> Message:
        """Wait for a message of a member."""
        rank = ANY if src is ANY else self._rank_of(src)
        message = await self._node.recv(rank, tag=tag_in(self._number, tag), timeout=timeout)
        return replace(message, src=self._place_of(message.src), tag=tag)

    def end_step(self, step: int, moment: Any = None) -> None:  # noqa: ARG002 - always an error
        """Raise, because all members end their steps with `checkpoint`."""
        raise ProgramError(f"rank {self._node.rank} calls end_step in step {step}; expected checkpoint")
