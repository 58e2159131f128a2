"""Remember the call with which a user has made one of psgdsim's objects, such as `models.mlp(hidden=[8])`.

Such an object consists of closures, whose names and variables are internal. Its hash describes the call instead.
"""

from __future__ import annotations

import dataclasses
import inspect
import sys
from collections.abc import Callable, Iterator, Mapping
from functools import partial, wraps
from types import FunctionType
from typing import Any, Final, TypeVar, cast

from psgdsim.base.user_code.sources import top_level_name

Factory = TypeVar("Factory", bound=Callable[..., Any])

FieldPath = tuple[str | int, ...]
"""The fields and indices that lead from an object to one of its pieces."""

_ATTRIBUTE: Final = "_psgdsim_origin"

_FILE_KEYS: Final = ("path", "file")


@dataclasses.dataclass(frozen=True, eq=False, repr=False)
class FactoryCall:
    """A user's call of one of psgdsim's factories.

    Attributes:
        keys: the arguments that the user has given, by name.
        first_keys: the same as they were at the call; the factory may have copied a list that has changed since.
    """

    factory: Callable[..., Any]
    keys: Mapping[str, Any]
    first_keys: Mapping[str, Any]


@dataclasses.dataclass(frozen=True, eq=False, repr=False)
class CallOrigin:
    """The place of an object in the product of a call.

    Attributes:
        path: empty for the product itself.
        piece: the object; a copy of it, or a wrapper, inherits its attributes and thus this origin.
        parent: the dataclass instance that has the object as a field, if any.
    """

    call: FactoryCall
    path: FieldPath
    piece: Any
    parent: Any

    def __deepcopy__(self, _memo: object) -> CallOrigin:
        """Spare a copy of a model the copies of the user's data."""
        return self


def is_own(value: object) -> bool:
    """Whether psgdsim defines a function, a class, or the class of any other object."""
    if isinstance(value, FunctionType):  # `functools.wraps` gives a user's function the `__module__` of another
        return top_level_name(value.__globals__.get("__name__", "")) == "psgdsim"
    kind = value if issubclass(type(value), type) else type(value)
    return top_level_name(str(kind.__module__)) == "psgdsim"


def origin_of(value: object) -> CallOrigin | None:
    """Return the origin of an object, if a user's call of a factory has made it."""
    origin = vars(value).get(_ATTRIBUTE) if _may_have_origin(value) else None
    return origin if origin is not None and origin.piece is value else None


def remembers_call(factory: Factory, *, reads_files_later: bool = False) -> Factory:
    """Decorate a public factory, so that a hash describes its product by the factory's kind and the user's keys.

    Args:
        factory: a function whose product follows from its arguments.
        reads_files_later: whether the factory only notes a `path` or `file`. Otherwise a call with one is not
            remembered, because its keys do not tell the file's content.
    """

    @wraps(factory)
    def remembering(*arguments: Any, **keywords: Any) -> Any:
        product = factory(*arguments, **keywords)
        caller = sys._getframe(1).f_globals.get("__name__", "")  # noqa: SLF001 - documented
        if top_level_name(caller) == "psgdsim":  # its arguments are internal
            return product
        keys = dict(sorted(inspect.signature(factory).bind(*arguments, **keywords).arguments.items()))
        if reads_files_later or not any(keys.get(name) for name in _FILE_KEYS):
            _set_origins(product, FactoryCall(remembering, keys, _snapshot(keys)))
        return product

    return cast(Factory, remembering)


def _set_origins(product: object, call: FactoryCall) -> None:
    """Give the pieces that a call has made their origin; the hash of an argument must not change by its use."""
    given = {id(piece) for _, piece, _ in _pieces(list(call.keys.values()))}
    for path, piece, parent in _pieces(product):
        if id(piece) not in given and _may_have_origin(piece) and origin_of(piece) is None:
            vars(piece)[_ATTRIBUTE] = CallOrigin(call, path, piece, parent)


def _pieces(value: Any, path: FieldPath = (), parent: Any = None) -> Iterator[tuple[FieldPath, Any, Any]]:
    """Yield the path, the value and the parent of an object and of all that its fields hold, except defaults."""
    yield path, value, parent
    if type(value) in (list, tuple):
        for index, item in enumerate(value):
            yield from _pieces(item, (*path, index))
    elif is_own(value) and dataclasses.is_dataclass(type(value)):
        for field in dataclasses.fields(value):
            if (item := getattr(value, field.name)) is not field.default:
                yield from _pieces(item, (*path, field.name), value)


def _may_have_origin(value: object) -> bool:
    """Whether an object can take an origin: it is not shared by all calls, and no user can assign its fields."""
    if type(value) is partial:
        return True
    if not is_own(value) or isinstance(value, type) or not hasattr(value, "__dict__"):
        return False
    if isinstance(value, FunctionType):
        return "<locals>" in value.__qualname__
    parameters = getattr(type(value), "__dataclass_params__", None)
    return parameters is not None and parameters.frozen


def _snapshot(value: Any) -> Any:
    """Return a copy of the containers and arrays in an argument, which shares all other objects."""
    if type(value) in (list, tuple):
        return tuple(map(_snapshot, value))
    if type(value) is dict:
        return {key: _snapshot(item) for key, item in value.items()}
    is_array = type(value) is getattr(sys.modules.get("numpy"), "ndarray", None)
    return value.copy() if is_array or type(value) is set else value
