"""Trees of arrays on a control channel, such as a rank's state: in pieces, so that neither side makes a copy.

A parcel is a series of `DataPart`s of one kind. The parcel's head names each array by content. The bytes of all arrays
follow at once if enclosed. Otherwise the parcel is an offer: the receiver requests the missing arrays with
`ArrayRequest`.
"""

from __future__ import annotations

import asyncio
import itertools
import math
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import Annotated, Any, Final, NamedTuple, Protocol

import msgspec

from psgdsim.base.errors import ProtocolError
from psgdsim.base.io.stored_arrays import DTYPE_CODES, StoredArray, dtype_from_code
from psgdsim.base.xla import host_arrays
from psgdsim.core.run_checkpoints import PackedTree, pack
from psgdsim.real.control import messages
from psgdsim.real.control.channel import ControlChannel
from psgdsim.real.control.messages import PartKind
from psgdsim.real.net.connection import cancel_tasks, coalesce_buffers, start_task

ENCLOSED_NBYTES: Final = 2**20
"""Up to this size an offer encloses the arrays, which saves a round trip [byte]."""


class ArrayEntry(msgspec.Struct, array_like=True, frozen=True):
    """An array in the head of a parcel; `dtype` is a key of `to_array.DTYPES`."""

    name: str
    dtype: str
    shape: tuple[Annotated[int, msgspec.Meta(ge=0)], ...]
    key_kind: str | None

    @property
    def nbytes(self) -> int:
        """The size of the array [byte]."""
        return math.prod(self.shape) * dtype_from_code(self.dtype).itemsize

    def to_array(self, source: Any) -> StoredArray:
        """Return the array, given the bytes or the location of the data."""
        return StoredArray(dtype_from_code(self.dtype), self.shape, source, self.key_kind, self.name)


class _ParcelHead(msgspec.Struct, forbid_unknown_fields=True):
    """A `PackedTree` without the array data."""

    outline: Any
    names: list[str]
    entries: list[ArrayEntry]
    is_enclosed: bool

    def tree(self, arrays: Mapping[str, Any]) -> Any:
        """Return the parcel's tree, given the arrays by name."""
        return PackedTree(self.outline, self.names, arrays).tree()


# --- sending ------------------------------------------------------------------------------------------------------


class ParcelSender:
    """Sends parcels (trees of arrays) over a channel, one of each kind at a time.

    A parcel is sent completely even if the caller is cancelled: the receiver may be waiting for the arrays.
    """

    def __init__(self, channel: ControlChannel) -> None:
        self._channel = channel
        self._requests: defaultdict[PartKind, asyncio.Queue[list[str]]] = defaultdict(asyncio.Queue)
        self._locks: defaultdict[PartKind, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._tasks: set[asyncio.Task[None]] = set()

    def send(self, kind: PartKind, tree: Any) -> Awaitable[None]:
        """Start sending a tree with all arrays. The awaitable may raise `CheckpointError` or `ConnectionEnded`."""
        return self._start_transfer(kind, tree, math.inf)

    def offer(self, kind: PartKind, tree: Any, after: Awaitable[Any] | None = None) -> Awaitable[None]:
        """Like `send`, but begin `after` that, and send only the requested arrays; complete once all have arrived."""
        return self._start_transfer(kind, tree, ENCLOSED_NBYTES, after)

    def _start_transfer(
        self, kind: PartKind, tree: Any, max_enclosed: float, after: Awaitable[Any] | None = None
    ) -> Awaitable[None]:
        return asyncio.shield(start_task(self._transfer(kind, tree, max_enclosed, after), self._tasks))

    async def _transfer(self, kind: PartKind, tree: Any, max_enclosed: float, after: Awaitable[Any] | None) -> None:
        if after is not None:
            await after
        async with self._locks[kind]:
            packed = await asyncio.to_thread(pack, tree)
            del tree  # its arrays on an accelerator are now on the host too
            is_enclosed = sum(array.nbytes for array in packed.arrays.values()) <= max_enclosed
            await self._send_head(kind, packed, is_enclosed=is_enclosed)
            while not is_enclosed and (names := await self._requests[kind].get()):
                await self._send_arrays(kind, (packed.arrays[name] for name in names))

    async def close(self) -> None:
        """Cancel the transfers in flight."""
        await cancel_tasks(*self._tasks)

    def on_array_request(self, request: messages.ArrayRequest) -> None:
        """Take the receiver's answer to an offer."""
        self._requests[request.kind].put_nowait(request.names)

    async def _send_head(self, kind: PartKind, packed: PackedTree, *, is_enclosed: bool) -> None:
        arrays = packed.arrays.values()
        entries = [
            ArrayEntry(array.name, DTYPE_CODES[array.dtype.name], array.shape, array.key_kind) for array in arrays
        ]
        head = msgspec.json.encode(_ParcelHead(packed.outline, packed.names, entries, is_enclosed))
        for part in messages.split_into_parts(kind, head):
            await self._channel.send(part)
        if is_enclosed:
            await self._send_arrays(kind, arrays)

    async def _send_arrays(self, kind: PartKind, arrays: Iterable[StoredArray]) -> None:
        for piece in coalesce_buffers(itertools.chain.from_iterable(array.iter_pieces() for array in arrays)):
            await self._channel.send(messages.DataPart(kind, bytes(piece), is_last=False))


# --- receiving ----------------------------------------------------------------------------------------------------


class ArraySink(Protocol):
    """The destination of the bytes of incoming arrays."""

    def add(self, data: bytes) -> None:
        """Take the next bytes."""


ReadArrays = Callable[[Sequence[ArrayEntry], ArraySink], Awaitable[None]]
"""Requests the given arrays from the sender of an offer, and returns once the data is in the sink."""

FetchArrays = Callable[[PartKind, Sequence[ArrayEntry], ReadArrays], Awaitable[Mapping[str, StoredArray] | None]]
"""Returns all arrays of an offer by name, after reading any missing arrays; None skips the parcel."""


class _MemorySink:
    """A sink that makes a `StoredArray` in memory of each array."""

    def __init__(self, entries: Sequence[ArrayEntry]) -> None:
        self.arrays = {entry.name: entry.to_array(host_arrays.empty(entry.nbytes)) for entry in entries}
        self._buffers = (memoryview(array.source) for array in self.arrays.values())
        self._unfilled = memoryview(b"")

    def add(self, data: bytes) -> None:
        rest = memoryview(data)
        while rest:
            while not self._unfilled:
                self._unfilled = next(self._buffers)
            count = min(len(rest), len(self._unfilled))
            self._unfilled[:count] = rest[:count]
            self._unfilled = self._unfilled[count:]
            rest = rest[count:]


class _ExpectedBytes(NamedTuple):
    """The number of outstanding bytes, the sink to write to, and the callback after the last byte."""

    nbytes: int
    sink: ArraySink
    on_end: Callable[[], None]


class ParcelReceiver:
    """Assembles the parcels of one sender.

    Args:
        channel: the channel to the sender.
        max_nbytes: the most that the arrays of one parcel may have [byte].
        deliver: given each parcel's kind and tree, whose arrays are `StoredArray`.
        fetch: gets the arrays of an offer; None if the sender must enclose all.
    """

    def __init__(
        self,
        channel: ControlChannel,
        max_nbytes: int,
        deliver: Callable[[PartKind, Any], None],
        fetch: FetchArrays | None = None,
    ) -> None:
        self._channel = channel
        self._max_nbytes = max_nbytes
        self._deliver = deliver
        self._fetch = fetch
        self._heads = messages.PartAssembler()
        self._expected: dict[PartKind, _ExpectedBytes] = {}
        self._fetching: dict[PartKind, asyncio.Task[None]] = {}

    def add_part(self, part: messages.DataPart) -> None:
        """Take the next part of a parcel.

        Raises:
            ProtocolError: the parcel is malformed or too large.
        """
        expected = self._expected.pop(part.kind, None)
        if expected is None:
            if (head := self._heads.add(part)) is not None:
                self._begin_parcel(part.kind, self._parse_head(head))
            return
        if len(part.data) > expected.nbytes:
            raise ProtocolError(f"{len(part.data)} bytes of arrays; {expected.nbytes} were due")
        expected.sink.add(part.data)
        self._expect_bytes(part.kind, expected._replace(nbytes=expected.nbytes - len(part.data)))

    def _parse_head(self, data: bytearray) -> _ParcelHead:
        try:
            head = msgspec.json.decode(data, type=_ParcelHead)
            by_name = {entry.name: entry for entry in head.entries}
            head.tree(by_name)
            nbytes = sum(entry.nbytes for entry in head.entries)
        except (msgspec.MsgspecError, LookupError, TypeError, ValueError, RecursionError) as error:
            raise ProtocolError(f"the head of a parcel: {error!r:.200}") from None
        if len(by_name) < len(head.entries):
            raise ProtocolError("the head of a parcel names an array twice")
        if nbytes > self._max_nbytes:
            raise ProtocolError(f"arrays of {nbytes} bytes; real.max_message allows {self._max_nbytes} for all ranks")
        return head

    def _begin_parcel(self, kind: PartKind, head: _ParcelHead) -> None:
        if head.is_enclosed:
            memory = _MemorySink(head.entries)
            nbytes = sum(entry.nbytes for entry in head.entries)
            self._expect_bytes(
                kind, _ExpectedBytes(nbytes, memory, lambda: self._deliver(kind, head.tree(memory.arrays)))
            )
        elif self._fetch is None or kind in self._fetching:
            raise ProtocolError(f"an offer of {kind!r} out of order")
        else:
            self._fetching[kind] = asyncio.create_task(self._accept_offer(kind, head, self._fetch))

    def _expect_bytes(self, kind: PartKind, expected: _ExpectedBytes) -> None:
        if expected.nbytes:
            self._expected[kind] = expected
        else:
            expected.on_end()

    async def _accept_offer(self, kind: PartKind, head: _ParcelHead, fetch: FetchArrays) -> None:
        try:
            arrays = await fetch(kind, head.entries, partial(self._request_arrays, kind))
            if arrays is not None:
                self._deliver(kind, head.tree(arrays))
        finally:
            del self._fetching[kind]
            self._channel.post(messages.ArrayRequest(kind, []))

    async def _request_arrays(self, kind: PartKind, entries: Sequence[ArrayEntry], sink: ArraySink) -> None:
        has_arrived = asyncio.Event()
        self._expect_bytes(kind, _ExpectedBytes(sum(entry.nbytes for entry in entries), sink, has_arrived.set))
        self._channel.post(messages.ArrayRequest(kind, [entry.name for entry in entries]))
        await has_arrived.wait()

    def close(self) -> None:
        """Stop fetching, because the sender is gone; other senders are then asked for the same arrays."""
        for task in self._fetching.values():
            task.cancel()
