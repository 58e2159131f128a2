"""Packing of sparse payloads, `{"indices": ..., "values": ...}`, on the host."""

from __future__ import annotations

from collections.abc import Callable
from decimal import Decimal
from typing import Any

from psgdsim.base.errors import CodecError
from psgdsim.base.lazy import np
from psgdsim.base.types import Payload, PyTree
from psgdsim.codecs.indices import IndexCoding, pack_indices, unpack_indices


def num_kept(ratio: float, size: int) -> int:
    """Return floor(ratio * size), at least 1; the ratio is taken as the decimal number that was written.

    Example:
        >>> num_kept(0.01, 250), num_kept(0.01, 5), num_kept(0.29, 100)
        (2, 1, 29)
    """
    below = int(Decimal(str(ratio)) * size)
    is_quotient = size > 0 and (below + 1) / size == ratio  # the float nearest to k / size may be just below it
    return max(1, below + is_quotient)


def sparse_pack(coding: IndexCoding) -> Callable[[Any, Any], dict[str, Any]]:
    """Return a `pack` function that encodes the indices (`raw`: plain int32) and drops out-of-range entries."""

    def pack(payload: Payload, like: PyTree) -> dict[str, Any]:
        indices, values = np.asarray(payload["indices"]), np.asarray(payload["values"])
        is_kept = indices < like.size
        indices, values = indices[is_kept], values[is_kept]
        coded = indices.astype(np.int32) if coding == "raw" else pack_indices(indices, like.size, coding)
        return {"indices": coded, "values": values}

    return pack


def sparse_unpack(
    coding: IndexCoding, count_of: Callable[[Any], int] | None = None
) -> Callable[[Any, Any], dict[str, Any]]:
    """Return the inverse of `sparse_pack`.

    Args:
        coding: the coding passed to `sparse_pack`.
        count_of: `(like) -> number of values`; None accepts any number up to the size of `like`.
    """

    def unpack(payload: Payload, like: PyTree) -> dict[str, Any]:
        values = _check_values(payload, like, None if count_of is None else count_of(like))
        coded = payload["indices"]
        indices = _check_raw_indices(coded, len(values), like.size) if coding == "raw" else None
        return {
            "indices": unpack_indices(coded, len(values), like.size, coding) if indices is None else indices,
            "values": values,
        }

    return unpack


def _check_values(payload: Payload, like: PyTree, count: int | None) -> Any:
    if not isinstance(payload, dict) or set(payload) != {"indices", "values"}:
        raise CodecError(f"payload: expected a dict of indices and values; got {payload!r:.80}")
    values = payload["values"]
    if getattr(values, "dtype", None) != like.dtype or values.ndim != 1:
        raise CodecError(f"values: expected a vector of {like.dtype}; got {values!r:.80}")
    if count is not None and len(values) != count:
        raise CodecError(f"values: truncated or damaged: expected {count} of them; got {len(values)}")
    if len(values) > like.size:
        raise CodecError(f"values: damaged: expected at most {like.size} of them; got {len(values)}")
    return values


def _check_raw_indices(indices: Any, count: int, size: int) -> Any:
    if getattr(indices, "dtype", None) != np.int32 or indices.shape != (count,):
        raise CodecError(f"indices: truncated or damaged: expected {count} of int32; got {indices!r:.80}")
    if count and (indices[0] < 0 or indices[-1] >= size or (np.diff(indices.astype(np.int64)) <= 0).any()):
        raise CodecError(f"indices: damaged: expected {count} ascending numbers of 0 to {size - 1}")
    return indices
