"""Fit a codec that works on matrices to the layout of a model."""

from __future__ import annotations

import functools
from collections.abc import Callable
from dataclasses import replace
from typing import Any

from psgdsim.base.arrays.layout import Layout
from psgdsim.base.lazy import jax, np
from psgdsim.base.types import Payload, PyTree
from psgdsim.codecs.base import Codec, Reduction, State


def adapt_to_layout(codec: Codec, layout: Layout) -> Codec:
    """Return a codec for arrays in this layout; equal arguments give the same object, and so the same kernels."""
    return _oriented(codec, layout) if codec.is_oriented and not layout.is_usual else codec


@functools.lru_cache(maxsize=256)
def _oriented(codec: Codec, layout: Layout) -> Codec:
    """Reorient arrays around the outermost codec, so that nested codecs need no array names."""

    def decode(payload: Payload, state: State, like: PyTree) -> tuple[PyTree, State]:
        update, state = codec.decode(payload, state, layout.oriented(like))
        return layout.restored(update, like), state

    return replace(
        codec,
        init=_of_oriented(codec.init, layout),
        encode=_of_oriented(codec.encode, layout),
        decode=decode,
        pack=codec.pack and _on_host(codec.pack, layout),
        unpack=codec.unpack and _on_host(codec.unpack, layout),
        reduction=codec.reduction and _reduction(codec.reduction, layout),
        is_oriented=False,
    )


def _of_oriented(function: Callable[..., Any], layout: Layout) -> Callable[..., Any]:
    return lambda update, *args: function(layout.oriented(update), *args)


def _on_host(function: Callable[[Payload, PyTree], Payload], layout: Layout) -> Callable[[Payload, PyTree], Payload]:
    """Wrap `pack` or `unpack`, which use only shapes and dtypes, so that nothing is transposed."""

    def blank(like: Any) -> Any:
        return np.broadcast_to(np.zeros((), like.dtype), like.shape)

    return lambda payload, like: function(payload, jax.tree.map(blank, layout.shapes(like)))


def _reduction(reduction: Reduction, layout: Layout) -> Reduction:
    def finish(update: PyTree, state: State, totals: tuple[Payload, ...], world_size: Any) -> tuple[PyTree, State]:
        total, state = reduction.finish(layout.oriented(update), state, totals, world_size)
        return layout.restored(total, update), state

    return replace(
        reduction, rounds=tuple(_of_oriented(round_fn, layout) for round_fn in reduction.rounds), finish=finish
    )
