"""A node whose world is a subgroup of the workers, which a program sees as ranks 0, 1, ..."""

from __future__ import annotations

import bisect
import copy
import functools
from collections.abc import Coroutine, Sequence
from dataclasses import replace
from typing import Any

from psgdsim.base.errors import ProgramError
from psgdsim.base.types import Payload
from psgdsim.core.fast_paths import CollectiveSpec
from psgdsim.core.node import ANY, Message, Node
from psgdsim.core.views.protocol import tag_with_view
from psgdsim.core.wrapped_node import WrappedNode


class SubgroupNode(WrappedNode):
    """A worker as a member of a subgroup, with the interface of `Node`.

    Args:
        node: the worker in the larger world.
        members: the members' ranks in that world, ascending, as a range or a tuple.
        number: appended to the tags of the subgroup's messages.
    """

    # The wrapped node's versions of these methods would mistake local ranks for global ranks.
    view = Node.view
    recv_each = Node.recv_each
    send_each = Node.send_each
    collective = Node.collective

    def __init__(self, node: Node, members: Sequence[int], number: int = 0) -> None:
        super().__init__(node)
        self._members = members
        self._scoped_tag = functools.partial(tag_with_view, number)
        self.rank = node.rank if len(members) == node.world_size else self._local_rank(node.rank)
        self.world_size = len(members)
        self.num_servers = 0

    @property
    def unpaired(self) -> Node:
        """The same member, for the operations within `as_one`."""
        inner = copy.copy(self)
        inner._node = self._node.unpaired  # noqa: SLF001 - the same class
        return inner

    def shortcut(self, exchange: CollectiveSpec, value: Payload, tag: str) -> Coroutine[Any, Any, Any] | None:
        """Return a collective among members as one event, if the driver has one."""
        in_world = exchange._replace(ranks=self._global_ranks(exchange.ranks))
        return self._node.shortcut(in_world, value, self._scoped_tag(tag))

    def _global_ranks(self, indices: Sequence[int]) -> Sequence[int]:
        if isinstance(indices, range) and 0 <= indices[0] <= indices[-1] < self.world_size:
            return self._members[indices.start : indices.stop : indices.step]
        return tuple(map(self._global_rank, indices))

    def _local_rank(self, rank: int) -> int:
        return bisect.bisect_left(self._members, rank)

    def _global_rank(self, index: int) -> int:
        if not 0 <= index < self.world_size:
            raise ProgramError(
                f"rank {self._node.rank}: expected a member from 0 to {self.world_size - 1}; got {index}"
            )
        return self._members[index]

    async def send(self, dst: int, payload: Payload, *, tag: str) -> None:
        """Send to one member."""
        await self._node.send(self._global_rank(dst), payload, tag=self._scoped_tag(tag))

    async def multicast(self, dsts: Sequence[int], payload: Payload, *, tag: str) -> None:
        """Send to several members."""
        await self._node.multicast([self._global_rank(dst) for dst in dsts], payload, tag=self._scoped_tag(tag))

    async def recv(self, src: int | None = ANY, *, tag: str, timeout: float | None = None) -> Message:
        """Wait for a message of a member."""
        rank = ANY if src is ANY else self._global_rank(src)
        message = await self._node.recv(rank, tag=self._scoped_tag(tag), timeout=timeout)
        return replace(message, src=self._local_rank(message.src), tag=tag)

    def end_step(self, step: int, moment: Any = None) -> None:  # noqa: ARG002 - always an error
        """Raise, because all members end their steps with `checkpoint`."""
        raise ProgramError(f"rank {self._node.rank} calls end_step in step {step}; expected checkpoint")
