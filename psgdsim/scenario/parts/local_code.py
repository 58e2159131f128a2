"""Hashes of objects and of local parts. A part is local if a notebook or script defines it, so no import registers it.

There is no file to hash, so a hash covers the code and the variables that the code reads. The code may change these
variables while it runs, for example to fill a cache or count calls. Each hash is therefore pinned at its first use,
and changes during a call of psgdsim do not count.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Hashable
from contextvars import Context, ContextVar
from functools import wraps
from types import FunctionType
from typing import Final, NamedTuple, ParamSpec, TypeVar
from weakref import WeakKeyDictionary

from psgdsim.base import edits
from psgdsim.base.content import content_digest, factory_digest
from psgdsim.base.lazy import jax
from psgdsim.base.registry import Part
from psgdsim.codecs.shapes import forget_shapes
from psgdsim.core.codec_times import forget_times

Arguments = ParamSpec("Arguments")
Result = TypeVar("Result")


class _Held(NamedTuple):
    """A hash at its first use, and the function that computes the current hash."""

    digest: str
    present: Callable[[], str]


_held: Final = ContextVar[dict[Hashable, _Held] | None]("held", default=None)
"""The local parts, and the ids of the objects, that the current call of psgdsim has used."""

_before_use: Final[dict[str, str]] = {}
"""Maps the hash of a part or object after a call of psgdsim to its hash before the call."""

_last_used: Final = WeakKeyDictionary[FunctionType, str]()
"""For each function of a local part, the hash of the part with which it was last used."""


def is_local(part: Part) -> bool:
    """Whether no import would register a part; the kind of an object is not registered at all."""
    if part.is_built_in or not part.name.isidentifier():
        return False
    return part.origin is None or edits.spec_of(part.home) is not part.origin or edits.is_gone(part.home)


def code_digest(part: Part) -> str:
    """Return the hash of a local part."""
    return _as_first_used(part, lambda: _present_digest(part), lambda: factory_digest(part.factory)[0])


def object_digest(value: object) -> str:
    """Return the hash of a model or data set, without the changes that calls of psgdsim have made."""

    def unused() -> str:
        found = content_digest(value)
        return _before_use.get(found, found)

    return _as_first_used(id(value), unused, lambda: content_digest(value))


def _as_first_used(key: Hashable, unused: Callable[[], str], present: Callable[[], str]) -> str:
    held = _held.get()
    if held is None:
        return unused()
    if key not in held:
        held[key] = _Held(unused(), present)
    return held[key].digest


def hold_object(value: object) -> None:
    """Fix the hash of an object for the current call of psgdsim, which is about to use it."""
    if _held.get() is not None:
        object_digest(value)


def hold(part: Part) -> None:
    """Fix the hash of a local part for the current call of psgdsim; its factory must not have been called yet."""
    if _held.get() is not None and is_local(part):
        code_digest(part)


def release() -> None:
    """Forget the hashes of the current call of psgdsim, after a change that no part has made."""
    if held := _held.get():
        held.clear()


def holding_code(function: Callable[Arguments, Result]) -> Callable[Arguments, Result]:
    """Decorate an entry point so that the hashes of local parts and objects are pinned while it runs."""

    @wraps(function)
    def holding(*arguments: Arguments.args, **keywords: Arguments.kwargs) -> Result:
        if _held.get() is not None:  # one entry point calls another
            return function(*arguments, **keywords)
        held: dict[Hashable, _Held] = {}
        token = _held.set(held)
        try:
            return function(*arguments, **keywords)
        finally:
            _held.reset(token)
            for digest, present in held.values():
                _before_use[present()] = digest

    return holding


def context_with_code() -> Context:
    """Return a context that is empty except for the hashes of the current call."""
    context = Context()
    context.run(_held.set, _held.get())
    return context


def _present_digest(part: Part) -> str:
    found, functions = factory_digest(part.factory)
    digest = _before_use.get(found, found)
    if any(_last_used.get(function, digest) != digest for function in functions):
        _forget_traces()
    _last_used.update(dict.fromkeys(functions, digest))
    return digest


def _forget_traces() -> None:
    """Empty the caches that are keyed by functions: a trace has the values that their globals had at the time."""
    forget_shapes()
    forget_times()
    if "jax" in sys.modules:
        jax.clear_caches()  # type: ignore[no-untyped-call]
