"""psgdsim's collectives as calls of a process group; the backend chooses the algorithms.

A group's members are ordered by rank. All members exchange `TorchCollective.description` before any member runs the
collective, so payloads may differ in structure and size, as over TCP.
"""

from __future__ import annotations

import itertools
from abc import ABC, abstractmethod
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

import msgspec

from psgdsim.base.errors import ProgramError
from psgdsim.base.state.serialiser import from_outline, to_outline
from psgdsim.base.types import Payload
from psgdsim.base.xla.host_arrays import ALIGNMENT
from psgdsim.core import wire
from psgdsim.core.collectives.base import chunk_offsets
from psgdsim.core.fast_paths import CollectivePattern, CollectiveSpec
from psgdsim.models.pytorch.tensors import Tensor, torch
from psgdsim.real.engine.tensors import SUMMED_AS, ArrayLayout, copy_to_device, flat_tensor, tensor_to_array
from psgdsim.real.in_place import is_donated


class PayloadDescription(NamedTuple):
    """A payload without the array data; see `serialiser.to_outline`."""

    outline: Any
    layouts: list[ArrayLayout]

    @classmethod
    def decode(cls, data: bytes) -> PayloadDescription:
        """Return the description that `TorchCollective.description` has encoded."""
        description: PayloadDescription = msgspec.json.decode(data, type=cls)
        return description

    @property
    def nbytes(self) -> int:
        """The size of the arrays [byte]."""
        return sum(layout.nbytes for layout in self.layouts)

    @property
    def starts(self) -> list[int]:
        """The aligned offsets of the arrays in one buffer, followed by the end offset [byte]."""
        sizes = (-(-layout.nbytes // ALIGNMENT) * ALIGNMENT for layout in self.layouts)
        return list(itertools.accumulate(sizes, initial=0))

    def payload(self, buffer: Tensor) -> Payload:
        """Return the payload whose arrays are in a buffer of bytes."""
        pairs = zip(self.starts, self.layouts, strict=False)
        return from_outline(
            self.outline, [tensor_to_array(buffer[start : start + layout.nbytes], layout) for start, layout in pairs]
        )


class TorchCollective(ABC):
    """One member's part of a collective.

    Args:
        exchange: the collective, with the ranks of the whole run.
        rank: this member.
        value: this member's contribution.
        device: the device on which the backend expects tensors.

    Attributes:
        members: the ranks, ascending.
        description: the encoded structure and array layouts of the value, for the other members.
    """

    def __init__(self, exchange: CollectiveSpec, rank: int, value: Payload, device: str) -> None:
        wire.nbytes(value)  # the same payloads are refused as over TCP
        self.members = tuple(sorted(exchange.ranks))
        self._size = len(self.members)
        self._order = [self.members.index(member) for member in exchange.ranks]
        self._group_rank = self.members.index(rank)
        self._position = self._order.index(self._group_rank)
        self._device = device
        structure, self._arrays = to_outline(value)
        self._value = from_outline(structure, self._arrays)  # the program may change its containers
        self._description = PayloadDescription(structure, [ArrayLayout.from_array(array) for array in self._arrays])
        self.description = msgspec.json.encode(self._description)

    @abstractmethod
    def run(self, group: Any, described: Sequence[PayloadDescription]) -> Any:
        """Run the collective on a process group and return the result, given each member's description."""

    @abstractmethod
    def sent_nbytes(self, described: Sequence[PayloadDescription]) -> int:
        """Return the amount that this member would send if the backend used a ring [byte]."""

    def _pack_buffer(self, nbytes: int) -> Tensor:
        """Return a new buffer of bytes that begins with this member's arrays."""
        buffer = torch.zeros(nbytes, dtype=torch.uint8, device=self._device)
        for start, array in zip(self._description.starts, self._arrays, strict=False):
            if array.size:
                flat = flat_tensor(array).view(torch.uint8)
                buffer[start : start + len(flat)] = flat
        return buffer

    def _wait(self, work: Any) -> None:
        work.wait()
        if self._device == "cuda":  # there, `wait` only makes the stream wait
            torch.cuda.current_stream().synchronize()

    def _require_equal(self, described: Sequence[PayloadDescription]) -> None:
        """Raise `ProgramError` unless all members have arrays of the same types; a backend would crash or hang."""
        types = [", ".join(f"{layout.dtype}{list(layout.shape)}" for layout in member.layouts) for member in described]
        for rank, signature in zip(self.members, types, strict=True):
            if signature != types[0]:
                first = f"rank {self.members[0]} has {types[0]}"
                raise ProgramError(f"a collective needs the same arrays on all ranks; {first}, rank {rank} {signature}")


class _TorchAllReduce(TorchCollective):
    """An all-reduce of one array."""

    def run(self, group: Any, described: Sequence[PayloadDescription]) -> Any:
        if self._device == "cpu" and is_donated(self._value):
            self._reduce_in_place(group, described, flat_tensor(self._value))
            return self._value
        return tensor_to_array(self._reduce_copy(group, described), self._description.layouts[0])

    def _reduce_copy(self, group: Any, described: Sequence[PayloadDescription]) -> Tensor:
        total = copy_to_device(flat_tensor(self._value), self._device)
        self._reduce_in_place(group, described, total)
        return total

    def _reduce_in_place(self, group: Any, described: Sequence[PayloadDescription], flat: Tensor) -> None:
        self._require_equal(described)
        if len(flat):
            self._wait(group.allreduce([flat]))

    def sent_nbytes(self, _described: Sequence[PayloadDescription]) -> int:
        return 2 * (self._size - 1) * self._description.nbytes // self._size


class _TorchReduceScatter(_TorchAllReduce):
    """A reduce-scatter, run as an all-reduce: the backends' reduce-scatter needs parts of equal sizes."""

    def run(self, group: Any, described: Sequence[PayloadDescription]) -> Any:
        total = self._reduce_copy(group, described)
        start, stop = chunk_offsets(len(total), self._size)[self._position : self._position + 2]
        return tensor_to_array(total[start:stop], self._description.layouts[0]._replace(shape=(stop - start,)))


class _TorchAllGather(TorchCollective):
    """An all-gather of payloads; shorter ones are padded."""

    def run(self, group: Any, described: Sequence[PayloadDescription]) -> Any:
        rows = self._gather_rows(group, described)
        return [self._value if i == self._group_rank else described[i].payload(rows[i]) for i in self._order]

    def _gather_rows(self, group: Any, described: Sequence[PayloadDescription]) -> Tensor:
        buffer = self._pack_buffer(max(member.starts[-1] for member in described))
        rows = buffer.new_empty((self._size, len(buffer)))
        if len(buffer):
            self._wait(group.allgather([list(rows)], [buffer]))
        return rows

    def sent_nbytes(self, described: Sequence[PayloadDescription]) -> int:
        return (self._size - 1) * max(member.nbytes for member in described)


class _TorchStackedAllGather(_TorchAllGather):
    """An all-gather of payloads of equal shapes, whose arrays are stacked along a new first axis."""

    def run(self, group: Any, described: Sequence[PayloadDescription]) -> Any:
        self._require_equal(described)
        rows = self._gather_rows(group, described)[self._order]
        stacked = [
            tensor_to_array(
                rows[:, start : start + layout.nbytes].flatten(), layout._replace(shape=(self._size, *layout.shape))
            )
            for start, layout in zip(self._description.starts, self._description.layouts, strict=False)
        ]
        return from_outline(self._description.outline, stacked)


class _TorchAllToAll(TorchCollective):
    """An all-to-all: row j of each array goes to member j."""

    def run(self, group: Any, described: Sequence[PayloadDescription]) -> Any:
        self._require_equal(described)
        return from_outline(self._description.outline, [self._exchange_rows(group, array) for array in self._arrays])

    def _exchange_rows(self, group: Any, array: Any) -> Any:
        if not array.size:
            return array
        rows = flat_tensor(array).view(torch.uint8).to(self._device).reshape(self._size, -1)
        by_rank = torch.empty_like(rows)
        by_rank[self._order] = rows
        received = torch.empty_like(rows)
        self._wait(group.alltoall_base(received, by_rank, [], [], torch.distributed.AllToAllOptions()))
        return tensor_to_array(received[self._order].flatten(), ArrayLayout.from_array(array))

    def sent_nbytes(self, _described: Sequence[PayloadDescription]) -> int:
        return (self._size - 1) * self._description.nbytes // self._size


class _TorchBroadcast(TorchCollective):
    """A broadcast of the first rank's payload."""

    def __init__(self, exchange: CollectiveSpec, rank: int, value: Payload, device: str) -> None:
        super().__init__(exchange, rank, value if rank == exchange.ranks[0] else None, device)

    def run(self, group: Any, described: Sequence[PayloadDescription]) -> Any:
        options = torch.distributed.BroadcastOptions()
        options.rootRank = root = self._order[0]
        buffer = self._pack_buffer(described[root].starts[-1])
        if len(buffer):
            self._wait(group.broadcast([buffer], options))
        return self._value if root == self._group_rank else described[root].payload(buffer)

    def sent_nbytes(self, described: Sequence[PayloadDescription]) -> int:
        is_last = self._position == self._size - 1
        return 0 if is_last else described[self._order[0]].nbytes


_OPERATIONS: Final[dict[CollectivePattern, type[TorchCollective]]] = {
    **{pattern: _TorchAllReduce for pattern in CollectivePattern if pattern.name.endswith("_ALL_REDUCE")},
    CollectivePattern.RING_REDUCE_SCATTER: _TorchReduceScatter,
    CollectivePattern.RING_ALL_GATHER: _TorchAllGather,
    CollectivePattern.ALL_GATHER: _TorchAllGather,
    CollectivePattern.GATHER_STACKED: _TorchStackedAllGather,
    CollectivePattern.SWAP_STACKED: _TorchAllToAll,
    CollectivePattern.BROADCAST: _TorchBroadcast,
}


def make_collective(exchange: CollectiveSpec, rank: int, value: Payload, device: str) -> TorchCollective | None:
    """Return a member's `TorchCollective`; None, on all members, if the collective stays on TCP."""
    kind = _OPERATIONS.get(exchange.pattern)
    if kind is None or exchange.is_gossip or (issubclass(kind, _TorchAllReduce) and value.dtype.name not in SUMMED_AS):
        return None
    return kind(exchange, rank, value, device)
