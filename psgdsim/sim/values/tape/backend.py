"""The value backend that records calls on a tape, and plays them when a value is needed."""

from __future__ import annotations

import struct
import weakref
from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple

import numpy as np

from psgdsim.base.lazy import jax
from psgdsim.base.types import Array, PyTree
from psgdsim.base.xla import host_arrays
from psgdsim.core.node import Kernel
from psgdsim.core.optimizers import Optimizer
from psgdsim.core.task import StartKernel
from psgdsim.sim.values.eager import EagerBackend, call_per_element
from psgdsim.sim.values.handles import Arguments, Leaf, TreeDef, Value, original_of, to_numpy
from psgdsim.sim.values.tape import words
from psgdsim.sim.values.tape.calls import CallFormat, can_record, round_up
from psgdsim.sim.values.tape.memory import ADDRESS_MASK, LeafLayout, MemoryBlock, TapedValue, TapeMemory
from psgdsim.sim.values.tape.player import LARGE_CHUNK, LOAD, RATE_ADDRESS, TapeOperation, compile_player
from psgdsim.sim.values.tracing import TraceCache, TracedKernel

STRETCH_WORDS: Final = 2**15
"""A stretch ends once its instructions have this many words."""

STRETCH_WORK_NBYTES: Final = 256 << 20
"""It also ends at this much work, in bytes of intermediate results, so that progress and signals are not delayed."""

_pack_header: Final = struct.Struct("=III").pack


class TapeStretch(NamedTuple):
    """Instructions to play at once, and for each part of them its start [word] and the index of its player."""

    code: bytes
    parts: Sequence[tuple[int, int]]


class _Player(NamedTuple):
    """A compiled loop, the constants of its operations, and the length of the code that it is compiled for."""

    play: Callable[..., Array]
    consts: list[tuple[Array, ...]]
    code_words: int


class TapeBackend:
    """The backend that computes the values of a small model.

    A player has the operations that first occur in one stretch, and so is never compiled again. Most runs need one.

    Args:
        optimizer: the run's optimizer, whose learning rate is a value in the memory.
        small_size: as in `CallFormat`.

    Attributes:
        memory: the results.
        on_played: called with each stretch.
        is_closed: whether the rate and all that depends on it have stayed in the memory, apart from observations. The
            same instructions then compute the run for any other rate.
    """

    def __init__(self, optimizer: Optimizer, small_size: int = 1) -> None:
        self.memory = TapeMemory(self.play)
        self.on_played: Callable[[TapeStretch], None] = lambda _: None
        self.is_closed = True
        self._optimizer = optimizer
        self._small_size = small_size
        self._rate = TapedValue(MemoryBlock(self.memory, RATE_ADDRESS, []), LeafLayout.of((), np.dtype(np.float32)))
        self._eager = EagerBackend()
        self._traces = TraceCache()
        self._formats: dict[TracedKernel | None, CallFormat | None] = {None: None}
        self._loaded = weakref.WeakKeyDictionary[Value, TapedValue]()
        self._players: list[_Player] = []
        self._new_operations: list[tuple[TapeOperation, tuple[Array, ...]]] = [(LOAD, ())]
        self._code = bytearray()
        self._parts = [(0, 0)]
        self._work_nbytes = 0

    # --- recording --------------------------------------------------------------------------------------------

    def call(self, kernel: Kernel, arguments: Arguments) -> PyTree:
        """Return the result of a kernel, a pytree of handles."""
        if type(kernel) is StartKernel:
            if kernel.optimizer is self._optimizer:
                return kernel.at_rate(self._rate, self._call, arguments)
            self.is_closed &= kernel.optimizer.learning_rate != self._optimizer.learning_rate
        if kernel.is_pure is False:
            return self._call_at_once(kernel, arguments)
        return call_per_element(self._call, kernel, arguments)

    def read(self, value: PyTree) -> PyTree:
        """Return the contents of a value, or of a pytree of values."""
        self.is_closed = False
        return to_numpy(value)

    def _call(self, kernel: Kernel, arguments: Arguments) -> PyTree:
        leaves, tree = jax.tree_util.tree_flatten(arguments)
        for leaf in leaves:
            if isinstance(leaf, Value):
                return self._record_call(kernel, arguments, leaves, tree)
        return self._eager.call(kernel, arguments)  # such as the initial model, whose seed must not be compiled in

    def record(self, kernel: Kernel, arguments: Arguments) -> PyTree:
        """Like `call`, for a plain and pure kernel that belongs on the tape whatever its arguments are."""
        return self._record_call(kernel, arguments, *jax.tree_util.tree_flatten(arguments))

    def _record_call(self, kernel: Kernel, arguments: Arguments, leaves: list[Leaf], tree: TreeDef) -> PyTree:
        traced = self._traces.get(kernel, tree, leaves)
        form = self._formats[traced] if traced in self._formats else self._add_format(traced, leaves)
        if form is None:
            return self._call_at_once(kernel, arguments)
        inputs = form.pack(leaves)
        known = form.known.get(inputs)
        block = None if known is None else known()
        result = form.result(block or self._write_call(form, inputs), leaves)
        if len(self._code) >= 4 * STRETCH_WORDS or self._work_nbytes >= STRETCH_WORK_NBYTES:
            self.play()
        return result

    def _call_at_once(self, kernel: Kernel, arguments: Arguments) -> PyTree:
        self.is_closed = False
        return self._eager.call(kernel, arguments)

    def _add_format(self, traced: TracedKernel | None, leaves: Sequence[Leaf]) -> CallFormat | None:
        """Return the format of a kernel's instructions; None if it cannot be recorded."""
        assert traced is not None
        form = self._formats[traced] = None
        if can_record(traced):
            form = self._formats[traced] = CallFormat(traced, leaves, self._small_size, self._load)
            form.player = len(self._players)
            form.number = len(self._new_operations)
            self._new_operations.append((form.operation, traced.consts))
        return form

    def _write_call(self, form: CallFormat, inputs: bytes) -> MemoryBlock:
        """Write a call's instruction, and return the block of its result."""
        small_words, large_words = form.operation.small_words, form.operation.large_words
        small = block = self.memory.allocate(large_words or small_words)
        if large_words and small_words:
            small = block.companion = self.memory.allocate(small_words)
        self._write(form.player, form.number, small.reference, block.reference, inputs)
        self._work_nbytes += form.traced.work_nbytes
        form.known[inputs] = weakref.ref(block)
        form.retained.append(block)
        return block

    def _write(self, player: int, number: int, small: int, large: int, inputs: bytes) -> None:
        if player != self._parts[-1][1]:
            self._parts.append((len(self._code) // 4, player))
        self._code += _pack_header(number, small & ADDRESS_MASK, large & ADDRESS_MASK)
        self._code += inputs

    def _load(self, value: Value) -> TapedValue:
        """Return the handle of a tensor in the memory; one that comes from elsewhere is copied there once."""
        value = original_of(value)
        if type(value) is TapedValue:
            return value
        if value not in self._loaded:
            contents = words.encode(value.numbers, value.dtype)
            num_words = round_up(max(1, len(contents) // 4), LARGE_CHUNK)
            block = self.memory.allocate(num_words)
            for start in range(0, 4 * num_words, 4 * LARGE_CHUNK):
                chunk = contents[start : start + 4 * LARGE_CHUNK].ljust(4 * LARGE_CHUNK, b"\0")
                self._write(player=0, number=0, small=0, large=block.reference + start // 4, inputs=chunk)
            self._loaded[value] = TapedValue(block, LeafLayout.of(value.shape, value.dtype))
        return self._loaded[value]

    # --- playing ----------------------------------------------------------------------------------------------

    def play(self) -> None:
        """Start to compute all calls so far."""
        if not self._code:
            return
        if len(self._new_operations) > 1 or not self._players:
            self._add_player()
        stretch = TapeStretch(bytes(self._code), self._parts)
        self._code.clear()
        self._parts = [(0, 0)]
        self._work_nbytes = 0
        self.play_stretch(stretch, self._optimizer.learning_rate)
        self.memory.num_played += 1
        for form in filter(None, self._formats.values()):
            form.forget_freed()
        self.on_played(stretch)

    def _add_player(self) -> None:
        operations, consts = zip(*self._new_operations, strict=True)
        longest = max(operation.num_words for operation in operations)
        code_words = 2 * max(STRETCH_WORDS, 1 << longest.bit_length())
        self._players.append(_Player(compile_player(operations), list(consts), code_words))
        self._new_operations = [(LOAD, ())]  # XLA would compile a lone operation in another way than a branch

    def play_stretch(self, stretch: TapeStretch, rate: float) -> None:
        """Execute instructions on the memory as it is now."""
        code = np.frombuffer(stretch.code, np.uint32)
        stops = [*(start for start, _ in stretch.parts[1:]), len(code)]
        for (start, index), stop in zip(stretch.parts, stops, strict=True):
            if start < stop:
                self._play_part(self._players[index], code[start:stop], rate)

    def _play_part(self, player: _Player, code: Any, rate: float) -> None:
        num_words = max(player.code_words, 1 << len(code).bit_length())
        padded = host_arrays.empty(4 * num_words).view(np.uint32)
        padded[: len(code)] = code
        self.memory.words = player.play(
            self.memory.take(), np.float32(rate), player.consts, padded, np.uint32(len(code))
        )
