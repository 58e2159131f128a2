"""The Python variables and random generators that a user's functions can reach, and their changes."""

from __future__ import annotations

import functools
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from types import CellType, FunctionType, MethodType, ModuleType
from typing import Any, Final, NamedTuple

from psgdsim.base.arrays.tensors import is_tensor
from psgdsim.base.lazy import np
from psgdsim.base.randomness.generators import generator_state, is_global_generator
from psgdsim.base.user_code.content_hash import content_digest, global_generator_digests
from psgdsim.base.user_code.functions import closure_cells, code_names
from psgdsim.base.user_code.sources import is_library

MAX_ITEMS: Final = 10_000
"""Larger containers hold data, and are not searched."""

MAX_WATCHED_NBYTES: Final = 2**20
"""Larger arrays are not watched for changes in place."""

_OWN_LIBRARIES: Final = ("psgdsim.", "jax.", "optax.")
"""The functions of these packages are pure, apart from the user's functions in their closures."""


class StatefulAdapter:
    """Base class of an adapter that saves and restores the attributes of a user's object, so these may change.

    Attributes:
        make: the user's code that creates the object.
    """

    make: Any


class _ContainerSnapshot(NamedTuple):
    """A container, class or cell, with a name and a shallow copy of the contents.

    Of a module's namespace, `contents` has only the globals that the code names.
    """

    name: str
    value: Any
    contents: dict[Any, Any]
    is_namespace: bool = False


class ReachableVariable(NamedTuple):
    """An entry of a container, an attribute, a global, or a variable of a closure."""

    holder: _ContainerSnapshot
    key: Any

    @property
    def name(self) -> str:
        """The variable's name in the user's code, or the name of its container."""
        return self.holder.name or str(self.key)

    @property
    def value(self) -> Any:
        """The variable's current value, or None."""
        return _contents(self.holder.value).get(self.key)

    @contextmanager
    def set_to(self, value: Any) -> Iterator[None]:
        """Set the variable to `value` for the duration of a `with` block."""
        before = self.value
        _set_entry(self.holder.value, self.key, value)
        try:
            yield
        finally:
            _set_entry(self.holder.value, self.key, before)

    @property
    def is_in_list(self) -> bool:
        """Whether the variable is an entry of a list or deque."""
        return isinstance(self.holder.value, list | deque)

    @contextmanager
    def repeated(self, times: int) -> Iterator[None]:
        """Append copies of the variable to its list for the duration of a `with` block."""
        items = self.holder.value
        before = list(items)
        items.extend([self.value] * times)
        try:
            yield
        finally:
            items.clear()
            items.extend(before)


class ReachableState:
    """A snapshot of the variables and random generators that the functions in `root` can reach.

    Attributes:
        has_user_code: whether any of the functions is not psgdsim's.
    """

    def __init__(self, root: object) -> None:
        self.has_user_code = False
        self._holders: list[_ContainerSnapshot] = []
        self._generators: dict[str, Any] = {}
        self._arrays: list[tuple[str, Any, str]] = []  # name, array and hash
        seen: dict[int, object] = {}
        todo: list[tuple[str, Any]] = [("", root)]
        while todo:
            name, value = todo.pop()
            if id(value) not in seen:
                seen[id(value)] = value
                todo += self._children(name, value)

    def _children(self, name: str, value: Any) -> list[tuple[str, Any]]:  # noqa: PLR0911 - one per kind
        if isinstance(value, FunctionType):
            return self._function_children(value)
        if isinstance(value, MethodType):
            return [(name, value.__func__), (name, value.__self__)]
        if isinstance(value, functools.partial):
            return [(name, (value.func, value.args, value.keywords))]
        if isinstance(value, tuple):
            return [(name, item) for item in value[:MAX_ITEMS]]
        if isinstance(value, CellType | dict | list | deque):
            return self._snapshot_container(name, value)
        if isinstance(value, StatefulAdapter):
            self.has_user_code = True
            return [("", value.make)]
        if generator_state(value) is not None:
            self._generators[f"the generator {name!r}"] = value
            return []
        if (isinstance(value, np.ndarray) or is_tensor(value)) and _is_watched(value):
            self._arrays.append((name, value, content_digest(value)))
        return self._object_children(name, value)

    def _object_children(self, name: str, value: Any) -> list[tuple[str, Any]]:
        if isinstance(value, type):
            return [] if is_library(value.__module__) else [*self._snapshot_container("", value), ("", value.__bases__)]
        module_name = type(value).__module__
        if module_name.startswith(("psgdsim.codecs", "types")) or not is_library(module_name):
            return [("", getattr(value, "__dict__", None)), ("", type(value))]
        return [(name, value.__wrapped__)] if callable(value) and hasattr(value, "__wrapped__") else []

    def _function_children(self, function: FunctionType) -> list[tuple[str, Any]]:
        cells = closure_cells(function)
        module_name = function.__globals__.get("__name__", "")
        if module_name.startswith(_OWN_LIBRARIES):
            return cells
        self.has_user_code = True
        names, namespaces = set(code_names(function.__code__)), [function.__globals__]
        modules = [value for key, value in namespaces[0].items() if key in names and isinstance(value, ModuleType)]
        namespaces += [vars(module) for module in modules if not is_library(module.__name__)]
        children: list[tuple[str, Any]] = [*cells, ("", vars(function)), ("", function.__kwdefaults__)]
        children.append((f"a default of {function.__name__}", function.__defaults__))
        for namespace in namespaces:
            used = {key: namespace[key] for key in names if key in namespace}
            self._holders.append(_ContainerSnapshot("", namespace, used, is_namespace=True))
            children += [(key, value) for key, value in used.items() if _should_search(value, module_name)]
        return children

    def _snapshot_container(self, name: str, value: Any) -> list[tuple[str, Any]]:
        contents = _contents(value)
        if len(contents) > MAX_ITEMS:
            return []
        self._holders.append(_ContainerSnapshot(name, value, contents, is_namespace="__builtins__" in contents))
        return [(name or str(key), item) for key, item in contents.items()]

    @property
    def generators(self) -> list[Any]:
        """The generators, without the libraries' global ones."""
        return [generator for generator in self._generators.values() if not is_global_generator(generator)]

    def generator_digests(self) -> dict[str, str]:
        """Return a hash of each generator's present state, keyed by name."""
        own = {name: content_digest(generator_state(generator)) for name, generator in self._generators.items()}
        return global_generator_digests() | own

    def changed_variables(self) -> Iterator[ReachableVariable]:
        """Yield the variables that have changed."""
        for holder in self._holders:
            now = _contents(holder.value)
            for key in holder.contents if holder.is_namespace else holder.contents | now:
                if now.get(key, ...) is not holder.contents.get(key, ...):
                    yield ReachableVariable(holder, key)

    def changed_array(self) -> str | None:
        """Return the name of an array or tensor that has changed in place, if any."""
        return next((name for name, array, digest in self._arrays if content_digest(array) != digest), None)

    def undo(self) -> None:
        """Restore the earlier values of all variables."""
        for holder, key in list(self.changed_variables()):
            if isinstance(holder.value, list | deque):
                holder.value.clear()
                holder.value.extend(holder.contents.values())
            elif key in holder.contents:
                _set_entry(holder.value, key, holder.contents[key])
            elif isinstance(holder.value, dict):
                del holder.value[key]


def _is_watched(array: Any) -> bool:
    with suppress(RuntimeError):  # sparse tensors have no size in bytes
        return bool(array.nbytes <= MAX_WATCHED_NBYTES)
    return False


def _should_search(value: Any, module_name: str) -> bool:
    """Return whether to search a global; another library's function would lead into all of that library."""
    other = value.__globals__.get("__name__", "") if isinstance(value, FunctionType) else module_name
    return other.partition(".")[0] == module_name.partition(".")[0] or not is_library(other)


def _contents(holder: Any) -> dict[Any, Any]:
    if isinstance(holder, CellType):
        with suppress(ValueError):  # not assigned yet
            return {None: holder.cell_contents}
        return {}
    if isinstance(holder, type):
        return dict(vars(holder))
    return dict(holder) if isinstance(holder, dict) else dict(enumerate(holder))


def _set_entry(holder: Any, key: Any, value: Any) -> None:
    if isinstance(holder, CellType):
        holder.cell_contents = value
    elif isinstance(holder, type):
        setattr(holder, key, value)
    else:
        holder[key] = value
