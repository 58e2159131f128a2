"""The compiled loop that executes a tape's instructions.

An instruction is a sequence of words: the operation's number, the addresses of its small and of its large results, and
its inputs. An input is a reference into the memory, or else the numbers themselves, such as sample ids.

XLA would copy the whole memory for an operation that both reads and writes it. So an operation writes its results to a
scratch buffer, from which a second loop moves them to the memory.
"""

from __future__ import annotations

import functools
import itertools
import math
from collections.abc import Callable, Hashable, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

import numpy as np

from psgdsim.base.grouping import group_pairs
from psgdsim.base.lazy import jax, jnp
from psgdsim.base.types import Array
from psgdsim.sim.values.handles import DType
from psgdsim.sim.values.tape.words import from_words, to_words

HEADER_WORDS: Final = 3
REFERENCE_WORDS: Final = 2
"""A reference is an address, and a serial number that only the recorder needs."""

SMALL_CHUNK: Final = 4
LARGE_CHUNK: Final = 256
"""The words of small and of large results that are moved at once; their space is a multiple of that."""

RATE_ADDRESS: Final = 0
"""Where the memory holds the base learning rate."""

MAX_CACHED_PLAYERS: Final = 32

FEW_TENSORS: Final = 16
"""More like inputs or results, as of a collective, are moved together: XLA compiles a function for each move."""

_COMPILER_OPTIONS: Final = {"xla_backend_optimization_level": 3}
"""XLA's default. With jax's switch for quick compilation, an operation's last bits would depend on the other ones."""


class OperationInput(NamedTuple):
    """An input of an operation; `is_held` says that it is in the memory, and not in the instruction."""

    shape: tuple[int, ...]
    dtype: DType
    is_held: bool

    @property
    def num_words(self) -> int:
        """The input's length in an instruction."""
        return REFERENCE_WORDS if self.is_held else math.prod(self.shape)


class OperationOutput(NamedTuple):
    """A leaf of an operation's result, by index, and its offset among the small or the large results [word].

    The leaves of one `group` have the same type, and follow each other in the memory.
    """

    leaf: int
    is_small: bool
    offset: int
    group: int = 0


@dataclass(frozen=True)
class TapeOperation:
    """A traced kernel as the player sees it. Equal operations share compiled players, also between runs.

    Attributes:
        name: the kernel's name.
        structure: equal for programs that compute the same.
        inputs: the program's data.
        outputs: the results that are stored.
        small_words: the space for the small results.
        large_words: the space for the large results.
        program: `(consts, data) -> leaves of the result`.
    """

    name: str
    structure: Hashable
    inputs: tuple[OperationInput, ...]
    outputs: tuple[OperationOutput, ...]
    small_words: int
    large_words: int
    program: Callable[[Sequence[Array], Sequence[Array]], Sequence[Array]] = field(compare=False)

    @property
    def num_words(self) -> int:
        """The length of an instruction."""
        return HEADER_WORDS + sum(entry.num_words for entry in self.inputs)


LOAD: Final = TapeOperation(
    name="load",
    structure=None,
    inputs=(OperationInput((LARGE_CHUNK,), np.dtype(np.uint32), is_held=False),),
    outputs=(OperationOutput(leaf=0, is_small=False, offset=0),),
    small_words=0,
    large_words=LARGE_CHUNK,
    program=lambda _consts, data: data,
)
"""Copies a chunk from the instruction to the memory."""


@functools.lru_cache(MAX_CACHED_PLAYERS)
def compile_player(operations: tuple[TapeOperation, ...]) -> Callable[..., Array]:
    """Return `(memory, rate, consts of each operation, code, words of code) -> memory`, which reuses the memory."""
    num_words = np.array([operation.num_words for operation in operations], np.uint32)
    small_words = np.array([operation.small_words for operation in operations], np.uint32)
    large_words = np.array([operation.large_words for operation in operations], np.uint32)

    def play(memory: Array, rate: Array, consts: Sequence[Any], code: Array, stop: Array) -> Array:
        branches = [
            functools.partial(_execute, operation, held, code)
            for operation, held in zip(operations, consts, strict=True)
        ]

        def step(carry: tuple[Array, Array, Array]) -> tuple[Array, Array, Array]:
            position, memory, scratch = carry
            number, small_address, large_address = jax.lax.dynamic_slice(code, [position], [HEADER_WORDS])
            scratch = jax.lax.switch(number.astype(np.int32), branches, position, memory, scratch)
            length, small, large = (jnp.asarray(sizes)[number] for sizes in (num_words, small_words, large_words))
            memory = _move(scratch, np.uint32(0), memory, small_address, small, SMALL_CHUNK)
            memory = _move(scratch, small, memory, large_address, large, LARGE_CHUNK)
            return position + length, memory, scratch

        memory = memory.at[RATE_ADDRESS].set(to_words(rate)[0])
        scratch = jnp.zeros(max(LARGE_CHUNK, int((small_words + large_words).max())), np.uint32)
        return jax.lax.while_loop(lambda carry: carry[0] < stop, step, (np.uint32(0), memory, scratch))[1]

    return jax.jit(play, donate_argnums=0, compiler_options=_COMPILER_OPTIONS)


def _execute(
    operation: TapeOperation, consts: Sequence[Array], code: Array, position: Array, memory: Array, scratch: Array
) -> Array:
    """Return the scratch buffer with the results of the instruction at a position."""
    instruction = jax.lax.dynamic_slice(code, [position], [operation.num_words])
    results = operation.program(consts, _read_inputs(operation.inputs, instruction, memory))
    for outputs in group_pairs((output.group, output) for output in operation.outputs).values():
        parts = [results[output.leaf] for output in outputs]
        if len(parts) > FEW_TENSORS:
            parts = [jnp.stack(parts)]
        for part, output in zip(parts, outputs, strict=False):
            place = output.offset if output.is_small else operation.small_words + output.offset
            scratch = jax.lax.dynamic_update_slice(scratch, to_words(part), [np.uint32(place)])
    return scratch


def _read_inputs(inputs: Sequence[OperationInput], instruction: Array, memory: Array) -> list[Array]:
    """Return the data of an instruction."""
    starts = list(itertools.accumulate((entry.num_words for entry in inputs), initial=HEADER_WORDS))
    data: dict[int, Array] = {}
    for entry, places in group_pairs((entry, place) for place, entry in enumerate(inputs)).items():
        if entry.is_held and len(places) > FEW_TENSORS:
            addresses = instruction[np.array([starts[place] for place in places])]
            words = jax.vmap(functools.partial(_load, entry, memory))(addresses)
            data.update(zip(places, from_words(words, entry.dtype).reshape(len(places), *entry.shape), strict=True))
            continue
        for place in places:
            words = jax.lax.slice(instruction, [starts[place]], [starts[place + 1]])
            if entry.is_held:
                words = _load(entry, memory, jax.lax.index_in_dim(words, 0, keepdims=False))
            data[place] = from_words(words, entry.dtype).reshape(entry.shape)
    return [data[place] for place in range(len(inputs))]


def _load(entry: OperationInput, memory: Array, address: Array) -> Array:
    return jax.lax.dynamic_slice(memory, [address], [math.prod(entry.shape)])


def _move(scratch: Array, start: Array, memory: Array, address: Array, num_words: Array, chunk: int) -> Array:
    """Return the memory with words from the scratch buffer; their number differs by operation, and a slice's cannot."""

    def move_chunk(index: Array, memory: Array) -> Array:
        words = jax.lax.dynamic_slice(scratch, [start + index * chunk], [chunk])
        return jax.lax.dynamic_update_slice(memory, words, [address + index * chunk])

    return jax.lax.fori_loop(np.uint32(0), num_words // chunk, move_chunk, memory)
