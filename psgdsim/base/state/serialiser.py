"""Turn a state into an outline, which JSON and msgpack can hold, and back.

A node of an outline is an atom, or a list that begins with the node's kind, such as `["deque", maxlen, items]`. The
usual nodes of a tree have a short form: `{"dict": pairs}`, `{"list": items}`, `{"tuple": items}` and `{"array":
index}`.
"""

from __future__ import annotations

import functools
import math
import sys
from abc import ABC, abstractmethod
from collections import defaultdict, deque, namedtuple
from collections.abc import Sequence
from typing import Any, Final, NoReturn

from psgdsim.base.errors import CheckpointError, format_value
from psgdsim.base.lazy import np
from psgdsim.base.state.containers import COLLECTIONS, CONTAINERS, MAPPINGS, SEQUENCES, container_base

_ATOMS: Final = frozenset({bool, int, float, str, type(None)})

KNOWN_CLASSES: Final[dict[str, Any]] = {kind.__name__: kind for kind in (*CONTAINERS, bool, int, float, str)}
"""The only classes that an outline can name."""


class UnsavableValueError(ValueError):
    """A state has a value that cannot be saved; the message begins with the value's path."""


class StateWriter(ABC):
    """Writes the containers of a state; a subclass decides about all other values."""

    @abstractmethod
    def write(self, value: Any, path: str) -> Any:
        """Return the outline of a value, or raise `UnsavableValueError`."""

    def _write_container(self, kind: type, container: Any, path: str, *, is_attributes: bool = False) -> list[Any]:
        if kind in MAPPINGS:
            factory = self._write_factory(container.default_factory, path) if kind is defaultdict else None
            pairs = []
            for key, child in container.items():
                child_path = f"{path}.{key}" if is_attributes else _path_of_item(path, key)
                pairs.append([self._write_key(key, path), self.write(child, child_path)])
            return [kind.__name__, factory, pairs]
        if kind in (set, frozenset):  # their order differs between processes
            return [kind.__name__, sorted((self._write_key(member, path) for member in container), key=repr)]
        items = [self.write(child, f"{path}[{index}]") for index, child in enumerate(container)]
        if kind is tuple:
            return ["tuple", items]
        return [kind.__name__, container.maxlen if kind is deque else None, items]

    def _write_key(self, key: Any, path: str) -> Any:
        return self.write(key, path)

    def _write_factory(self, factory: Any, _path: str, /) -> Any:
        if factory is None:
            return None
        return ["factory", factory.__name__ if factory in KNOWN_CLASSES.values() else None]


def _path_of_item(path: str, key: Any) -> str:
    return f"{path}[{key!r}]" if type(key) in (str, int) else path


class TreeWriter(StateWriter):
    """Writes a tree, and collects its arrays in `arrays`. Named tuples become tuples."""

    def __init__(self) -> None:
        self.arrays: list[Any] = []

    def write(self, value: Any, path: str) -> Any:
        """Return the outline of a value, or raise `UnsavableValueError`."""
        if type(value) is float and not math.isfinite(value):
            return {"float": repr(value)}  # JSON has no NaN or infinity
        if type(value) in _ATOMS:
            return value
        kind = container_base(value)
        if kind in (dict, list, tuple):
            return {kind.__name__: self._write_container(kind, value, path)[-1]}
        if kind is not None:
            return self._write_container(kind, value, path)
        if not self._is_array(value):
            raise UnsavableValueError(
                f"{path}: expected tensors, arrays, numbers and texts, also in dicts, lists, tuples, sets, deques and "
                f"Counters; got {_describe_refused(value)}"
            )
        self.arrays.append(value)
        return {"array": len(self.arrays) - 1}

    def _write_key(self, key: Any, path: str) -> Any:
        num_arrays = len(self.arrays)
        node = self.write(key, path)
        if not all(isinstance(array, np.generic) for array in self.arrays[num_arrays:]):
            raise UnsavableValueError(
                f"{path}: expected keys such as the names from named_parameters(); got a tensor as a key or in a set, "
                "which would not be found again after saving"
            )
        return node

    def _is_array(self, value: Any) -> bool:
        return hasattr(value, "dtype")


def _describe_refused(value: Any) -> str:
    name = type(value).__name__
    if hasattr(value, "state_dict"):
        return f"a {name}. Keep its state_dict(), and give that to load_state_dict in the next round"
    if isinstance(value, CONTAINERS):
        return f"a {name}, whose own methods would be lost"
    return format_value(value)


class _CheckpointWriter(TreeWriter):
    """Writes numpy scalars in keys as Python scalars, because a checkpoint would return unhashable arrays."""

    def _write_key(self, key: Any, path: str) -> Any:
        if isinstance(key, tuple):
            return {"tuple": [self._write_key(part, path) for part in key]}
        if type(key) not in _ATOMS and isinstance(key, np.generic):
            key = key.item()
        return super()._write_key(key, path)


class StateReader:
    """The inverse of `StateWriter` and `TreeWriter`."""

    def __init__(self, arrays: Sequence[Any] = ()) -> None:
        self._arrays = arrays

    def read(self, node: Any) -> Any:
        """Return the value of an outline."""
        if isinstance(node, dict):
            [(kind, content)] = node.items()
            return self._arrays[content] if kind == "array" else self._read_value([kind, content])
        return self._read_value(node) if isinstance(node, list) else node

    def _read_value(self, node: list[Any]) -> Any:
        value = self._create_value(node)
        self._fill_children(value, node)
        return value

    def _create_value(self, node: list[Any]) -> Any:  # noqa: PLR0911 - one per kind
        """Create a value, leaving out the children that may refer back to the value."""
        match node:
            case [kind, items] if KNOWN_CLASSES.get(kind) in COLLECTIONS:
                return KNOWN_CLASSES[kind](map(self.read, items))
            case ["float", text]:
                return float(text)
            case ["int", digits]:
                return int(digits, 16)
            case ["factory", name]:
                return KNOWN_CLASSES.get(name, _lost_factory)
            case ["namedtuple", name, fields, items]:
                return _named_tuple_class(name, *fields)(*self.read(items))
            case ["torch.Size", sizes]:
                return sys.modules["torch"].Size(sizes)
            case ["deque", maxlen, _]:
                return deque(maxlen=maxlen)
            case ["defaultdict", factory, _]:
                return defaultdict(self.read(factory))
        return KNOWN_CLASSES[node[0]]()

    def _fill_children(self, value: Any, node: list[Any]) -> None:
        kind = KNOWN_CLASSES.get(node[0])
        if kind in SEQUENCES:
            value.extend(map(self.read, node[-1]))
        elif kind in MAPPINGS:
            for key_node, child in node[-1]:
                key = self.read(key_node)  # before the child, which may refer to it
                value[key] = self.read(child)


def _lost_factory() -> NoReturn:
    raise KeyError("a saved defaultdict keeps only a factory such as int, list or Counter; use setdefault instead")


@functools.lru_cache
def _named_tuple_class(name: str, *fields: str) -> Any:
    return namedtuple(name, fields, rename=True)


def to_outline(tree: Any) -> tuple[Any, list[Any]]:
    """Return a tree's outline and arrays.

    Args:
        tree: `CONTAINERS`, numbers, strings, None and anything with a dtype. Named tuples become tuples.

    Raises:
        CheckpointError: the tree contains any other type.

    Example:
        >>> to_outline({1: (2.5, None)})
        ({'dict': [[1, {'tuple': [2.5, None]}]]}, [])
    """
    writer = _CheckpointWriter()
    try:
        return writer.write(tree, "state"), writer.arrays
    except UnsavableValueError as error:
        raise CheckpointError(f"a program's checkpoint state contains a value that cannot be saved: {error}") from None


def from_outline(outline: Any, arrays: Sequence[Any]) -> Any:
    """Rebuild a tree from an outline and arrays.

    Example:
        >>> from_outline({"dict": [[1, {"tuple": [2.5, {"array": 0}]}]]}, ["x"])
        {1: (2.5, 'x')}
    """
    return StateReader(arrays).read(outline)
