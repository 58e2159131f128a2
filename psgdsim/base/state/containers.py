"""The containers that saved state may have, and how to rebuild a container with the same type."""

from __future__ import annotations

import copy
import functools
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable
from typing import Any, Final

MAPPINGS: Final = (dict, OrderedDict, Counter, defaultdict)
SEQUENCES: Final = (list, deque)
COLLECTIONS: Final = (tuple, set, frozenset)
CONTAINERS: Final = (*MAPPINGS, *SEQUENCES, *COLLECTIONS)


def container_base(value: object) -> Any:
    """Return the class in `CONTAINERS` that a value behaves like, with no method overridden; else None."""
    kind: type = type(value)
    return _unchanged_base(kind)


@functools.lru_cache(maxsize=1024)
def _unchanged_base(kind: type) -> type | None:
    if issubclass(kind, tuple):
        return tuple
    added_names: set[str] = set()
    for base in kind.__mro__:
        if base in CONTAINERS:
            methods = {*dir(base), "__missing__"} - {*dir(object), "__dict__", "__module__", "__weakref__"}
            overridden = {name for name in added_names & methods if callable(getattr(kind, name))}
            return None if overridden else base
        added_names.update(vars(base))
    return None


def map_children(function: Callable[[Any, Any], Any], container: Any, template: Any = None) -> Any:
    """Return a container of the same type with `function(child, the template's child at that place or None)`.

    A set is only copied, because its members are keys.

    Example:
        >>> map_children(lambda count, other: count + (other or 0), Counter("aab"), {"a": 10})
        Counter({'a': 12, 'b': 1})
    """
    if isinstance(container, set | frozenset):
        return copy.copy(container)
    if isinstance(template, (*SEQUENCES, tuple)):
        template = dict(enumerate(template))
    elif not isinstance(template, dict):
        template = {}
    if isinstance(container, tuple):
        children = [function(child, template.get(index)) for index, child in enumerate(container)]
        return getattr(container, "_make", type(container))(children)
    mapped = copy.copy(container)
    for key, child in container.items() if isinstance(container, dict) else enumerate(container):
        mapped[key] = function(child, template.get(key))
    return mapped


def with_types_of(tree: Any, template: Any) -> Any:
    """Return a tree with the named tuples, counters and default factories that `template` has at the same paths.

    Example:
        >>> from collections import namedtuple
        >>> Pair = namedtuple("Pair", "a b")
        >>> with_types_of(((1, 2), (3,)), (Pair(0, 0), None))
        (Pair(a=1, b=2), (3,))
    """
    if not container_base(tree):
        return tree
    tree = map_children(with_types_of, tree, template)
    if isinstance(tree, tuple):
        return type(template)(*tree) if hasattr(template, "_fields") else tuple(tree)
    if type(tree) is dict and type(template) in (Counter, defaultdict):
        tree = Counter(tree) if type(template) is Counter else defaultdict(None, tree)
    if isinstance(tree, defaultdict) and isinstance(template, defaultdict):
        tree.default_factory = template.default_factory
    return tree
