"""Empty arrays, which are never sent and decode unchanged with any codec."""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from psgdsim.base.lazy import jnp
from psgdsim.base.types import Key, Payload, PyTree

if TYPE_CHECKING:
    from psgdsim.codecs.base import Codec, Reduction


def passing_empty(codec: Codec) -> Codec:
    """Wrap a single-array codec to skip empty arrays, whose maximum or mean would be an error.

    Returns:
        A codec that treats other arrays as before. The payload and state of an empty array are empty tuples.
    """

    def init(like: PyTree) -> Any:
        return () if _is_empty(like) else codec.init(like)

    def encode(update: PyTree, state: Any, key: Key) -> tuple[Any, Any]:
        return ((), state) if _is_empty(update) else codec.encode(update, state, key)

    def decode(payload: Payload, state: Any, like: PyTree) -> tuple[Any, Any]:
        return (_zeros_like(like), state) if _is_empty(like) else codec.decode(payload, state, like)

    return replace(
        codec,
        init=init,
        encode=encode,
        decode=decode,
        pack=_passing(codec.pack),
        unpack=_passing(codec.unpack),
        reduction=None if codec.reduction is None else _reduction(codec.reduction),
    )


def _passing(function: Callable[[Any, Any], Any] | None) -> Callable[[Any, Any], Any] | None:
    """Wrap `pack` or `unpack` to accept empty arrays."""
    if function is None:
        return None
    return lambda payload, like: () if _is_empty(like) else function(payload, like)


def _reduction(reduction: Reduction) -> Reduction:
    def of_any_size(start: Callable[..., Any]) -> Callable[..., Any]:
        return lambda update, *args: () if _is_empty(update) else start(update, *args)

    def finish(update: PyTree, state: Any, totals: Any, world_size: Any) -> tuple[Any, Any]:
        return (
            (_zeros_like(update), state) if _is_empty(update) else reduction.finish(update, state, totals, world_size)
        )

    return replace(reduction, rounds=tuple(map(of_any_size, reduction.rounds)), finish=finish)


def _is_empty(array: Any) -> bool:
    return bool(math.prod(array.shape) == 0)


def _zeros_like(like: PyTree) -> Any:
    return jnp.zeros(like.shape, like.dtype)
