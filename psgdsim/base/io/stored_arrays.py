"""Arrays that are saved and sent in pieces, so that an array in a file is never fully in memory."""

from __future__ import annotations

import errno
import math
import os
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, NamedTuple

from psgdsim.base.errors import CheckpointError
from psgdsim.base.lazy import jax, np
from psgdsim.base.xla import host_arrays

PIECE_NBYTES: Final = 2**19

_BIT_WIDTHS: Final = {"int": (8, 16, 32, 64), "uint": (8, 16, 32, 64), "float": (16, 32, 64)}

DTYPES: Final = {
    "BOOL": "bool",
    "BF16": "bfloat16",
    "F8_E4M3": "float8_e4m3fn",
    "F8_E5M2": "float8_e5m2",
    "C64": "complex64",
    **{f"{kind[0].upper()}{size}": f"{kind}{size}" for kind, sizes in _BIT_WIDTHS.items() for size in sizes},
}
"""The supported dtypes, by safetensors name."""

DTYPE_CODES: Final = {name: code for code, name in DTYPES.items()}
"""The inverse of `DTYPES`."""


class FileLocation(NamedTuple):
    """The position of an array's first byte in a file."""

    file: os.PathLike[str]
    offset: int


@dataclass(frozen=True, eq=False)
class StoredArray:
    """An array, or the key data of jax random keys, held in memory or in a file.

    Attributes:
        dtype: one of `DTYPES`.
        shape: the array's shape.
        source: a numpy array in C order, or the location of the bytes in a file.
        key_kind: the PRNG implementation, for random keys.
        name: the array's name in the source file or message.
    """

    dtype: np.dtype[Any]
    shape: tuple[int, ...]
    source: Any
    key_kind: str | None = None
    name: str = ""

    @property
    def nbytes(self) -> int:
        """The size of the array's data [byte]."""
        return math.prod(self.shape) * self.dtype.itemsize

    def iter_pieces(self) -> Iterator[memoryview]:
        """Yield the array's bytes, at most `PIECE_NBYTES` at a time; raise `OSError` if a read fails."""
        starts = range(0, self.nbytes, PIECE_NBYTES)
        if not starts:
            return
        if not isinstance(self.source, FileLocation):
            whole = memoryview(self.source.reshape(-1).view(np.uint8))
            yield from (whole[start : start + PIECE_NBYTES] for start in starts)
            return
        with Path(self.source.file).open("rb") as file:
            file.seek(self.source.offset)
            for start in starts:
                length = min(PIECE_NBYTES, self.nbytes - start)
                piece = file.read(length)
                if len(piece) < length:
                    raise OSError(errno.EIO, "the file ends too early")
                yield memoryview(piece)

    def to_numpy(self) -> np.ndarray[Any, Any]:
        """Return the data as a numpy array, reading the file if necessary."""
        memory = self._read() if isinstance(self.source, FileLocation) else self.source
        array: np.ndarray[Any, Any] = memory.reshape(-1).view(self.dtype).reshape(self.shape)
        return array

    def _read(self) -> Any:
        memory = host_arrays.empty(self.nbytes)
        for start, piece in zip(range(0, self.nbytes, PIECE_NBYTES), self.iter_pieces(), strict=True):
            memory[start : start + len(piece)] = piece
        return memory

    def value(self) -> Any:
        """Return the original value: a numpy array, or random keys."""
        if self.key_kind is None:
            return self.to_numpy()
        return jax.random.wrap_key_data(jax.numpy.asarray(self.to_numpy()), impl=self.key_kind)


def dtype_from_code(code: str) -> np.dtype[Any]:
    """Return the dtype that has this name in `DTYPES`."""
    import ml_dtypes  # noqa: F401 - names bfloat16 and the floats of 8 bits

    return np.dtype(DTYPES[code])


def is_key(leaf: Any) -> bool:
    """Return whether a leaf is an array of jax random keys."""
    return isinstance(leaf, jax.Array) and jax.numpy.issubdtype(leaf.dtype, jax.dtypes.prng_key)


def to_stored_array(label: str, leaf: Any) -> StoredArray:
    """Convert an array, a number or random keys to a `StoredArray`, without a copy where possible.

    Raises:
        CheckpointError: the leaf cannot be saved; the message begins with `label`.
    """
    if isinstance(leaf, StoredArray):
        return leaf
    if is_key(leaf):
        numbers = np.asarray(jax.random.key_data(leaf))
        return StoredArray(numbers.dtype, numbers.shape, numbers, str(jax.random.key_impl(leaf)))
    try:
        array = np.asarray(leaf, np.int64 if type(leaf) is int else None, order="C")
    except (OverflowError, TypeError, ValueError) as error:
        raise CheckpointError(f"{label}: cannot be saved: {error}") from None
    array = array.astype(array.dtype.newbyteorder("="), copy=False)
    if array.dtype.name not in DTYPE_CODES:
        expected = ", ".join(sorted(DTYPE_CODES))
        raise CheckpointError(f"{label}: cannot be saved: expected one of {expected}; got {array.dtype}: {leaf!r:.60}")
    return StoredArray(array.dtype, array.shape, array)
