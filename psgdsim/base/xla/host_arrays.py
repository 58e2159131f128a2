"""Host arrays aligned to `ALIGNMENT` bytes, which jax can use without a copy."""

from __future__ import annotations

import ctypes
import itertools
from collections.abc import Callable, Sequence
from typing import Any, Final

from psgdsim.base.lazy import np
from psgdsim.base.xla import rounding

ALIGNMENT: Final = 64


def empty(nbytes: int) -> Any:
    """Return `nbytes` of aligned, uninitialized memory as a numpy array."""
    memory = np.empty(nbytes + ALIGNMENT, np.uint8)
    start = -ctypes.addressof(ctypes.c_char.from_buffer(memory.data)) % ALIGNMENT  # faster than `.ctypes.data`
    return memory[start : start + nbytes]


def aligned(array: Any) -> Any:
    """Return an array that jax need not copy: this one, or numpy's copy of it, which is quicker than jax's."""
    if type(array) is not np.ndarray or not array.ctypes.data % ALIGNMENT:
        return array
    copy = empty(array.nbytes).view(array.dtype).reshape(array.shape)
    copy[...] = array
    return copy


def join(parts: Sequence[Any]) -> Any:
    """Return vectors of one dtype as one vector.

    Args:
        parts: at least one, of numpy or jax.

    Example:
        >>> import numpy as np
        >>> join([np.arange(2), np.arange(1)])
        array([0, 1, 0])
    """
    arrays = [np.asarray(part) for part in parts]
    if (whole := _whole(arrays)) is not None:
        return whole
    joined = empty(sum(array.nbytes for array in arrays)).view(arrays[0].dtype)
    return np.concatenate(arrays, out=joined)


def _whole(arrays: Sequence[Any]) -> Any:
    """Return one view of arrays that are adjacent in one buffer of bytes, as from `side_by_side`; otherwise None."""
    memory = arrays[0].base
    if type(memory) is not np.ndarray or memory.dtype != np.uint8 or memory.ndim != 1 or not memory.flags.owndata:
        return None
    first = end = arrays[0].ctypes.data
    for array in arrays:
        if array.base is not memory or array.ctypes.data != end or not array.flags.c_contiguous:
            return None
        end += array.nbytes
    start = first - memory.ctypes.data
    return memory[start : start + end - first].view(arrays[0].dtype)


def side_by_side(arrays: Sequence[Any]) -> list[Any]:
    """Allocate arrays with the same shapes and dtypes, adjacent in one buffer."""
    memory = empty(sum(array.nbytes for array in arrays))
    ends = list(itertools.accumulate((array.nbytes for array in arrays), initial=0))
    places = itertools.pairwise(ends)
    return [
        memory[start:end].view(array.dtype).reshape(array.shape)
        for array, (start, end) in zip(arrays, places, strict=True)
    ]


def computed(function: Callable[..., Any], one: Any, other: Any, result: Any = None) -> Any:
    """Apply an elementwise numpy function to float32 values, with a result that is bit-identical to jax's.

    Args:
        function: one that rounds once, such as `numpy.add`.
        one: an array; numpy must be able to do so on this machine (see `rounding.is_like_jax`).
        other: one of the same shape, or a number.
        result: where to put it; new memory if None.
    """
    result = empty(one.nbytes).view(np.float32).reshape(one.shape) if result is None else result
    return rounding.as_jax(function, one, other, result)
