"""Let several iterators over the user's stream run side by side, in any thread."""

from __future__ import annotations

import copy
from collections.abc import Iterable, Iterator
from typing import Any, Final

from psgdsim.data.pytorch.samples import is_iterable_dataset

_GENERATORS: Final = frozenset({"Generator", "RandomState", "Random"})
"""The classes of the random generators of PyTorch, numpy and Python."""


def unshared(given: Any, copies: dict[int, Any] | None = None) -> Any:
    """Return a copy of a stream with its own stages, counters and random generators, but the same data.

    A stage of a pipeline may keep its position in itself. A deep copy would duplicate the data.
    """
    copies = {} if copies is None else copies
    if id(given) in copies:
        return copies[id(given)]
    if type(given).__name__ in _GENERATORS:
        return copies.setdefault(id(given), copy.deepcopy(given))
    if type(given) in (list, tuple) and given and _is_stage(given[0]):
        return type(given)(unshared(each, copies) for each in given)
    if not _is_stage(given):
        return given
    try:
        own = copies[id(given)] = object.__new__(type(given))  # `copy.copy` shares the `__dict__` of Hugging Face's
    except TypeError:  # it derives from a built-in class
        return given
    vars(own).update({name: unshared(value, copies) for name, value in vars(given).items()})
    return own


def _is_stage(given: Any) -> bool:
    """Whether an object produces samples, as opposed to holding them or being a running iterator."""
    is_plain = hasattr(given, "__dict__") and not getattr(given, "__slots__", ())
    if not is_plain or hasattr(given, "__del__"):  # a copy would close the original's files
        return False
    if is_iterable_dataset(given):
        return True
    return isinstance(given, Iterable) and not isinstance(given, Iterator) and not hasattr(given, "__getitem__")
