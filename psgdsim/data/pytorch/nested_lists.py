"""Tell a list with each worker's samples from a list of samples that are themselves lists."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Literal

Collation = Literal["pairs", "stacked", "custom"]
"""How samples become a batch: as `(input, target)` pairs, by PyTorch's default, or by the user's `collate_fn`."""


def is_dataset(item: Any) -> bool:
    """Whether a list item has the type of a data set."""
    import torch

    if isinstance(item, torch.utils.data.Dataset | torch.utils.data.DataLoader):
        return True
    is_sample = isinstance(item, Sequence | Mapping) or hasattr(item, "dtype") or hasattr(item, "keys")
    return hasattr(item, "__len__") and hasattr(item, "__getitem__") and not is_sample


def may_hold_datasets(items: Any) -> bool:
    """Whether each item of a list is a data set, or has the form of a list of samples."""
    if not isinstance(items, list | tuple):
        return False
    return all(is_dataset(item) or _may_be_samples(item) for item in items) and any(map(_is_non_empty, items))


def holds_datasets(items: Sequence[Any], num_workers: int | None, collation: Collation) -> bool:
    """Return whether the items of a list that passes `may_hold_datasets` are data sets.

    A conversation or a tagged sentence has the same form as a list of samples. So the items count as data sets only if
    there is one item per worker, or if the items could not be collated as samples.
    """
    if len(items) == num_workers or any(map(is_dataset, items)):
        return True
    if collation == "custom" or not all(_is_record(item[0]) for item in items if item):
        return False
    lengths = set(map(len, items))
    return lengths != {2} if collation == "pairs" else len(lengths) > 1


def _is_non_empty(item: Any) -> bool:
    return not isinstance(item, list | tuple) or bool(item)


def _may_be_samples(item: Any) -> bool:
    """Whether a list's first and last items are alike (not `[input, target]`); an array tuple is one sample."""
    if type(item) not in (list, tuple):
        return False
    if not item:
        return True
    first, last = item[0], item[-1]
    if _is_record(first):
        return type(first) is type(last)
    is_data = isinstance(first, str) or getattr(first, "ndim", 0) > 0
    return isinstance(item, list) and is_data and _type_signature(first) == _type_signature(last)


def _is_record(value: Any) -> bool:
    return isinstance(value, list | tuple | Mapping)


def _type_signature(value: Any) -> tuple[Any, ...]:
    return type(value), getattr(value, "ndim", None), getattr(value, "dtype", None)
