"""The arguments of users' functions."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from typing import Any


def num_required_args(function: Callable[..., Any]) -> int:
    """Return the number of positional arguments that a function needs.

    Example:
        >>> num_required_args(lambda net, rate=0.1: None)
        1
    """
    try:
        parameters = inspect.signature(function).parameters.values()
    except ValueError:  # some built-in functions have no signature
        return 0
    return sum(param.default is param.empty and param.kind <= param.POSITIONAL_OR_KEYWORD for param in parameters)


def takes_argument(function: Callable[..., Any], index: int, name: str) -> bool:
    """Return whether a function requires the positional argument `index`, or has one there that is called `name`.

    Example:
        >>> takes_argument(lambda net, worker=None: 0, 1, "worker"), takes_argument(lambda net, k=5: 0, 1, "worker")
        (True, False)
    """
    if not accepts_num_args(function, index + 1):
        return False
    return num_required_args(function) > index or [*inspect.signature(function).parameters][index:][:1] == [name]


def accepts_num_args(function: Any, num: int) -> bool:
    """Return whether an object can be called with this many positional arguments.

    Example:
        >>> accepts_num_args(lambda net, rate=0.1: None, 2), accepts_num_args("adam", 1)
        (True, False)
    """
    try:
        inspect.signature(function).bind(*range(num))
    except (TypeError, ValueError):
        return False
    return True
