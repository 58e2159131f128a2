"""Rows that stay where they are until a step needs them: for data that is larger than memory."""

from __future__ import annotations

import functools
import weakref
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

from psgdsim.input_columns import cells

if TYPE_CHECKING:
    import numpy as np

MAX_LOADED: Final = 2**30
"""Rows that take more are streamed, unless a scenario says otherwise [byte]."""


class Streamed:
    """Stands for an array of rows, and reads those that it is asked for; see `some_rows` for the arguments."""

    def __init__(self, read: Callable[[np.ndarray], np.ndarray], places: np.ndarray) -> None:
        first = read(places[:1])
        self._read, self._places = read, places
        self.shape: tuple[int, ...] = (len(places), *first.shape[1:])
        self.dtype, self.nbytes = first.dtype, len(places) * first.nbytes

    def __len__(self) -> int:
        return len(self._places)

    def __getitem__(self, ids: Any) -> np.ndarray:
        places = self._places[ids]
        return self._read(places.reshape(-1)).reshape((*places.shape, *self.shape[1:]))


def some_rows(read: Callable[[np.ndarray], np.ndarray], places: np.ndarray, *, stream: bool | None = None) -> Any:
    """Return inputs or targets for a `Dataset`: an array, or what reads its rows when they are needed.

    Args:
        read: `(some places) -> their rows`, always the same ones; there may be no places.
        places: where each row is, integers.
        stream: whether to read them only when they are needed; None if they take more than 1 GiB.
    """
    import numpy as np

    rows = Streamed(read, places)
    if stream or (stream is None and rows.nbytes > MAX_LOADED):
        return rows
    loaded = np.empty(rows.shape, rows.dtype)
    for some in stretches(len(rows), loaded[:1].nbytes):  # reading may take several times the size of its result
        loaded[some] = rows[some]
    return loaded


def stretches(num_rows: int, row_nbytes: int) -> Iterator[slice]:
    """Yield stretches of rows that are small enough to compute with."""
    num = 1 + cells.PIECE_NBYTES // max(1, row_nbytes)
    return (slice(first, first + num) for first in range(0, num_rows, num))


def for_kernels(rows: np.ndarray | Streamed) -> Any:
    """Return what compiled functions take as an argument, and index with sample ids."""
    import jax.numpy as jnp

    return _static_fetcher()(weakref.proxy(rows)) if isinstance(rows, Streamed) else jnp.asarray(rows)


@dataclass(frozen=True, eq=False)
class _Fetcher:
    """Fetches rows from the host; it holds them weakly, for jax keeps compiled functions after their run."""

    rows: Streamed

    def __getitem__(self, ids: Any) -> Any:
        import jax
        import numpy as np

        like: Any = jax.ShapeDtypeStruct
        result = like((*ids.shape, *self.rows.shape[1:]), jax.dtypes.canonicalize_dtype(self.rows.dtype))
        return jax.pure_callback(lambda ids: self.rows[np.asarray(ids)], result, ids, vmap_method="expand_dims")


@functools.cache
def _static_fetcher() -> Any:
    import jax

    return jax.tree_util.register_static(_Fetcher)
