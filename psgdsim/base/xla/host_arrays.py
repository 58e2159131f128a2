"""Host arrays aligned to `ALIGNMENT` bytes, which jax can use without a copy, and bit-exact arithmetic."""

from __future__ import annotations

import ctypes
import itertools
from collections.abc import Callable, Sequence
from typing import Any, Final

from psgdsim.base.lazy import np
from psgdsim.base.xla.buffer_pool import BUFFER_POOL, MIN_NBYTES

ALIGNMENT: Final = 64

_TINY_BITS: Final = (127 - 100) << 23
"""The bits of 2^-100 in float32. A sum at least this large is the same with or without a subnormal addend."""

_BLOCK_SIZE: Final = 2**16
"""The number of values that are computed and checked together, few enough to stay in the CPU cache."""


def fetch(array: Any) -> Any:
    """Return an array as numpy's, or raise the error of its computation.

    `np.asarray` alone waits for ever, and ignores signals, if XLA has had no memory for the array.
    """
    if hasattr(array, "block_until_ready"):
        array.block_until_ready()
    return np.asarray(array)


def empty(nbytes: int) -> Any:
    """Return `nbytes` of aligned, uninitialized memory as a numpy array."""
    memory = np.empty(nbytes + ALIGNMENT, np.uint8)
    start = -ctypes.addressof(ctypes.c_char.from_buffer(memory.data)) % ALIGNMENT  # faster than `.ctypes.data`
    return memory[start : start + nbytes]


def empty_pooled(nbytes: int) -> Any:
    """Like `empty`, for memory that is needed again in every step (see `buffer_pool`)."""
    return BUFFER_POOL.allocate(nbytes) if BUFFER_POOL.is_enabled and nbytes >= MIN_NBYTES else empty(nbytes)


def ensure_aligned(array: Any) -> Any:
    """Return an array that jax need not copy: `array`, or an aligned copy, which numpy makes faster than jax."""
    if type(array) is not np.ndarray or not array.ctypes.data % ALIGNMENT:
        return array
    copy = empty(array.nbytes).view(array.dtype).reshape(array.shape)
    copy[...] = array
    return copy


def join(parts: Sequence[Any]) -> Any:
    """Return one or more numpy or jax vectors of one dtype as one vector.

    Example:
        >>> import numpy as np
        >>> join([np.arange(2), np.arange(1)])
        array([0, 1, 0])
    """
    arrays = [fetch(part) for part in parts]
    if (whole := _contiguous_view(arrays)) is not None:
        return whole
    joined = empty_pooled(sum(array.nbytes for array in arrays)).view(arrays[0].dtype)
    return np.concatenate(arrays, out=joined)


def _contiguous_view(arrays: Sequence[Any]) -> Any:
    """Return one view of arrays that are adjacent in one buffer, as from `allocate_adjacent`; otherwise None."""
    memory = arrays[0].base
    if type(memory) is not np.ndarray or memory.dtype != np.uint8 or memory.strides != (1,):
        return None
    first = end = arrays[0].ctypes.data
    for array in arrays:
        if array.base is not memory or array.ctypes.data != end or not array.flags.c_contiguous:
            return None
        end += array.nbytes
    start = first - memory.ctypes.data
    return memory[start : start + end - first].view(arrays[0].dtype)


def allocate_adjacent(arrays: Sequence[Any]) -> list[Any]:
    """Allocate arrays with the same shapes and dtypes, adjacent in one buffer."""
    memory = empty_pooled(sum(array.nbytes for array in arrays))
    ends = list(itertools.accumulate((array.nbytes for array in arrays), initial=0))
    spans = itertools.pairwise(ends)
    return [
        memory[start:end].view(array.dtype).reshape(array.shape)
        for array, (start, end) in zip(arrays, spans, strict=True)
    ]


def try_add(left: Any, right: Any) -> Any:
    """Return the sum of two arrays, or `NotImplemented` if the bits might differ from jax's sum."""
    left, right = fetch(left), fetch(right)
    if not (left.dtype == right.dtype == np.float32 and left.shape == right.shape):
        return NotImplemented
    total = empty_pooled(left.nbytes).view(np.float32).reshape(left.shape)
    return total if _compute_like_jax(np.add, left, right, total) else NotImplemented


def try_add_in_place(total: Any, addend: Any, exact: Callable[[Any, Any], Any]) -> Any:
    """Like `try_add`, but in the memory of the vector `total`; falls back to jax's sum `exact` where needed."""
    addend = fetch(addend)
    if not (total.dtype == addend.dtype == np.float32 and total.shape == addend.shape):
        return NotImplemented
    scratch = np.empty(min(_BLOCK_SIZE, total.size), np.float32)
    for start in range(0, total.size, _BLOCK_SIZE):
        block = total[start : start + _BLOCK_SIZE]
        other = addend[start : start + _BLOCK_SIZE]
        result = scratch[: block.size]
        block[...] = result if _compute_like_jax(np.add, block, other, result) else exact(block, other)
    return total


def try_scale(arrays: Sequence[Any], factor: float) -> Any:
    """Return arrays times a number, as adjacent parts of one vector; or `NotImplemented`, as in `try_add`."""
    arrays, number = [fetch(array) for array in arrays], np.float32(factor)
    # Beyond these bounds, a subnormal operand could have a product above `_TINY_BITS`.
    if not (2.0**-100 <= abs(number) <= 2.0**20 and all(array.dtype == np.float32 for array in arrays)):
        return NotImplemented
    products = allocate_adjacent(arrays)
    is_same = all(
        _compute_like_jax(np.multiply, array, number, out) for array, out in zip(arrays, products, strict=True)
    )
    return products if is_same else NotImplemented


def _compute_like_jax(function: Callable[..., Any], left: Any, right: Any, result: Any) -> bool:
    """Compute `function(left, right)` into `result`, and return whether jax would give the same bits.

    jax flushes subnormal numbers to zero and numpy does not. That can only show in a result that is tiny but not zero.
    """
    left = left.reshape(-1)
    right = right.reshape(-1)
    result = result.reshape(-1)
    with np.errstate(all="ignore"):
        for start in range(0, left.size, _BLOCK_SIZE):
            block = slice(start, start + _BLOCK_SIZE)
            function(left[block], right if right.size == 1 else right[block], out=result[block])
            doubled = result[block].view(np.uint32) * 2  # without the sign
            doubled -= 1  # zero becomes the largest
            if doubled.min() < 2 * _TINY_BITS - 1:
                return False
    return True
