"""The memory of a tape: its space is assigned while calls are recorded, and filled when they are played."""

from __future__ import annotations

import gc
import itertools
import math
import weakref
from collections import defaultdict
from collections.abc import Callable, Hashable, Sequence
from typing import Final, NamedTuple

import numpy as np

from psgdsim.base.lazy import jax
from psgdsim.base.types import Array
from psgdsim.base.xla.host_arrays import fetch
from psgdsim.sim.values.handles import DType, Value, type_code
from psgdsim.sim.values.tape.player import LARGE_CHUNK, RATE_ADDRESS
from psgdsim.sim.values.tape.words import decode

MIN_WORDS: Final = 2**21
"""The least size of a memory. Each size is compiled anew, so most runs share this one."""

ADDRESS_MASK: Final = 2**32 - 1
"""A reference has an address in its lower word, and a serial number in its upper word."""

MAX_EARLIER_NBYTES: Final = 100 << 20
"""The memories of earlier runs may take this much before they are collected."""

_memories: Final = weakref.WeakSet["TapeMemory"]()


def free_earlier_memories() -> None:
    """Collect finished runs, whose objects refer to each other; Python's collector counts objects, not their bytes."""
    if sum(memory.words.nbytes for memory in _memories) > MAX_EARLIER_NBYTES:
        gc.collect()


class TapeMemory:
    """The words of all results that are in use.

    Attributes:
        words: the contents after the latest stretch; the player takes over this array.
        num_played: the number of stretches that have been played.
    """

    def __init__(self, play: Callable[[], None]) -> None:
        self.words: Array = np.zeros(0, np.uint32)
        self.num_played = 0
        self.play = play
        self._free: dict[int, list[int]] = defaultdict(list)  # addresses, by size
        self._end = RATE_ADDRESS + LARGE_CHUNK
        self._serials = itertools.count(ADDRESS_MASK + 1, ADDRESS_MASK + 1)
        self._on_host: np.ndarray | None = None
        _memories.add(self)

    def allocate(self, num_words: int) -> MemoryBlock:
        """Return space that the current stretch fills; freed space may be reused at once, as calls play in order."""
        free = self._free[num_words]
        if free:
            address = free.pop()
        else:
            address = self._end
            self._end += num_words
        return MemoryBlock(self, next(self._serials) + address, free)

    def take(self) -> Array:
        """Give the contents away to a player, with room for all blocks."""
        self._on_host = None  # a buffer that numpy still sees would be copied
        if len(self.words) < self._end:
            size = max(MIN_WORDS, 1 << (self._end * 5 // 4).bit_length())
            self.words = jax.numpy.array(np.pad(fetch(self.words), (0, size - len(self.words))))
        return self.words

    @property
    def on_host(self) -> np.ndarray:
        """A view of the contents, valid until the next stretch."""
        if self._on_host is None:
            self._on_host = fetch(self.words)
        return self._on_host


class MemoryBlock:
    """The space of some results of one call, which is free again once no handle refers to it."""

    __slots__ = ("__weakref__", "_free", "companion", "memory", "reference", "stretch")

    def __init__(self, memory: TapeMemory, reference: int, free: list[int]) -> None:
        self.memory = memory
        self.reference = reference
        self.stretch = memory.num_played
        self.companion: MemoryBlock | None = None
        self._free = free

    def __del__(self) -> None:
        self._free.append(self.reference & ADDRESS_MASK)


class LeafLayout(NamedTuple):
    """The type of a tensor, as in `Value`, and its offset in a block [word]."""

    shape: tuple[int, ...]
    dtype: DType
    code: int
    offset: int

    @staticmethod
    def of(shape: Sequence[int], dtype: DType, offset: int = 0) -> LeafLayout:
        """Return the layout of a tensor."""
        return LeafLayout(tuple(shape), dtype, type_code(tuple(shape), dtype), offset)


class TapedValue(Value):
    """A tensor in the memory of a tape."""

    __slots__ = ("block", "reference")

    def __init__(self, block: MemoryBlock, layout: LeafLayout) -> None:
        self.shape, self.dtype, self.code, offset = layout
        self.block = block
        self.reference = block.reference + offset

    @property
    def is_ready(self) -> bool:
        """Whether the call that computes the tensor has been played."""
        return self.block.stretch < self.block.memory.num_played

    @property
    def numbers(self) -> Array:
        """A copy of the contents; the tape is played if necessary."""
        memory = self.block.memory
        if self.block.stretch >= memory.num_played:
            memory.play()
        address = self.reference & ADDRESS_MASK
        return decode(memory.on_host[address : address + math.prod(self.shape)], self.dtype).reshape(self.shape)

    array = numbers

    @property
    def identity(self) -> Hashable:
        """A key that is equal only for handles of one tensor."""
        return self.reference, self.code

    def alias(self) -> TapedValue:
        """Return another handle of the same tensor; see `SharedValue` for why."""
        offset = self.reference - self.block.reference
        return TapedValue(self.block, LeafLayout(self.shape, self.dtype, self.code, offset))

    def row(self, index: int) -> TapedValue:
        """Return the handle of one entry along the first axis."""
        offset = self.reference - self.block.reference + index * math.prod(self.shape[1:])
        return TapedValue(self.block, LeafLayout.of(self.shape[1:], self.dtype, offset))

    def unowned(self) -> TapedValue:
        """Return a handle that reads the same place, but does not keep it from being reused."""
        block = MemoryBlock(self.block.memory, self.reference, [])
        block.stretch = -1
        return TapedValue(block, LeafLayout(self.shape, self.dtype, self.code, 0))
