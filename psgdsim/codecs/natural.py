"""Natural compression: values are rounded to powers of two."""

from __future__ import annotations

from functools import partial
from typing import Annotated, Any

from pydantic import Field

from psgdsim.base.lazy import jax, jnp
from psgdsim.base.xla.jit import lazy_jit
from psgdsim.codecs.base import Codec, flat, leafwise, register_codec, stateless
from psgdsim.codecs.levels import Norm, from_blocks, row_norm, safe_divisor, to_blocks
from psgdsim.codecs.noise import random_bits, uniforms
from psgdsim.codecs.packing import pack_codes, unpack_codes
from psgdsim.codecs.quantize import BlockSize, check_scales

_MANTISSA_BITS = 23
"""The number of mantissa bits of a float32."""


@register_codec("natural")
def natural() -> Codec:
    """Round each magnitude at random to a neighbouring power of two: natural compression.

    A magnitude t between 2^a and 2^(a+1) becomes 2^a with probability (2^(a+1) - t) / 2^a, otherwise 2^(a+1). Only the
    sign and the exponent are sent. Powers of two are exact. Each array is coded separately.

    Wire size: 8 bits of exponent per value, and 8 ceil(D / 8) bits of signs: 9 bits per value in whole bytes.

    Error: unbiased, with variance (2^(a+1) - t) (t - 2^a) per value: at most ||x||^2 / 8, and 0.0804 ||x||^2 for a
    Gaussian vector.

    Source: Horváth, Ho, Horváth, Sahu, Canini and Richtárik, "Natural Compression for Distributed Deep Learning", arXiv
    1905.10988.

    Note:
        Magnitudes below 2^-126 become 0 or 2^-126, still without bias; magnitudes above 2^127 become 2^127.
    """

    def encode(update: jax.Array, key: jax.Array) -> dict[str, Any]:
        vector = update.reshape(-1).astype(jnp.float32)
        exponents = _round_exponents(vector, random_bits(key, vector.size))
        return {"exponents": exponents.astype(jnp.uint8), "signs": pack_codes(vector < 0, 1)}

    def decode(payload: dict[str, Any], like: jax.Array) -> jax.Array:
        exponents = unpack_codes(payload["exponents"], 8, like.size)
        magnitudes = _powers_of_two(exponents.astype(jnp.uint32))
        is_negative = unpack_codes(payload["signs"], 1, like.size) == 1
        return jnp.where(is_negative, -magnitudes, magnitudes).reshape(like.shape).astype(like.dtype)

    return leafwise(stateless(encode, decode)).declaring(is_quantizer=True)


@lazy_jit
def _round_exponents(values: jax.Array, noise: jax.Array) -> jax.Array:
    """Return the biased exponents of float32 values, rounded up with a probability equal to the mantissa's fraction."""
    mask = jnp.uint32(2**_MANTISSA_BITS - 1)
    bits = jax.lax.bitcast_convert_type(values, jnp.uint32) & jnp.uint32(0x7FFFFFFF)
    finite = jnp.minimum(bits + (noise & mask) >> _MANTISSA_BITS, 254)
    return jnp.where(bits >> _MANTISSA_BITS == 255, 255, finite)


def _powers_of_two(exponents: jax.Array) -> jax.Array:
    """Return the powers of two with the given biased exponents; exponent 0 gives 0."""
    return jax.lax.bitcast_convert_type(exponents << _MANTISSA_BITS, jnp.float32)


@register_codec("natural_dithering")
def natural_dithering(
    levels: Annotated[int, Field(ge=1, le=31)] = 7, norm: Norm = "l2", bucket_size: BlockSize | None = 512
) -> Codec:
    """Round each value at random to a power of two times the norm of its bucket: natural dithering.

    All arrays are concatenated to one vector of D values and split into buckets v of d values. |x| / ||v|| is rounded
    at random, without bias, to a neighbour among 1, 1/2, ..., 2^(1-s) and 0. The norm is sent once per bucket, the sign
    and the level per value. With many levels this is natural compression of x / ||v||.

    Wire size: 32 ceil(D / d) + 8 ceil(D b / 8) bits with b = 1 + ceil(lg(s + 1)).

    Error: unbiased, with variance at most (1/8 + g min(1, g)) ||x||^2, where g = sqrt(d) 2^(1-s).

    Source: Horváth et al., "Natural Compression for Distributed Deep Learning", arXiv 1905.10988, section 4.

    Args:
        levels: number of powers of two, s; 7 takes 4 bits per value.
        norm: `l2`, the Euclidean norm; `max`, the largest magnitude.
        bucket_size: values per bucket, d; null for one bucket.
    """
    bits = 1 + levels.bit_length()

    def encode(update: jax.Array, key: jax.Array) -> dict[str, Any]:
        rows = to_blocks(update, bucket_size)
        norms = row_norm(rows, norm)
        shares = jnp.minimum(jnp.abs(rows) / safe_divisor(norms)[:, None], 1)
        places = _to_powers(shares, levels, key)
        is_negative = (rows < 0) & (places > 0)
        codes = jnp.where(is_negative, places | 2 ** (bits - 1), places).reshape(-1)[: update.size]
        return {"norms": norms, "codes": pack_codes(codes, bits)}

    def decode(payload: dict[str, Any], like: jax.Array) -> jax.Array:
        codes = unpack_codes(payload["codes"], bits, like.size)
        norms = check_scales(payload["norms"], like, bucket_size)
        columns = like.size if bucket_size is None else min(bucket_size, like.size)
        rows = jnp.pad(codes, (0, norms.size * columns - like.size)).reshape(-1, columns).astype(jnp.uint32)
        places = jnp.minimum(rows & (2 ** (bits - 1) - 1), levels)  # a damaged code may hold a higher level
        magnitudes = _powers_of_two(jnp.where(places > 0, places + (127 - levels), 0)) * norms[:, None]
        return from_blocks(jnp.where(rows >> (bits - 1) == 1, -magnitudes, magnitudes), like)

    return flat(stateless(encode, decode)).declaring(is_quantizer=True)


@partial(lazy_jit, static=("levels",))
def _to_powers(shares: jax.Array, levels: int, key: jax.Array) -> jax.Array:
    """Round numbers in [0, 1] stochastically to 0 or a power of two; the result p > 0 stands for 2^(p - levels)."""
    noise = random_bits(key, shares.size).reshape(shares.shape)
    places = _round_exponents(shares, noise).astype(jnp.int32) - (127 - levels)
    lowest = 2.0 ** (1 - levels)
    other = uniforms(jax.random.fold_in(key, 1), shares.shape) * lowest < shares
    return jnp.where(shares < lowest, other, jnp.clip(places, 0, levels)).astype(jnp.uint32)
