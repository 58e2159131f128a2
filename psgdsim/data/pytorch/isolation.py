"""Let several iterators over the user's stream run side by side, in any thread."""

from __future__ import annotations

import copy
from collections.abc import Iterable, Iterator
from typing import Any, Final

from psgdsim.data.pytorch.samples import is_iterable_dataset

_RNG_CLASS_NAMES: Final = frozenset({"Generator", "RandomState", "Random"})
"""The classes of the random generators of PyTorch, numpy and Python."""


def copy_pipeline(obj: Any, copies: dict[int, Any] | None = None) -> Any:
    """Return a copy of a stream with separate stages, counters and random generators, but the same data.

    A stage of a pipeline may store the read position. A deep copy would duplicate the data.
    """
    copies = {} if copies is None else copies
    if id(obj) in copies:
        return copies[id(obj)]
    if type(obj).__name__ in _RNG_CLASS_NAMES:
        return copies.setdefault(id(obj), copy.deepcopy(obj))
    if type(obj) in (list, tuple) and obj and _is_pipeline_stage(obj[0]):
        return type(obj)(copy_pipeline(stage, copies) for stage in obj)
    if not _is_pipeline_stage(obj):
        return obj
    try:
        clone = copies[id(obj)] = object.__new__(type(obj))  # `copy.copy` shares the `__dict__` of Hugging Face's
    except TypeError:  # it derives from a built-in class
        return obj
    vars(clone).update({name: copy_pipeline(value, copies) for name, value in vars(obj).items()})
    return clone


def _is_pipeline_stage(obj: Any) -> bool:
    """Whether an object produces samples, as opposed to being a container or a running iterator."""
    is_plain = hasattr(obj, "__dict__") and not getattr(obj, "__slots__", ())
    if not is_plain or hasattr(obj, "__del__"):  # a copy would close the original's files
        return False
    if is_iterable_dataset(obj):
        return True
    return isinstance(obj, Iterable) and not isinstance(obj, Iterator) and not hasattr(obj, "__getitem__")
