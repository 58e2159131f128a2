"""Sparsifiers: codecs that send a small subset of the values."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable
from typing import Annotated, Any, Final, NamedTuple

from pydantic import Field

from psgdsim.base.lazy import jax, jnp, np
from psgdsim.base.parts.aliases import also_called
from psgdsim.base.parts.settings import Count, Share
from psgdsim.base.types import Payload, PyTree
from psgdsim.codecs.base import Codec, carry_over, flat, register_codec, stateless
from psgdsim.codecs.indices import IndexCoding
from psgdsim.codecs.other_names import RATIO_ALIASES
from psgdsim.codecs.selection import random_indices, top_k_indices
from psgdsim.codecs.sparse_packing import num_kept, sparse_pack, sparse_unpack

DEFAULT_RATIO: Final = 0.01
"""The default share of the values that is sent."""


@register_codec("top_k")
@also_called(keys=RATIO_ALIASES)
def top_k(ratio: Share = DEFAULT_RATIO, index_coding: IndexCoding = "raw", k: Count | None = None) -> Codec:
    """Send the k values of largest magnitude and their indices.

    All arrays are concatenated to one vector of D values; k = max(1, floor(ratio D)). Ties go to the lowest indices.

    Wire size: 64 k bits, a float32 value and an int32 index each. With `index_coding: auto` about 40 k at a ratio of
    1 % and 43.5 k at 0.1 %.

    Error: a contraction, ||C(x) - x||^2 <= (1 - k/D) ||x||^2. Biased: use it in `error_feedback`.

    Source: Aji and Heafield, "Sparse Communication for Distributed Gradient Descent", EMNLP 2017, arXiv 1704.05021;
    Stich et al., "Sparsified SGD with Memory", NeurIPS 2018, arXiv 1809.07599.

    Note:
        Damaged messages are detected by their indices, except with `raw`: then values at out-of-range indices are
        dropped, and only one value of a duplicate index is used.

    Args:
        ratio: share of the values that is sent, k/D.
        index_coding: how indices are sent: `raw`, 32 bits each; `bitmap`, D bits in all; `rice`, Rice codes of the
            gaps; `delta`, gaps in whole bytes; `auto`, the shortest of these for each message.
        k: number of values that is sent, instead of `ratio`; all of them if D is smaller.
    """
    count = _counter(ratio, k)

    def encode(update: jax.Array, _key: jax.Array) -> dict[str, Any]:
        indices = top_k_indices(update, count(update.size))
        return {"indices": indices, "values": update[indices]}

    if index_coding == "raw":
        return flat(stateless(encode, place_values))
    pack, unpack = sparse_pack(index_coding), sparse_unpack(index_coding, lambda like: count(like.size))
    return flat(stateless(encode, place_values, pack=pack, unpack=unpack))


def _counter(ratio: float, k: int | None) -> Callable[[int], int]:
    """Return a function that maps a vector's size to the number of values sent."""
    if k is not None and ratio != DEFAULT_RATIO:
        raise ValueError(f"k: expected either k or ratio; got both, {k} and {ratio}")
    return lambda size: num_kept(ratio, size) if k is None else max(1, min(k, size))


def place_values(payload: dict[str, Any], like: jax.Array) -> jax.Array:
    """Return zeros of the shape of `like` with the payload's values at the payload's indices.

    The indices may come from a damaged message. Values at negative or out-of-range indices are dropped. For a duplicate
    index only one value is used (on a CPU, the last).
    """
    indices = payload["indices"]
    # A negative index would count from the end.
    placed: jax.Array = (
        jnp.zeros_like(like).at[jnp.where(indices < 0, like.size, indices)].set(payload["values"], mode="drop")
    )
    return placed


@register_codec("random_k")
@also_called("rand_k", RATIO_ALIASES)
def random_k(
    ratio: Share = DEFAULT_RATIO,
    scaled: bool = False,  # noqa: FBT001 - parameters of parts are given by name
    shared: bool = True,  # noqa: FBT001
    seed: Annotated[int, Field(ge=0, lt=2**32)] | None = None,
    k: Count | None = None,
) -> Codec:
    """Send the values at k random indices.

    All arrays are concatenated to one vector of D values; k = max(1, floor(ratio D)). With `shared`, all ranks draw the
    same indices for their n-th message, so payloads can be summed in transit.

    Wire size: 32 k bits with `shared`; otherwise 32 k + 64 bits, because each message contains its seed.

    Error: (1 - k/D) ||x||^2 on average: use it in `error_feedback`. With `scaled`, unbiased, with variance (D/k - 1)
    ||x||^2.

    Source: Stich et al., NeurIPS 2018, arXiv 1809.07599; Wangni et al., NeurIPS 2018, arXiv 1710.09854 (scaled).

    Args:
        ratio: share of the values that is sent, k/D.
        scaled: whether to multiply the values by D/k, which makes the codec unbiased.
        shared: whether all ranks send the values at the same indices.
        seed: seed of the indices with `shared`; null for the scenario's.
        k: number of values that is sent, instead of `ratio`; all of them if D is smaller.
    """
    count = _counter(ratio, k)

    def sent(update: jax.Array, indices: jax.Array) -> Any:
        values = update[indices]
        return values * (update.size / indices.size) if scaled else values

    def places(key: jax.Array, size: int) -> jax.Array:
        return random_indices(key, size, count(size))

    return flat(_shared_places(sent, places, seed or 0) if shared else _own_places(sent, places))


GatherValues = Callable[[Any, Any], Any]
DrawIndices = Callable[[Any, int], Any]


@carry_over(counters=["num"])
class _MessageCount(NamedTuple):
    """The number of messages so far. Restarting at 0 for new members would always send the same few values."""

    num: Any


def _shared_places(sent: GatherValues, places: DrawIndices, seed: int) -> Codec:
    """Return a codec whose indices follow from the number of the message, so that all ranks draw the same."""

    def now(count: _MessageCount, size: int) -> Any:
        return places(jax.random.fold_in(jax.random.key(seed), *jax.tree.leaves(count)), size)

    def after(count: _MessageCount) -> Any:
        return jax.tree.map(lambda num: num + 1, count)

    def init(_like: jax.Array) -> Any:
        return _MessageCount(jnp.uint32(0))

    def encode(update: jax.Array, count: _MessageCount, _key: jax.Array) -> tuple[dict[str, Any], _MessageCount]:
        return {"values": sent(update, now(count, update.size))}, after(count)

    def decode(payload: dict[str, Any], count: _MessageCount, like: jax.Array) -> tuple[jax.Array, _MessageCount]:
        return place_values({"indices": now(count, like.size), **payload}, like), after(count)

    return Codec(init, encode, decode, is_summable=True)


def _own_places(sent: GatherValues, places: DrawIndices) -> Codec:
    def seeded(seed: jax.Array, size: int) -> Any:
        return places(jax.random.wrap_key_data(seed, impl="threefry2x32"), size)

    def encode(update: jax.Array, key: jax.Array) -> dict[str, Any]:
        seed = jax.random.bits(key, (2,), jnp.uint32)
        return {"seed": seed, "values": sent(update, seeded(seed, update.size))}

    def decode(payload: dict[str, Any], like: jax.Array) -> jax.Array:
        return place_values({"indices": seeded(payload["seed"], like.size), "values": payload["values"]}, like)

    return stateless(encode, decode)


@register_codec("threshold")
@also_called(keys={"threshold": "value"})
def threshold(value: Annotated[float, Field(ge=0)] = 0.001, index_coding: IndexCoding = "raw") -> Codec:
    """Send the values whose magnitude exceeds a threshold, and their indices.

    All arrays are concatenated to one vector. The number n of values that are sent differs from message to message.

    Wire size: 64 n bits; fewer with another `index_coding`.

    Error: at most the threshold per value.

    Source: Strom, "Scalable Distributed DNN Training Using Commodity GPU Cloud Computing", Interspeech 2015.

    Note:
        The paper sends plus or minus the threshold instead of the values themselves.

    Args:
        value: the threshold.
        index_coding: how indices are sent, as in `top_k`.
    """

    def encode(update: jax.Array, _key: jax.Array) -> dict[str, Any]:
        # Written so that NaN is sent.
        return {"values": jnp.where(jnp.abs(update) <= value, 0, update)}

    def decode(payload: dict[str, Any], like: jax.Array) -> jax.Array:
        values: jax.Array = payload["values"].astype(like.dtype)
        return values

    def pack(payload: dict[str, Any], like: PyTree) -> dict[str, Any]:
        values = np.asarray(payload["values"])
        indices = np.flatnonzero(values)
        return sparse_pack(index_coding)({"indices": indices, "values": values[indices]}, like)

    def unpack(payload: Payload, like: PyTree) -> dict[str, Any]:
        sparse = sparse_unpack(index_coding)(payload, like)
        values = np.zeros(like.shape, like.dtype)
        values[sparse["indices"]] = sparse["values"]
        return {"values": values}

    return flat(dataclasses.replace(stateless(encode, decode, pack=pack, unpack=unpack), is_ragged=True))
