"""Hashes of local parts: those that no import registers, because a notebook cell or a script has defined them.

Such a part has no file that could be hashed, so its hash covers its code and the variables that it reads. A part may
change these while it runs, for example to count its calls. Changes during a call of psgdsim therefore do not count.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from contextvars import Context, ContextVar
from functools import wraps
from types import FunctionType
from typing import Final, ParamSpec, TypeVar
from weakref import WeakKeyDictionary

from psgdsim.base import edits
from psgdsim.base.content import factory_digest
from psgdsim.base.lazy import jax
from psgdsim.base.registry import Part
from psgdsim.codecs.shapes import forget_shapes
from psgdsim.core.codec_times import forget_times

Arguments = ParamSpec("Arguments")
Result = TypeVar("Result")

_held: Final = ContextVar[dict[Part, str] | None]("held", default=None)
"""The hashes of the local parts that the current call of psgdsim has used, as they were at their first use."""

_before_use: Final[dict[str, str]] = {}
"""For the hash that a part had after a call of psgdsim, the one that it had before."""

_last_used: Final = WeakKeyDictionary[FunctionType, str]()
"""For each function of a local part, the hash of the part with which it was last used."""


def is_local(part: Part) -> bool:
    """Whether no import would register a part; the kind of an object is not registered at all."""
    if part.is_built_in or not part.name.isidentifier():
        return False
    return part.origin is None or edits.spec_of(part.home) is not part.origin or edits.is_gone(part.home)


def code_digest(part: Part) -> str:
    """Return the hash of a local part."""
    held = _held.get()
    if held is None:
        return _present_digest(part)
    if part not in held:
        held[part] = _present_digest(part)
    return held[part]


def hold(part: Part) -> None:
    """Fix the hash of a local part for the current call of psgdsim; its factory must not have been called yet."""
    if _held.get() is not None and is_local(part):
        code_digest(part)


def release() -> None:
    """Forget the hashes of the current call of psgdsim, after a change that no part has made."""
    if held := _held.get():
        held.clear()


def holding_code(function: Callable[Arguments, Result]) -> Callable[Arguments, Result]:
    """Decorate an entry point, so that what local parts change during it does not change their hashes."""

    @wraps(function)
    def holding(*arguments: Arguments.args, **keywords: Arguments.kwargs) -> Result:
        held: dict[Part, str] = {}
        token = _held.set(held)
        try:
            return function(*arguments, **keywords)
        finally:
            _held.reset(token)
            for part, digest in held.items():
                _before_use[factory_digest(part.factory)[0]] = digest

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
