"""Describe psgdsim's own objects for a hash, by their kind and keys, so that internal names are free to change.

The kind is a registered part's name, a public name, or what `hashed_as` declares. The keys are a factory's arguments
(see `origins`), or the fields of a dataclass. Any other object counts with its internal names: after a renaming, its
run is computed again, but no two objects are ever mistaken for each other.
"""

from __future__ import annotations

import dataclasses
import importlib
import sys
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import cache
from types import MethodType
from typing import Any, Final, NamedTuple, TypeVar

from psgdsim.base.user_code.origins import CallOrigin, is_own, origin_of

Definition = TypeVar("Definition")

PUBLIC_MODULES: Final = (
    "checkpoint",
    "codecs",
    "collectives",
    "compute_times",
    "data",
    "errors",
    "metrics",
    "models",
    "node",
    "optimizers",
    "per_rank",
    "rng",
    "scenario",
    "strategies",
    "task",
    "topologies",
    "units",
)
"""The public modules with the names that parts are made of."""

REGISTRY: Final = "registry"
"""The kind of a family's registry."""

_PLAIN_TYPES: Final = (bool, int, float, str)


class _Declaration(NamedTuple):
    """A definition and the arguments of `hashed_as`."""

    definition: object
    kind: str
    keys: Callable[[Any], Mapping[str, Any]] | None


_declarations: Final[dict[int, _Declaration]] = {}
"""By the id of the definition, since a user's class need not be hashable."""


def hashed_as(kind: str, keys: Callable[[Any], Mapping[str, Any]] | None = None) -> Callable[[Definition], Definition]:
    """Return a decorator that gives a function or class without a public name its kind in hashes.

    Args:
        kind: a name that no other definition has. Run folders store hashes of it.
        keys: returns all that determines an instance of the class; by default, the fields do.
    """

    def declare(definition: Definition) -> Definition:
        _declarations[id(definition)] = _Declaration(definition, kind, keys)
        return definition

    return declare


def declared_kind(definition: object) -> str | None:
    """Return the kind that `hashed_as` has given a function or class."""
    declaration = _declarations.get(id(definition))
    return None if declaration is None else declaration.kind


def own_parts(value: Any) -> list[Any]:
    """Return the kind and the keys of one of psgdsim's objects; nothing for other objects, or if there is no kind."""
    origin = origin_of(value)
    if origin is not None and (not origin.path or _public_name(type(value)) is None):
        return _origin_parts(origin)  # a public piece may be a constant that all calls share
    if not is_own(value.__self__ if type(value) is MethodType else value):
        return []
    if isinstance(value, CallOrigin):
        return _origin_parts(value)
    if (kind := declared_kind(value) or _public_name(value)) and not declared_kind(type(value)):
        return [kind]
    with suppress(AttributeError):  # a field has no value yet
        return [] if isinstance(value, type) else _instance_parts(value)
    return []


def _origin_parts(origin: CallOrigin) -> list[Any]:
    return [origin.call.factory, origin.call.keys, origin.call.first_keys, origin.path]


def _instance_parts(value: Any) -> list[Any]:
    kind = type(value)
    declaration = _declarations.get(id(kind))
    if declaration is not None and declaration.keys is not None:
        return [kind, dict(declaration.keys(value))]
    if dataclasses.is_dataclass(kind):
        return _dataclass_parts(value)
    if hasattr(kind, "model_fields"):  # a section of a scenario, which its keys identify
        return ["section", dict(sorted(dict(value).items()))]
    return []


def _dataclass_parts(value: Any) -> list[Any]:
    """Return the fields that differ from their defaults, or from the object that `dataclasses.replace` has copied."""
    fields = {field.name: field for field in dataclasses.fields(value)}
    items = {name: getattr(value, name) for name in sorted(fields)}
    parents = (origin.parent for origin in map(origin_of, items.values()) if origin is not None)
    originals = (origin_of(parent) for parent in parents if type(parent) is type(value) and parent is not value)
    original = next(filter(None, originals), None)
    if original is None:
        return [type(value), {name: item for name, item in items.items() if not _is_default(item, fields[name])}]
    changed = {name: item for name, item in items.items() if not _is_same(item, getattr(original.piece, name))}
    return [original, changed]


def _is_default(value: Any, field: dataclasses.Field[Any]) -> bool:
    return _is_same(value, field.default if field.default_factory is dataclasses.MISSING else field.default_factory())


def _is_same(value: Any, other: Any) -> bool:
    """Whether two values are certainly equal; `==` may be a user's code, or leave out a field."""
    if value is other:
        return True
    if type(value) is not type(other):
        return False
    if type(value) in (tuple, list):
        return len(value) == len(other) and all(map(_is_same, value, other))
    if type(value) in (dict, set, frozenset):
        return not value and not other
    if is_own(value) and dataclasses.is_dataclass(type(value)):
        names = (field.name for field in dataclasses.fields(value))
        return all(_is_same(getattr(value, name), getattr(other, name)) for name in names)
    return type(value) in _PLAIN_TYPES and value == other


def _public_name(value: object) -> str | None:
    """Return the name under which users import an object."""
    if id(value) in _part_names():
        return _part_names()[id(value)][0]
    return next((name for name, member in vars(sys.modules["psgdsim"]).items() if member is value), None)


@cache
def _part_names() -> dict[int, tuple[str, object]]:
    """Return the public name of each object of `PUBLIC_MODULES`, and the object that keeps its id taken."""
    names: dict[int, tuple[str, object]] = {}
    for module_name in PUBLIC_MODULES:
        module = importlib.import_module(f"psgdsim.{module_name}")
        for name in module.__all__:
            member = getattr(module, name)
            names.setdefault(id(member), (f"{module_name}.{name}", member))
    return names
