"""psgdsim's collectives as calls of a process group; the backend chooses its own algorithms.

A group's members are ordered by rank. Each has told the others its `Operation.description` before any of them runs
it, so payloads may differ in their structure and size, as over TCP.
"""

from __future__ import annotations

import itertools
from abc import ABC, abstractmethod
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

import msgspec

from psgdsim.base.errors import ProgramError
from psgdsim.base.state.serialiser import filled, outline
from psgdsim.base.types import Payload
from psgdsim.base.xla.host_arrays import ALIGNMENT
from psgdsim.core import wire
from psgdsim.core.collectives.base import offsets
from psgdsim.core.fast_paths import Exchange, Pattern
from psgdsim.models.pytorch.tensors import Tensor, torch
from psgdsim.real.engine.tensors import SUMMED_AS, Layout, array_of, copy_to, flat_tensor
from psgdsim.real.in_place import is_given_up


class Description(NamedTuple):
    """A payload without the numbers of its arrays; see `serialiser.outline`."""

    outline: Any
    layouts: list[Layout]

    @classmethod
    def decode(cls, data: bytes) -> Description:
        """Return the description that `Operation.description` has encoded."""
        description: Description = msgspec.json.decode(data, type=cls)
        return description

    @property
    def nbytes(self) -> int:
        """The size of the arrays [byte]."""
        return sum(layout.nbytes for layout in self.layouts)

    @property
    def starts(self) -> list[int]:
        """The aligned offsets of the arrays in one buffer, and its end [byte]."""
        sizes = (-(-layout.nbytes // ALIGNMENT) * ALIGNMENT for layout in self.layouts)
        return list(itertools.accumulate(sizes, initial=0))

    def payload(self, buffer: Tensor) -> Payload:
        """Return the payload whose arrays are in a buffer of bytes."""
        pairs = zip(self.starts, self.layouts, strict=False)
        return filled(self.outline, [array_of(buffer[start : start + each.nbytes], each) for start, each in pairs])


class Operation(ABC):
    """One member's part of a collective.

    Args:
        exchange: the collective, with the ranks of the whole run.
        rank: this member.
        value: its contribution.
        device: where the backend needs its tensors.

    Attributes:
        members: the ranks, ascending.
        description: the encoded structure and array layouts of the value, for the other members.
    """

    def __init__(self, exchange: Exchange, rank: int, value: Payload, device: str) -> None:
        wire.nbytes(value)  # the same payloads are refused as over TCP
        self.members = tuple(sorted(exchange.ranks))
        self._size = len(self.members)
        self._order = [self.members.index(each) for each in exchange.ranks]
        self._own = self.members.index(rank)
        self._place = self._order.index(self._own)
        self._device = device
        plain, self._arrays = outline(value)
        self._value = filled(plain, self._arrays)  # the program may change its containers
        self._described = Description(plain, [Layout.of(array) for array in self._arrays])
        self.description = msgspec.json.encode(self._described)

    @abstractmethod
    def run(self, group: Any, described: Sequence[Description]) -> Any:
        """Wait for the collective of a process group and return its result, given the description of each member."""

    @abstractmethod
    def sent_nbytes(self, described: Sequence[Description]) -> int:
        """Return the amount that this member would send if the backend used a ring [byte]."""

    def _buffer(self, nbytes: int) -> Tensor:
        """Return a new buffer of bytes that begins with this member's arrays."""
        buffer = torch.zeros(nbytes, dtype=torch.uint8, device=self._device)
        for start, array in zip(self._described.starts, self._arrays, strict=False):
            if array.size:
                flat = flat_tensor(array).view(torch.uint8)
                buffer[start : start + len(flat)] = flat
        return buffer

    def _wait(self, work: Any) -> None:
        work.wait()
        if self._device == "cuda":  # there, `wait` only makes the stream wait
            torch.cuda.current_stream().synchronize()

    def _require_equal(self, described: Sequence[Description]) -> None:
        """Raise `ProgramError` unless all members have arrays of the same types; a backend would crash or hang."""
        types = [", ".join(f"{each.dtype}{list(each.shape)}" for each in one.layouts) for one in described]
        for rank, found in zip(self.members, types, strict=True):
            if found != types[0]:
                first = f"rank {self.members[0]} has {types[0]}"
                raise ProgramError(f"a collective needs the same arrays on all ranks; {first}, rank {rank} {found}")


class _Sum(Operation):
    """An all-reduce of one array."""

    def run(self, group: Any, described: Sequence[Description]) -> Any:
        if self._device == "cpu" and is_given_up(self._value):
            self._add_up(group, described, flat_tensor(self._value))
            return self._value
        return array_of(self._total(group, described), self._described.layouts[0])

    def _total(self, group: Any, described: Sequence[Description]) -> Tensor:
        total = copy_to(flat_tensor(self._value), self._device)
        self._add_up(group, described, total)
        return total

    def _add_up(self, group: Any, described: Sequence[Description], flat: Tensor) -> None:
        self._require_equal(described)
        if len(flat):
            self._wait(group.allreduce([flat]))

    def sent_nbytes(self, _described: Sequence[Description]) -> int:
        return 2 * (self._size - 1) * self._described.nbytes // self._size


class _PartOfSum(_Sum):
    """A reduce-scatter, run as an all-reduce: the backends' reduce-scatter needs parts of equal sizes."""

    def run(self, group: Any, described: Sequence[Description]) -> Any:
        total = self._total(group, described)
        start, stop = offsets(len(total), self._size)[self._place : self._place + 2]
        return array_of(total[start:stop], self._described.layouts[0]._replace(shape=(stop - start,)))


class _Gather(Operation):
    """An all-gather of payloads; shorter ones are padded."""

    def run(self, group: Any, described: Sequence[Description]) -> Any:
        rows = self._rows(group, described)
        return [self._value if i == self._own else described[i].payload(rows[i]) for i in self._order]

    def _rows(self, group: Any, described: Sequence[Description]) -> Tensor:
        own = self._buffer(max(each.starts[-1] for each in described))
        rows = own.new_empty((self._size, len(own)))
        if len(own):
            self._wait(group.allgather([list(rows)], [own]))
        return rows

    def sent_nbytes(self, described: Sequence[Description]) -> int:
        return (self._size - 1) * max(each.nbytes for each in described)


class _GatherStacked(_Gather):
    """An all-gather of payloads of equal shapes, whose arrays are stacked along a new first axis."""

    def run(self, group: Any, described: Sequence[Description]) -> Any:
        self._require_equal(described)
        rows = self._rows(group, described)[self._order]
        stacked = [
            array_of(rows[:, start : start + each.nbytes].flatten(), each._replace(shape=(self._size, *each.shape)))
            for start, each in zip(self._described.starts, self._described.layouts, strict=False)
        ]
        return filled(self._described.outline, stacked)


class _SwapStacked(Operation):
    """An all-to-all: row j of each array goes to member j."""

    def run(self, group: Any, described: Sequence[Description]) -> Any:
        self._require_equal(described)
        return filled(self._described.outline, [self._swapped(group, array) for array in self._arrays])

    def _swapped(self, group: Any, array: Any) -> Any:
        if not array.size:
            return array
        rows = flat_tensor(array).view(torch.uint8).to(self._device).reshape(self._size, -1)
        by_rank = torch.empty_like(rows)
        by_rank[self._order] = rows
        received = torch.empty_like(rows)
        self._wait(group.alltoall_base(received, by_rank, [], [], torch.distributed.AllToAllOptions()))
        return array_of(received[self._order].flatten(), Layout.of(array))

    def sent_nbytes(self, _described: Sequence[Description]) -> int:
        return (self._size - 1) * self._described.nbytes // self._size


class _Broadcast(Operation):
    """A broadcast of the first rank's payload."""

    def __init__(self, exchange: Exchange, rank: int, value: Payload, device: str) -> None:
        super().__init__(exchange, rank, value if rank == exchange.ranks[0] else None, device)

    def run(self, group: Any, described: Sequence[Description]) -> Any:
        options = torch.distributed.BroadcastOptions()
        options.rootRank = root = self._order[0]
        buffer = self._buffer(described[root].starts[-1])
        if len(buffer):
            self._wait(group.broadcast([buffer], options))
        return self._value if root == self._own else described[root].payload(buffer)

    def sent_nbytes(self, described: Sequence[Description]) -> int:
        is_last = self._place == self._size - 1
        return 0 if is_last else described[self._order[0]].nbytes


_OPERATIONS: Final[dict[Pattern, type[Operation]]] = {
    **{pattern: _Sum for pattern in Pattern if pattern.name.endswith("_ALL_REDUCE")},
    Pattern.RING_REDUCE_SCATTER: _PartOfSum,
    Pattern.RING_ALL_GATHER: _Gather,
    Pattern.ALL_GATHER: _Gather,
    Pattern.GATHER_STACKED: _GatherStacked,
    Pattern.SWAP_STACKED: _SwapStacked,
    Pattern.BROADCAST: _Broadcast,
}


def operation_for(exchange: Exchange, rank: int, value: Payload, device: str) -> Operation | None:
    """Return a member's part of a collective (see `Operation`); None, for all members, if it stays on TCP."""
    kind = _OPERATIONS.get(exchange.pattern)
    if kind is None or exchange.is_gossip or (issubclass(kind, _Sum) and value.dtype.name not in SUMMED_AS):
        return None
    return kind(exchange, rank, value, device)
