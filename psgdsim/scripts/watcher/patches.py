"""Wrapping PyTorch's functions and methods, for the life of the process."""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable
from typing import Any

Wrapper = Callable[..., Any]


def around(owner: Any, name: str) -> Callable[[Wrapper], Wrapper]:
    """Return a decorator that puts `(original, *arguments) -> result` in the place of a function or a method."""

    def install(wrapper: Wrapper) -> Wrapper:
        original = getattr(owner, name)

        @functools.wraps(original)
        def replacement(*args: Any, **kwargs: Any) -> Any:
            return wrapper(original, *args, **kwargs)

        setattr(owner, name, replacement)
        return wrapper

    return install


def with_argument(owner: Any, name: str, parameter: str, change: Callable[[Any], Any]) -> None:
    """Change one argument of a function or a method, wherever a call gives it."""
    names = list(inspect.signature(getattr(owner, name)).parameters)
    place = names.index(parameter) if parameter in names else None

    @around(owner, name)
    def call(original: Wrapper, /, *args: Any, **kwargs: Any) -> Any:
        if parameter in kwargs:
            kwargs[parameter] = change(kwargs[parameter])
        elif place is not None and place < len(args):
            args = (*args[:place], change(args[place]), *args[place + 1 :])
        return original(*args, **kwargs)
