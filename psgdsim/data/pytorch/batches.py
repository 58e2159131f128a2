"""Copy and measure a batch of any structure."""

from __future__ import annotations

import copy
import sys
from collections.abc import Mapping, MutableMapping
from typing import Any, Final

from psgdsim.base.lazy import np

_ATOMIC_TYPES: Final = frozenset({type(None), bool, int, float, str, bytes})

_OBJECT_NBYTES: Final = 128
"""The approximate memory overhead of a tensor or a container."""


def copy_batch(batch: Any) -> Any:
    """Return a deep copy; of a tensor that is a view, only the viewed elements."""
    import torch

    if isinstance(batch, torch.Tensor):
        return batch.clone()
    # A flat list, such as one of tokens.
    if type(batch) is list and batch and type(batch[0]) in _ATOMIC_TYPES and type(batch[-1]) in _ATOMIC_TYPES:
        return list(batch)
    if type(batch) in (list, tuple) or hasattr(batch, "_make"):
        return getattr(batch, "_make", type(batch))([copy_batch(item) for item in batch])
    if isinstance(batch, dict) and isinstance(clone := copy.copy(batch), MutableMapping):
        for key, item in batch.items():
            clone[key] = copy_batch(item)
        return clone
    return copy.deepcopy(batch)


def guess_size(batch: Any) -> int | None:
    """Return the length of the first axis of a batch's first tensor; None if the batch has no tensor."""
    if isinstance(num := getattr(batch, "num_graphs", None), int):
        return num
    if getattr(batch, "ndim", 0):
        return len(batch)
    if not isinstance(batch, Mapping | list | tuple):
        return None
    parts = batch.values() if isinstance(batch, Mapping) else batch
    return next(filter(None, map(guess_size, parts)), None)


def has_axis_of(batch: Any, size: int) -> bool:
    """Return whether a batch may have this many samples, although its first tensor has another length.

    They may be along a second axis, as for recurrent layers, or show only in the labels, as for packed sequences.
    """
    if not isinstance(batch, Mapping | list | tuple):
        shape = tuple(getattr(batch, "shape", ()))
        is_sequence = len(shape) > 2 or "int" in str(getattr(batch, "dtype", ""))
        return size in shape[: 1 + is_sequence]
    return any(has_axis_of(part, size) for part in (batch.values() if isinstance(batch, Mapping) else batch))


def guess_nbytes(batch: Any, depth: int = 6) -> int:
    """Estimate the memory of a batch; the size of a long list is extrapolated from the first item."""
    if isinstance(nbytes := getattr(batch, "nbytes", None), int | np.integer):
        return _OBJECT_NBYTES + int(nbytes)
    if type(batch) in _ATOMIC_TYPES or not depth:
        return sys.getsizeof(batch)
    if isinstance(batch, list | tuple) and len(batch) > 8:
        return _OBJECT_NBYTES + len(batch) * guess_nbytes(batch[0], depth - 1)
    if isinstance(batch, list | tuple):
        return _OBJECT_NBYTES + sum(guess_nbytes(item, depth - 1) for item in batch)
    named = batch if isinstance(batch, Mapping) else getattr(batch, "__dict__", {})
    pixels = getattr(batch, "width", 0) * getattr(batch, "height", 0) if hasattr(batch, "getbands") else 0
    return _OBJECT_NBYTES + 4 * pixels + sum(guess_nbytes(item, depth - 1) for item in named.values())
