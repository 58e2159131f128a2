"""Arrays as words of 32 bits, one for each element, so that one memory holds all types."""

from __future__ import annotations

from typing import Any

import numpy as np

from psgdsim.base.lazy import jax, jnp
from psgdsim.base.types import Array
from psgdsim.sim.values.handles import DType


def fits_word(dtype: Any) -> bool:
    """Return whether a type is a real number of one, two or four bytes, or a flag."""
    if not isinstance(dtype, np.dtype):  # such as the type of a random key
        return False
    if jnp.issubdtype(dtype, jnp.floating):
        return int(jnp.finfo(dtype).bits) in (8, 16, 32)  # type: ignore[no-untyped-call]
    return dtype.kind in "biu" and dtype.itemsize <= 4


def _bits_type(dtype: DType) -> DType:
    return np.dtype(f"u{dtype.itemsize}")


def encode(array: Array, dtype: DType) -> bytes:
    """Return the words of an array on the host."""
    array = np.asarray(array, dtype)
    return bytes((array if dtype.itemsize == 4 else array.view(_bits_type(dtype)).astype(np.uint32)).tobytes())


def decode(words: np.ndarray, dtype: DType) -> np.ndarray:
    """Return a new vector with the elements that words on the host stand for."""
    return words.astype(_bits_type(dtype)).view(dtype)


def to_words(array: Array) -> Array:
    """Like `encode`, in a compiled function."""
    vector = jnp.ravel(array)
    if vector.dtype != bool:
        vector = jax.lax.bitcast_convert_type(vector, _bits_type(vector.dtype))
    return vector.astype(np.uint32)


def from_words(words: Array, dtype: DType) -> Array:
    """Like `decode`, in a compiled function."""
    if dtype.kind == "b":
        return words != 0
    return jax.lax.bitcast_convert_type(words.astype(_bits_type(dtype)), dtype)
