"""How the calls of one traced kernel become instructions."""

from __future__ import annotations

import math
import struct
import weakref
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

import numpy as np

from psgdsim.base.grouping import group_pairs
from psgdsim.sim.values.eager import NUM_RETAINED
from psgdsim.sim.values.handles import Leaf, Value
from psgdsim.sim.values.tape import words
from psgdsim.sim.values.tape.memory import LeafLayout, MemoryBlock, TapedValue
from psgdsim.sim.values.tape.player import LARGE_CHUNK, SMALL_CHUNK, OperationInput, OperationOutput, TapeOperation
from psgdsim.sim.values.tracing import TracedKernel

_NUMBER_FORMATS: Final = {(int, "int32"): "i", (float, "float32"): "f"}
"""The plain numbers that `struct` converts as jax does."""


def can_record(traced: TracedKernel) -> bool:
    """Return whether a kernel may run later and inside a loop, and the memory can hold its types."""
    dtypes = [*traced.dtypes, *(aval.dtype for aval in traced.out_avals)]
    return not traced.has_effects and all(map(words.fits_word, dtypes))


class CallFormat:
    """The instructions of a traced kernel, and the results of its calls that are still in use.

    Args:
        traced: the kernel.
        leaves: the leaves of the arguments of one call.
        small_size: results of at most this many elements get their own block, so that a loss keeps no gradient alive.
        load: puts a handle's tensor into the memory.

    Attributes:
        known: the block of each result, by the inputs of its instruction.
        retained: the latest results, in case another rank is about to repeat the call.
        player: the index of the player that has this operation.
        number: the operation's index there.
    """

    def __init__(
        self, traced: TracedKernel, leaves: Sequence[Leaf], small_size: int, load: Callable[[Value], TapedValue]
    ) -> None:
        self.traced = traced
        data = [leaves[place] for place in traced.dynamic]
        inputs = tuple(
            OperationInput(getattr(leaf, "shape", ()), dtype, is_held=isinstance(leaf, Value))
            for leaf, dtype in zip(data, traced.dtypes, strict=True)
        )
        outputs, small_words, large_words = _lay_out(traced, small_size)
        self.operation = TapeOperation(
            traced.kernel.name, traced.structure, inputs, outputs, small_words, large_words, traced.program
        )
        fields = [_field(leaf, entry, load) for leaf, entry in zip(data, inputs, strict=True)]
        self._pack = struct.Struct("=" + "".join(form for form, _ in fields)).pack
        self._sources = [(place, convert) for place, (_, convert) in zip(traced.dynamic, fields, strict=True)]
        self._layouts = [
            (is_small, LeafLayout.of(traced.out_avals[leaf].shape, traced.out_avals[leaf].dtype, offset))
            for leaf, is_small, offset, _ in outputs
        ]
        self._forwards = [
            (leaf, traced.dynamic[place]) for leaf, place in enumerate(traced.forwards) if place is not None
        ]
        self._load = load
        self.known: dict[bytes, weakref.ref[MemoryBlock]] = {}
        self.retained: deque[MemoryBlock] = deque(maxlen=0 if traced.kernel.kind == "gradient" else NUM_RETAINED)
        self.player = 0
        self.number = 0

    def pack(self, leaves: Sequence[Leaf]) -> bytes:
        """Return the inputs of a call's instruction; they are equal only if the results are."""
        return self._pack(
            *[
                leaf.reference if type(leaf := leaves[place]) is TapedValue else convert(leaf)
                for place, convert in self._sources
            ]
        )

    def result(self, block: MemoryBlock, leaves: Sequence[Leaf]) -> Any:
        """Return new handles for the result of a call."""
        small = block.companion or block
        results = [TapedValue(small if is_small else block, layout) for is_small, layout in self._layouts]
        for leaf, place in self._forwards:
            results.insert(leaf, self._load(leaves[place]).alias())
        return self.traced.out_tree.unflatten(results)

    def forget_freed(self) -> None:
        """Drop the calls whose results are no longer in use."""
        self.known = {inputs: block for inputs, block in self.known.items() if block() is not None}


def _field(leaf: Leaf, entry: OperationInput, load: Callable[[Value], TapedValue]) -> tuple[str, Callable[[Leaf], Any]]:
    """Return an input's format for `struct`, and the conversion of a leaf that is not in the memory."""
    if entry.is_held:
        return "Q", lambda value: load(value).reference
    if form := _NUMBER_FORMATS.get((type(leaf), entry.dtype.name)):
        return form, type(leaf)
    form = f"{4 * entry.num_words}s"
    return form, partial(words.encode, dtype=np.dtype(entry.dtype))


def _lay_out(traced: TracedKernel, small_size: int) -> tuple[tuple[OperationOutput, ...], int, int]:
    """Return the places of the results that are not forwarded arguments, and the space for small and large ones."""
    computed = (leaf for leaf, source in enumerate(traced.forwards) if source is None)
    by_type = group_pairs(((traced.out_avals[leaf].shape, traced.out_avals[leaf].dtype), leaf) for leaf in computed)
    outputs = []
    ends = {True: 0, False: 0}
    for group, ((shape, _), leaves) in enumerate(by_type.items()):
        size = math.prod(shape)
        is_small = size <= small_size
        for leaf in leaves:
            outputs.append(OperationOutput(leaf, is_small, ends[is_small], group))
            ends[is_small] += size
    return tuple(sorted(outputs)), round_up(ends[True], SMALL_CHUNK), round_up(ends[False], LARGE_CHUNK)


def round_up(num_words: int, chunk: int) -> int:
    """Return the space of whole chunks for some words."""
    return -(-num_words // chunk) * chunk
