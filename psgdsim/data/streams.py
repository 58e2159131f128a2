"""Samples that are read on demand, for data that is larger than memory."""

from __future__ import annotations

import functools
import weakref
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Final

from psgdsim.base.arrays.trees import shape_struct
from psgdsim.base.lazy import jax, jnp, np
from psgdsim.base.system.limits import address_limit
from psgdsim.base.tables import cells
from psgdsim.base.user_code.home_thread import call_in_home_thread
from psgdsim.base.user_code.own_objects import hashed_as
from psgdsim.data.site_rows import SiteRows

MAX_LOADED_NBYTES: Final = 2**30
"""Larger data is streamed, unless the scenario says otherwise [byte]."""

MAX_STREAMED_EVAL_ROWS: Final = 16384
"""The maximum number of streamed samples to evaluate, unless the scenario sets a limit."""

_RUNTIME_NBYTES: Final = 2**31
"""About the address space that jax and its threads take."""


@hashed_as("streamed rows", lambda rows: {"read": rows._read, "places": rows._indices})  # noqa: SLF001 - its own
class StreamedRows:
    """An array-like object that reads rows on demand; see `some_rows` for the arguments."""

    def __init__(self, read: Callable[[np.ndarray], np.ndarray], indices: np.ndarray) -> None:
        first = read(indices[:1])
        self._read, self._indices = read, indices
        self.shape: tuple[int, ...] = (len(indices), *first.shape[1:])
        self.dtype, self.nbytes = first.dtype, len(indices) * first.nbytes

    def __len__(self) -> int:
        return len(self._indices)

    def __getitem__(self, ids: Any) -> np.ndarray:
        indices = self._indices[ids]
        return self._read(indices.reshape(-1)).reshape((*indices.shape, *self.shape[1:]))


class RedrawnRows(StreamedRows):
    """Streamed rows for evaluations; training kernels get None and redraw the rows (see `Model.train_loss`).

    Any array operation other than indexing reads all rows.
    """

    def __getitem__(self, ids: Any) -> np.ndarray:
        return call_in_home_thread(functools.partial(super().__getitem__, ids))

    def __array__(self, dtype: Any = None, copy: bool | None = None) -> np.ndarray:  # noqa: FBT001 (numpy's protocol)
        return np.asarray(self[:], dtype)

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_") or not hasattr(np.ndarray, name):
            raise AttributeError(name)
        return getattr(self[:], name)

    def __eq__(self, other: object) -> Any:
        return self[:] == other

    def __ne__(self, other: object) -> Any:
        return self[:] != other

    __hash__ = StreamedRows.__hash__


class BatchSlots:
    """The inputs of a stream of batches: an array-like object whose row i is the number `offset + i`.

    Each batch that evaluations use has `width` consecutive rows, regardless of the sample count in `sizes`. Ids beyond
    the last row belong to training batches.
    """

    def __init__(self, sizes: Sequence[int], width: int, offset: int = 0) -> None:
        self.sizes = np.array(sizes, int)
        self.width = width
        self._offset = offset
        self.shape, self.dtype = (len(sizes) * width,), np.dtype(np.int32)

    def __len__(self) -> int:
        return self.shape[0]

    def __getitem__(self, ids: Any) -> Any:
        if isinstance(ids, slice):
            ids = np.arange(*ids.indices(len(self)))
        return (ids if hasattr(ids, "dtype") else np.asarray(ids)).astype(self.dtype) + self._offset

    def batch_sizes(self, ids: np.ndarray) -> Any:
        """Return the number of samples in each of the whole batches that `ids` name."""
        return self.sizes[ids[:: self.width] // self.width]


def some_rows(read: Callable[[np.ndarray], np.ndarray], places: np.ndarray, *, stream: bool | None = None) -> Any:
    """Return inputs or targets for a `Dataset`: an array, or an object that reads rows on demand.

    Args:
        read: maps indices to rows, deterministically; the indices may be empty.
        places: the integer index of each row.
        stream: whether to read rows on demand; None to do so if the rows take more than 1 GiB, or too much
            for `ulimit -v`.
    """
    rows = StreamedRows(read, places)
    if stream or (stream is None and rows.nbytes > _max_loaded_nbytes()):
        return rows
    loaded = np.empty(rows.shape, rows.dtype)
    for chunk in row_chunks(len(rows), loaded[:1].nbytes):  # reading may take several times the size of its result
        loaded[chunk] = rows[chunk]
    return loaded


def _max_loaded_nbytes() -> int:
    """Return the maximum size of rows to load [byte]; jax copies the inputs and targets of both splits."""
    limit = address_limit()
    return MAX_LOADED_NBYTES if limit is None else min(MAX_LOADED_NBYTES, max(2**25, (limit - _RUNTIME_NBYTES) // 8))


def is_streamed(rows: Any) -> bool:
    """Whether inputs or targets are read on demand."""
    return isinstance(rows, StreamedRows) or (isinstance(rows, SiteRows) and rows.is_streamed)


def row_chunks(num_rows: int, row_nbytes: int) -> Iterator[slice]:
    """Yield slices of rows that are small enough to compute with."""
    num = 1 + cells.CHUNK_NBYTES // max(1, row_nbytes)
    return (slice(first, first + num) for first in range(0, num_rows, num))


def as_kernel_argument(rows: np.ndarray | StreamedRows | SiteRows | BatchSlots, *, is_redrawn: bool = False) -> Any:
    """Return an argument that compiled functions can index by sample ids; `is_redrawn` is for `RedrawnRows`."""
    if isinstance(rows, BatchSlots):
        return _register_static(_IdentityRows)()
    if isinstance(rows, SiteRows) and not rows.is_streamed:
        held = rows.rows if len(rows.rows) else rows.made_up
        return _register_dataclass(_ShiftedRows)(jnp.asarray(held), jnp.int32(rows.first), jnp.int32(len(rows)))
    if not isinstance(rows, StreamedRows | SiteRows):
        return jnp.asarray(rows)
    return _register_static(_HostRowFetcher)(
        None if is_redrawn and isinstance(rows, RedrawnRows) else weakref.proxy(rows)
    )


@dataclass(frozen=True, eq=False)
class _HostRowFetcher:
    """Fetches rows from the host. The reference is weak, because jax keeps compiled functions after a run ends."""

    rows: StreamedRows | SiteRows | None

    def __getitem__(self, ids: Any) -> Any:
        if (rows := self.rows) is None:
            return None
        result = shape_struct((*ids.shape, *rows.shape[1:]), jax.dtypes.canonicalize_dtype(rows.dtype))
        return jax.pure_callback(lambda ids: rows[np.asarray(ids)], result, ids, vmap_method="expand_dims")


@dataclass(frozen=True, eq=False)
class _ShiftedRows:
    """The rows of the sites that a process holds. Trial ids get any of them, and the ids of other sites get NaN."""

    rows: Any
    first: Any
    first_trial: Any

    def __getitem__(self, ids: Any) -> Any:
        num = len(self.rows)
        places = jnp.where(ids >= self.first_trial, ids % num, jnp.where(ids >= self.first, ids - self.first, num))
        return jnp.asarray(self.rows).at[places].get(mode="fill")


@dataclass(frozen=True)
class _IdentityRows:
    """The training inputs of `BatchSlots`: row i is the id i."""

    def __getitem__(self, ids: Any) -> Any:
        return ids


@functools.cache
def _register_static(kind: type) -> Any:
    return jax.tree_util.register_static(kind)


@functools.cache
def _register_dataclass(kind: type) -> Any:
    return jax.tree_util.register_dataclass(kind)
