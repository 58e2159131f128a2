"""Codecs for an update that is cut into one part per rank, each of which is encoded separately.

The parts have equal shapes and are stacked along a first axis, so that one call encodes all parts. If N does not divide
a length, the first parts are one longer than the others, which end with a zero instead.
"""

from __future__ import annotations

import functools
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Any

from psgdsim.base.arrays import trees
from psgdsim.base.errors import CodecError
from psgdsim.base.lazy import jax, jnp, np
from psgdsim.base.types import Key, Payload, PyTree
from psgdsim.codecs.base import Codec, State


@dataclass(frozen=True)
class UpdateSplitter:
    """A splitter that cuts updates into `num_parts` parts of equal shapes, and joins the parts again.

    Args:
        is_by_array: whether each array is cut along its longest axis, and keeps its name; otherwise, the arrays of each
            dtype are concatenated to one vector.

    Example:
        >>> import numpy as np
        >>> UpdateSplitter(3).cut({"a": np.arange(1, 4), "b": np.arange(4, 8)})[0].tolist()
        [[1, 2, 3], [4, 5, 0], [6, 7, 0]]
    """

    num_parts: int
    is_by_array: bool = False

    def _arrays(self, update: PyTree) -> Any:
        return jax.tree.map(jnp.atleast_1d, update) if self.is_by_array else trees.to_vectors(update)

    def cut(self, update: PyTree) -> Any:
        """Return the stacked parts of an update."""
        return jax.tree.map(self._cut_array, self._arrays(update))

    def _cut_array(self, array: Any) -> Any:
        axis = _longest_axis(array)
        rows = jnp.moveaxis(array, axis, 0)
        (short, num_long), rest = divmod(len(rows), self.num_parts), rows.shape[1:]
        middle = num_long * (short + 1)
        parts = rows[middle:].reshape(self.num_parts - num_long, short, *rest)
        if num_long:
            padded = jnp.concatenate([parts, jnp.zeros((len(parts), 1, *rest), rows.dtype)], axis=1)
            parts = jnp.concatenate([rows[:middle].reshape(num_long, short + 1, *rest), padded])
        return jnp.moveaxis(parts, 1, axis + 1)

    def join(self, parts: PyTree, like: PyTree) -> Any:
        """Return an update shaped as `like`: the inverse of `cut`."""
        arrays = jax.tree.map(self._join_array, parts, self._arrays(like))
        if self.is_by_array:
            return jax.tree.map(lambda array, leaf: array.reshape(leaf.shape), arrays, like)
        return trees.from_vectors(arrays, like)

    def _join_array(self, parts: Any, like: Any) -> Any:
        axis = _longest_axis(like)
        rows, (short, num_long) = jnp.moveaxis(parts, axis + 1, 1), divmod(like.shape[axis], self.num_parts)
        pieces = [
            group.reshape(len(group) * group.shape[1], *group.shape[2:])
            for group in (rows[:num_long], rows[num_long:, :short])
        ]
        return jnp.moveaxis(jnp.concatenate(pieces), 0, axis)

    def reset_padding(self, part: PyTree, index: Any, like: PyTree) -> Any:
        """Zero the padding, which a codec may have changed, of part `index` of an update shaped as `like`."""

        def pad(array: Any, whole: Any) -> Any:
            axis = _longest_axis(whole)
            rows, (short, num_long) = jnp.moveaxis(array, axis, 0), divmod(whole.shape[axis], self.num_parts)
            last = jnp.where(index < num_long, rows[short:], 0)
            return jnp.moveaxis(jnp.concatenate([rows[:short], last]), 0, axis)

        return jax.tree.map(pad, part, self._arrays(like))


def splitter_for(codec: Codec, world_size: int) -> UpdateSplitter:
    """Return the splitter that cuts a codec's updates into one part per rank."""
    return UpdateSplitter(world_size, codec.is_structured or codec.is_oriented)


def _longest_axis(array: Any) -> int:
    return int(np.argmax(array.shape))


@functools.lru_cache(maxsize=256)
def stacked(codec: Codec) -> Codec:
    """Return a codec of stacked parts, each with its own state and key. Packed payloads are lists, not stacks."""
    if codec.is_on_host:
        return _listed(codec)

    def encode(parts: PyTree, state: State, key: Key) -> tuple[Payload, State]:
        return jax.vmap(codec.encode)(parts, state, jax.random.split(key, _num_parts(parts)))

    def pack(payload: Payload, like: PyTree) -> list[Any]:
        assert codec.pack is not None
        per_part = [jax.tree.map(lambda leaf, i=i: leaf[i, ...], payload) for i in range(_num_parts(like))]
        return [codec.pack(part, _part_placeholder(like)) for part in per_part]

    def unpack(payloads: Any, like: PyTree) -> Any:
        assert codec.unpack is not None
        per_part = [codec.unpack(part, _part_placeholder(like)) for part in _check_payloads(payloads, like)]
        return jax.tree.map(lambda *leaves: np.stack(leaves), *per_part)

    return Codec(
        jax.vmap(codec.init), encode, jax.vmap(codec.decode), pack=codec.pack and pack, unpack=codec.unpack and unpack
    )


def _listed(codec: Codec) -> Codec:
    """Return `stacked` for a codec on the host, whose payloads and states are lists because their shapes vary."""

    def unstacked(parts: PyTree) -> list[Any]:
        return [jax.tree.map(lambda leaf, i=i: leaf[i], parts) for i in range(_num_parts(parts))]

    def encode(parts: PyTree, states: State, key: Key) -> tuple[Payload, State]:
        coded = list(map(codec.encode, unstacked(parts), states, jax.random.split(key, _num_parts(parts))))
        return [payload for payload, _ in coded], [state for _, state in coded]

    def decode(payloads: Payload, states: State, like: PyTree) -> tuple[PyTree, State]:
        decoded = list(map(codec.decode, _check_payloads(payloads, like), states, unstacked(like)))
        parts = jax.tree.map(lambda *leaves: jnp.stack(leaves), *(part for part, _ in decoded))
        return parts, [state for _, state in decoded]

    def each(function: Callable[[Payload, PyTree], Payload]) -> Callable[[Payload, PyTree], Payload]:
        return lambda payloads, like: [
            function(payload, _part_placeholder(like)) for payload in _check_payloads(payloads, like)
        ]

    def init(like: PyTree) -> State:
        return list(map(codec.init, unstacked(like)))

    pack, unpack = codec.pack and each(codec.pack), codec.unpack and each(codec.unpack)
    return Codec(init, encode, decode, pack=pack, unpack=unpack, is_on_host=True)


def _check_payloads(payloads: Any, like: PyTree) -> list[Any]:
    if not isinstance(payloads, list) or len(payloads) != _num_parts(like):
        raise CodecError(f"payload: expected a list of {_num_parts(like)}, one per part; got {payloads!r:.80}")
    return payloads


@functools.lru_cache(maxsize=256)
def in_parts(codec: Codec, parts: UpdateSplitter) -> Codec:
    """Return a codec that cuts a whole update into parts and encodes the parts with `stacked`."""
    inner = stacked(codec)

    def decode(payload: Payload, state: State, like: PyTree) -> tuple[PyTree, State]:
        decoded, state = inner.decode(payload, state, parts.cut(like))
        return parts.join(decoded, like), state

    def on_host(function: Callable[[Payload, PyTree], Payload]) -> Callable[[Payload, PyTree], Payload]:
        return lambda payload, like: function(payload, jax.eval_shape(cut, like))

    cut = parts.cut  # one object, so that jax remembers its shapes
    return replace(
        inner,
        init=lambda like: inner.init(cut(like)),
        encode=lambda update, state, key: inner.encode(cut(update), state, key),
        decode=decode,
        pack=inner.pack and on_host(inner.pack),
        unpack=inner.unpack and on_host(inner.unpack),
    )


def _num_parts(parts: PyTree) -> int:
    return int(jax.tree.leaves(parts)[0].shape[0])


def _part_placeholder(parts: PyTree) -> Any:
    """Return the `like` of one part for `pack` and `unpack`, which use only shapes and dtypes."""
    return jax.tree.map(lambda leaf: np.broadcast_to(np.zeros((), leaf.dtype), leaf.shape[1:]), parts)
