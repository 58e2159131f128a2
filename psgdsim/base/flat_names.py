"""Keep the released keywords of a dataclass whose fields have moved into groups."""

from __future__ import annotations

import functools
import operator
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any, TypeVar

T = TypeVar("T")


def with_flat_names(paths: Mapping[str, str]) -> Callable[[type[T]], type[T]]:
    """Return a decorator that makes each name an argument and a read-only attribute, also for `dataclasses.replace`.

    Args:
        paths: for each name, in the order of positional arguments, `field` or `group.field`. Groups have defaults.
    """

    def decorate(cls: Any) -> Any:
        grouped_init, moved = cls.__init__, {name: path.split(".") for name, path in paths.items() if "." in path}
        groups = {group: type(getattr(cls, group)) for group, _ in moved.values()}

        @functools.wraps(grouped_init)
        def init(self: Any, *positional: Any, **given: Any) -> None:
            named = dict(zip(paths, positional, strict=False))
            if len(named) < len(positional) or named.keys() & given.keys():
                raise TypeError(f"{cls.__name__}() got too many positional arguments, or one of them by name too")
            given |= named
            for name in groups.keys() & given.keys():
                if not isinstance(given[name], groups[name]):
                    raise ValueError(f"{name}: expected {groups[name].__name__}(...); got {given[name]!r}")
            for name in moved.keys() & given.keys():
                group, field = moved[name]
                given[group] = replace(given.get(group, getattr(cls, group)), **{field: given.pop(name)})
            grouped_init(self, **given)

        cls.__init__ = init
        for name in moved:
            setattr(cls, name, property(operator.attrgetter(paths[name])))
        return cls

    return decorate
