"""Hooks through which a driver speeds up the built-in collectives; not needed by a strategy's program."""

from __future__ import annotations

import enum
from collections.abc import Coroutine, Sequence
from typing import Any, NamedTuple, TypeVar

from psgdsim.base.types import Payload

T = TypeVar("T")


class CollectivePattern(enum.Enum):
    """The messages and the result of a collective; most are named after a function in `core.collectives`."""

    RING_ALL_REDUCE = enum.auto()
    RING_REDUCE_SCATTER = enum.auto()
    RING_ALL_GATHER = enum.auto()
    RING_PASS = enum.auto()
    """The traffic of a sharded layer's all-gather or reduce-scatter, in chunks. The result is the given vector."""
    DIRECT_ALL_REDUCE = enum.auto()
    SWAP_STACKED = enum.auto()
    GATHER_STACKED = enum.auto()
    ALL_GATHER = enum.auto()
    BROADCAST = enum.auto()
    TREE_ALL_REDUCE = enum.auto()
    PIPELINED_TREE_ALL_REDUCE = enum.auto()
    RECURSIVE_DOUBLING_ALL_REDUCE = enum.auto()
    HALVING_DOUBLING_ALL_REDUCE = enum.auto()
    LEADER_ALL_REDUCE = enum.auto()

    @property
    def is_ring(self) -> bool:
        """Whether each member sends only to its successor."""
        return self.name.startswith("RING_")

    @property
    def is_all_reduce(self) -> bool:
        """Whether each member gets the sum."""
        return self.name.endswith("ALL_REDUCE")


class CollectiveSpec(NamedTuple):
    """One collective of a group.

    Attributes:
        pattern: the collective's pattern of messages.
        ranks: the members in order, a root first. A range where possible, and otherwise a tuple.
        chunk: for a ring in chunks, the amount that each member forwards at once [byte].
        group_size: for leaders, the number of members that form a group, including the leader.
        segments: for pipelined trees, the number of segments of each half.
        is_gossip: whether the members are drawn anew each time, so that no process group pays off.
        is_multicast: whether each member sends to all others by one multicast.
    """

    pattern: CollectivePattern
    ranks: Sequence[int]
    chunk: float | None = None
    group_size: int = 1
    segments: int = 1
    is_gossip: bool = False
    is_multicast: bool = False

    @property
    def num_phases(self) -> int:
        """The number of parts that each member of a ring sends."""
        num_passes = 2 if self.pattern is CollectivePattern.RING_ALL_REDUCE else 1
        return num_passes * (len(self.ranks) - 1)


class FastPaths:
    """The base of `Node`. With these defaults a driver runs every operation as written.

    Attributes:
        fuses_steps: whether the calls of a step may be joined into one kernel.
    """

    fuses_steps: bool = True

    def shortcut(self, _exchange: CollectiveSpec, _value: Payload, _tag: str, /) -> Coroutine[Any, Any, Any] | None:
        """Return a collective as one event of the group; None if the caller must send the messages.

        All members get the same kind of answer, and must await the coroutine at once.
        """
        return None

    def neighbours(self, _graph: Any, /) -> Any:
        """Return the driver's own `GossipNeighbourhood` in a `GossipGraph`; None for the one that sends messages."""
        return None

    @property
    def unpaired(self) -> Any:
        """The `Node` of this rank for the operations within `as_one`."""
        return self

    async def as_one(self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine whose operations, all on `unpaired`, may differ between the two models of `timed_as`.

        With the large model, the coroutine must not end before every rank that the small model needs has begun the
        coroutine.
        """
        return await coroutine
