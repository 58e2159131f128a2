"""SGQ and TQN: quantisers that fit levels and their scale alternately."""

from __future__ import annotations

import math
from functools import partial
from typing import Annotated, Any, Final

from pydantic import Field

from psgdsim.base.lazy import jax, jnp
from psgdsim.base.xla.jit import lazy_jit
from psgdsim.codecs.base import Codec, leafwise, register_codec, stateless
from psgdsim.codecs.noise import uniforms
from psgdsim.codecs.packing import pack_codes, unpack_codes

INITIAL_SCALE: Final = 0.7
"""The initial scale."""


@register_codec("tqn")
def tqn() -> Codec:
    """Send -1, 0 or 1 for each value, times a scale fitted to each array.

    T(x) is the sign of x with probability min(1, |x|), otherwise 0. The scale starts at a = 0.7, and b = T(x / a); then
    a = <b, x> / (||b||^2 + 1) and b = T(x / (a + 10^-9)). The decoded value is a b. Each array is coded separately.

    Wire size: 2 D bits in whole bytes, and 32 bits, per array.

    Error: for a given a, the mean is x clipped to -a and a.

    Source: the codec of that name of the Parallel-SGD project; the alternation is that of Hou and Kwok, "Loss-aware
    Weight Quantization of Deep Networks", ICLR 2018, arXiv 1802.08635.
    """
    return _alternating(bits=2, rounds=1)


@register_codec("sgq")
def sgq(bits: Annotated[int, Field(ge=2, le=8)] = 4, rounds: Annotated[int, Field(ge=1, le=16)] = 3) -> Codec:
    """Round each value at random to one of a few levels, dense near 1, times a scale fitted to each array.

    With K = 2^(b-1) - 1, the levels are 0 and ±cot(k pi / (4 K)) for k = 1, ..., K. Q rounds at random to a
    neighbouring level, without bias. The scale starts at a = 0.7, and b = Q(x / a); each round sets a = <b, x> /
    (||b||^2 + 1) and b = Q(x / (a + 10^-9)). The decoded value is a b. Each array is coded separately. With 2 bits and
    one round this is `tqn`.

    Wire size: b D bits in whole bytes, and 32 bits, per array.

    Error: for a given a, the mean is x clipped to a times the highest level.

    Source: the codec of that name of the Parallel-SGD project; see `tqn`.

    Note:
        Parallel-SGD set values above the highest level to 0, and sent levels in Huffman codes or bytes.

    Args:
        bits: bits per value, b.
        rounds: how many times the scale is fitted.
    """
    return _alternating(bits, rounds)


def sgq_levels(bits: int) -> tuple[float, ...]:
    """Return the non-negative levels of SGQ in ascending order.

    Example:
        >>> [round(level, 3) for level in sgq_levels(3)]
        [0.0, 1.0, 1.732, 3.732]
    """
    num = 2 ** (bits - 1) - 1
    return (0.0, 1.0, *(1 / math.tan(k * math.pi / (4 * num)) for k in range(num - 1, 0, -1)))


def _alternating(bits: int, rounds: int) -> Codec:
    sign_bit, levels = 2 ** (bits - 1), sgq_levels(bits)

    def encode(update: jax.Array, key: jax.Array) -> dict[str, Any]:
        vector = update.reshape(-1).astype(jnp.float32)
        scale: Any = jnp.float32(INITIAL_SCALE)
        indices, values = _round_to_levels(vector / scale, levels, key)
        for iteration in range(1, rounds + 1):
            scale = jnp.sum(values * jnp.abs(vector)) / (jnp.sum(values * values) + 1)
            indices, values = _round_to_levels(vector / (scale + 1e-9), levels, jax.random.fold_in(key, iteration))
        codes = jnp.where((vector < 0) & (indices > 0), indices + sign_bit, indices)
        return {"scale": scale, "codes": pack_codes(codes, bits)}

    def decode(payload: dict[str, Any], like: jax.Array) -> jax.Array:
        codes = unpack_codes(payload["codes"], bits, like.size)
        values = payload["scale"] * jnp.asarray(levels, jnp.float32)[codes & (sign_bit - 1)]
        return jnp.where(codes >= sign_bit, -values, values).reshape(like.shape).astype(like.dtype)

    return leafwise(stateless(encode, decode))


@partial(lazy_jit, static=("levels",))
def _round_to_levels(values: jax.Array, levels: tuple[float, ...], key: jax.Array) -> tuple[jax.Array, jax.Array]:
    """Round magnitudes stochastically to a neighbouring level; return the level indices and the level values."""
    clipped = jnp.minimum(jnp.abs(values), jnp.float32(levels[-1]))
    index = jnp.zeros(values.shape, jnp.uint32)
    below, above = jnp.zeros_like(clipped), jnp.full_like(clipped, levels[1])
    for i, level in enumerate(levels[1:-1], start=1):  # much faster than a search
        is_above = clipped >= level
        index = jnp.where(is_above, i, index)
        below = jnp.where(is_above, jnp.float32(level), below)
        above = jnp.where(is_above, jnp.float32(levels[i + 1]), above)
    goes_up = uniforms(key, values.shape) * (above - below) < clipped - below
    return index + goes_up, jnp.where(goes_up, above, below)
