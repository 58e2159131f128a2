"""Composition of codecs: each encodes the floats in the payload of the previous one."""

from __future__ import annotations

import functools
import math
from typing import Annotated, Any

from pydantic import Field

from psgdsim.base.errors import CodecError
from psgdsim.base.lazy import jax, jnp, np
from psgdsim.base.types import Array, Payload, PyTree
from psgdsim.codecs.base import Codec, register_codec
from psgdsim.codecs.shapes import payload_shapes


@register_codec("chain")
def chain(codecs: Annotated[list[Codec], Field(min_length=1)]) -> Codec:
    """Encode with one codec, then encode the floats of its payload with the next, and so on.

    `{kind: chain, codecs: [{kind: top_k}, {kind: qsgd}]}` sends the indices unchanged and the values quantised.
    Payloads can be summed in transit if every codec in the chain is summable. If two unbiased codecs have variances of
    at most a
    ||x||^2 and b ||x||^2, their chain has a variance of at most (ab + a + b) ||x||^2.

    Wire size: that of the last codec for the floats it receives, plus the non-float parts of the other payloads.

    Source: Horváth et al., "Natural Compression for Distributed Deep Learning", arXiv 1905.10988 (compositions).

    Args:
        codecs: the codecs in the order of encoding. All but the last must send the same number of floats in each
            message: not `threshold`, `compressed`, or `dgc` with a warm-up.
    """
    for index, codec in enumerate(codecs[:-1]):
        if codec.is_on_host:
            raise ValueError(f"codecs: expected a codec on the host only as the last; got one as number {index + 1}")
        if codec.is_ragged:
            raise ValueError(
                "codecs: expected codecs before the last that send as many floats in each message, such as top_k "
                f"instead of threshold, or dgc without warmup_steps; got another as number {index + 1} of {len(codecs)}"
                "; compressed goes around a chain, not into it"
            )
    return functools.reduce(lambda after, before: _pair(before, after), reversed(codecs))


def _is_float(leaf: Array) -> bool:
    return bool(jnp.issubdtype(leaf.dtype, jnp.floating))


def _split_floats(payload: Payload) -> tuple[list[Any], Any]:
    """Return a payload's float arrays, and the payload with those arrays replaced by None."""
    floats = [leaf for leaf in jax.tree.leaves(payload) if _is_float(leaf)]
    return floats, jax.tree.map(lambda leaf: None if _is_float(leaf) else leaf, payload)


def _join_floats(floats: list[Any], rest: Any) -> Any:
    """Reassemble a payload; the inverse of `_split_floats`."""
    remaining = iter(floats)
    return jax.tree.map(lambda leaf: next(remaining) if leaf is None else leaf, rest, is_leaf=lambda leaf: leaf is None)


def _payload_floats(codec: Codec, like: PyTree) -> list[Any]:
    """Return zeros of the shapes and dtypes of the floats in a codec's payloads."""
    return [np.zeros(leaf.shape, leaf.dtype) for leaf in _split_floats(payload_shapes(codec, like))[0]]


def _pair(first: Codec, second: Codec) -> Codec:
    """Return the chain of two codecs.

    Payloads are dicts: `rest` is the first codec's payload with None instead of floats, and `coded` is the second
    codec's payload.
    """

    def init(like: PyTree) -> tuple[Any, Any]:
        floats = _payload_floats(first, like)
        if not floats and any(math.prod(leaf.shape) for leaf in jax.tree.leaves(like)):
            raise CodecError("chain: the payload of a codec has no floats that the next could code; expected some")
        return first.init(like), second.init(floats)

    def encode(update: PyTree, state: tuple[Any, Any], key: jax.Array) -> tuple[Any, tuple[Any, Any]]:
        payload, first_state = first.encode(update, state[0], jax.random.fold_in(key, 0))
        floats, rest = _split_floats(payload)
        coded, second_state = second.encode(floats, state[1], jax.random.fold_in(key, 1))
        return {"rest": rest, "coded": coded}, (first_state, second_state)

    def decode(payload: Payload, state: tuple[Any, Any], like: PyTree) -> tuple[Any, tuple[Any, Any]]:
        floats, second_state = second.decode(payload["coded"], state[1], _payload_floats(first, like))
        update, first_state = first.decode(_join_floats(floats, payload["rest"]), state[0], like)
        return update, (first_state, second_state)

    is_packed = first.pack is not None or second.pack is not None
    return Codec(
        init,
        encode,
        decode,
        first.is_summable and second.is_summable,
        pack=functools.partial(_pack, first, second) if is_packed else None,
        unpack=functools.partial(_unpack, first, second) if is_packed else None,
        is_structured=first.is_structured or second.is_structured,
        is_ragged=second.is_ragged,
        is_oriented=first.is_oriented or second.is_oriented,
        is_on_host=first.is_on_host or second.is_on_host,
    )


def _placeholders(floats: list[Any]) -> list[Any]:
    """Return all-ones placeholders for the floats that the next codec encodes; zeros might be dropped."""
    return [np.ones_like(leaf) for leaf in floats]


def _pack(first: Codec, second: Codec, payload: Payload, like: PyTree) -> Any:
    floats = _payload_floats(first, like)
    rest, coded = payload["rest"], payload["coded"]
    if first.pack is not None:
        _, rest = _split_floats(first.pack(_join_floats(_placeholders(floats), rest), like))
    return {"rest": rest, "coded": coded if second.pack is None else second.pack(coded, floats)}


def _unpack(first: Codec, second: Codec, payload: Payload, like: PyTree) -> Any:
    if not isinstance(payload, dict) or set(payload) != {"rest", "coded"}:
        raise CodecError(f"payload: expected a dict of rest and coded; got {payload!r:.80}")
    floats = _payload_floats(first, like)
    rest, coded = payload["rest"], payload["coded"]
    if first.unpack is not None:
        num_places = sum(leaf is None for leaf in jax.tree.leaves(rest, is_leaf=lambda leaf: leaf is None))
        if num_places != len(floats):
            raise CodecError(f"rest: damaged: expected {len(floats)} places for floats; got {num_places}")
        _, rest = _split_floats(first.unpack(_join_floats(_placeholders(floats), rest), like))
    return {"rest": rest, "coded": coded if second.unpack is None else second.unpack(coded, floats)}
