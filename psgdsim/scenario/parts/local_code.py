"""Hashes of objects and of local parts, which a notebook or script defines and no import registers.

There is no file to hash, so a hash covers the code and the variables that the code reads. The code may change these
variables at run time, for example to fill a cache or count calls. Each hash is therefore pinned on first use,
and changes during a call of psgdsim do not count.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Hashable
from contextvars import Context, ContextVar
from functools import partial, wraps
from types import FunctionType
from typing import Final, NamedTuple, ParamSpec, TypeVar
from weakref import WeakKeyDictionary

from psgdsim.base.lazy import jax
from psgdsim.base.parts.registry import RegisteredPart
from psgdsim.base.user_code import edits
from psgdsim.base.user_code.content_hash import content_digest, factory_digest
from psgdsim.codecs.shapes import clear_shape_cache
from psgdsim.core.codec_times import clear_time_cache

Arguments = ParamSpec("Arguments")
Result = TypeVar("Result")


class _PinnedDigest(NamedTuple):
    """The hash at first use, and the function that computes the current hash."""

    digest: str
    present: Callable[[], str]


_pinned: Final = ContextVar[dict[Hashable, _PinnedDigest] | None]("held", default=None)
"""The local parts, and the ids of the objects, that the current call of psgdsim has used."""

_digest_before_use: Final[dict[str, str]] = {}
"""Maps the hash of a part or object after a call of psgdsim to the hash before the call."""

_last_digests: Final = WeakKeyDictionary[FunctionType, str]()
"""For each function of a local part, the hash of the part that last used the function."""


def is_local(part: RegisteredPart) -> bool:
    """Whether no import would register a part; the kind of an object is not registered at all."""
    if part.is_built_in or not part.name.isidentifier():
        return False
    return part.origin is None or edits.imported_spec(part.home) is not part.origin or edits.is_file_missing(part.home)


def code_digest(part: RegisteredPart) -> str:
    """Return the hash of a local part."""
    return _digest_at_first_use(part, lambda: _present_digest(part), lambda: factory_digest(part.factory)[0])


def object_digest(value: object) -> str:
    """Return `content_digest` of a model or data set, without the changes that calls of psgdsim have made."""
    present = partial(content_digest, value)

    def unused() -> str:
        current = present()
        return _digest_before_use.get(current, current)

    return _digest_at_first_use(id(value), unused, present)


def _digest_at_first_use(key: Hashable, unused: Callable[[], str], present: Callable[[], str]) -> str:
    pinned = _pinned.get()
    if pinned is None:
        return unused()
    if key not in pinned:
        pinned[key] = _PinnedDigest(unused(), present)
    return pinned[key].digest


def pin_object_digest(value: object) -> None:
    """Pin the hash of an object that the current call of psgdsim is about to use."""
    if _pinned.get() is not None:
        object_digest(value)


def pin_part_digest(part: RegisteredPart) -> None:
    """Fix the hash of a local part for the current call of psgdsim; the factory must not have been called yet."""
    if _pinned.get() is not None and is_local(part):
        code_digest(part)


def unpin_digests() -> None:
    """Forget the hashes of the current call of psgdsim, after a change that no part has made."""
    if pinned := _pinned.get():
        pinned.clear()


def pins_digests(function: Callable[Arguments, Result]) -> Callable[Arguments, Result]:
    """Decorate an entry point so that the hashes of local parts and objects are pinned during the call."""

    @wraps(function)
    def holding(*arguments: Arguments.args, **keywords: Arguments.kwargs) -> Result:
        if _pinned.get() is not None:  # one entry point calls another
            return function(*arguments, **keywords)
        pinned: dict[Hashable, _PinnedDigest] = {}
        token = _pinned.set(pinned)
        try:
            return function(*arguments, **keywords)
        finally:
            _pinned.reset(token)
            for digest, present in pinned.values():
                _digest_before_use[present()] = digest

    return holding


def context_with_digests() -> Context:
    """Return a context that is empty except for the hashes of the current call."""
    context = Context()
    context.run(_pinned.set, _pinned.get())
    return context


def _present_digest(part: RegisteredPart) -> str:
    current, functions = factory_digest(part.factory)
    digest = _digest_before_use.get(current, current)
    if any(_last_digests.get(function, digest) != digest for function in functions):
        _forget_traces()
    _last_digests.update(dict.fromkeys(functions, digest))
    return digest


def _forget_traces() -> None:
    """Empty the caches that are keyed by functions: a trace has the values that the globals had at the time."""
    clear_shape_cache()
    clear_time_cache()
    if "jax" in sys.modules:
        jax.clear_caches()  # type: ignore[no-untyped-call]
