"""Quantisers: a few bits per value, and a scale per block."""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import replace
from typing import Annotated, Any, Literal

from pydantic import Field

from psgdsim.base.errors import CodecError
from psgdsim.base.lazy import jax, jnp
from psgdsim.base.parts.aliases import also_called
from psgdsim.base.parts.settings import Positive
from psgdsim.codecs import elias_levels
from psgdsim.codecs.base import Codec, Reduction, flat, leafwise, register_codec, stateless
from psgdsim.codecs.levels import Norm, from_levels, level_bits, num_blocks, row_max, row_norm, to_blocks, to_levels
from psgdsim.codecs.other_names import levels_from_bits
from psgdsim.codecs.packing import pack_codes, pack_trits, unpack_codes, unpack_trits

Levels = Annotated[int, Field(ge=1, le=32767)]
BlockSize = Annotated[int, Field(ge=1)]


@register_codec("qsgd")
@also_called(keys={"s num_levels quantum_num": "levels", "bits num_bits": levels_from_bits})
def qsgd(
    levels: Levels = 7,
    bucket_size: BlockSize | None = 512,
    norm: Norm = "max",
    coding: Literal["fixed", "elias"] = "fixed",
) -> Codec:
    """Round each value at random to one of s levels between 0 and the norm of its bucket: QSGD.

    All arrays are concatenated to one vector of D values and split into buckets v of d values. s |v_i| / ||v|| is
    rounded to the integer below or above, without bias. The norm is sent once per bucket, the sign and the level per
    value.

    Wire size: with `coding: fixed`, 32 ceil(D / d) + 8 ceil(D b / 8) bits, where b = 1 + ceil(lg(s + 1)). With
    `coding: elias`, 32 bits per bucket and Elias omega codes: the number of levels above 0 plus one, then for each of
    these levels the distance to the previous nonzero level, the sign and the level. That is about 2.8 D bits for a
    Gaussian vector with `norm: l2`, s = sqrt(D) and one bucket.

    Error: unbiased, with variance at most min(d / s^2, sqrt(d) / s) ||x||^2; the variance of a bucket is (||v|| / s)^2
    sum_i p_i (1 - p_i), with p_i the fractional part of s |v_i| / ||v||. Buckets of one value are exact.

    Source: Alistarh, Grubic, Li, Tomioka and Vojnovic, "QSGD: Communication-Efficient SGD via Gradient Quantization and
    Encoding", NIPS 2017, arXiv 1610.02132; section 4 and, for `norm: l2`, section 3.

    Args:
        levels: levels above 0, s; 1, 7 and 127 take 2, 4 and 8 bits per value.
        bucket_size: values per bucket, d; null for one bucket.
        norm: `max`, the largest magnitude; `l2`, the Euclidean norm. With few levels, the error of `l2` is larger than
            the values, but most levels are 0, which `elias` codes in few bits.
        coding: `fixed`, codes of equal length; `elias`, short codes for small levels, which are frequent if s <
            sqrt(d).
    """
    bits = level_bits(levels)

    def encode(update: jax.Array, key: jax.Array) -> dict[str, Any]:
        rows = to_blocks(update, bucket_size)
        norms = row_norm(rows, norm)
        codes = to_levels(rows, norms, levels, key)[: update.size]
        return {"norms": norms, "codes": pack_codes(codes, bits)}

    def decode(payload: dict[str, Any], like: jax.Array) -> jax.Array:
        codes = unpack_codes(payload["codes"], bits, like.size)
        scales = check_scales(payload["norms"], like, bucket_size)
        vector: jax.Array = from_levels(codes, scales, levels, like, bucket_size)
        return vector

    if coding == "fixed":
        return flat(stateless(encode, decode)).declaring(is_quantizer=True)
    elias = elias_levels.EliasLevels(levels, bucket_size)
    return flat(stateless(encode, decode, pack=elias.pack, unpack=elias.unpack)).declaring(is_quantizer=True)


def check_scales(scales: jax.Array, like: jax.Array, block_size: int | None) -> jax.Array:
    """Return `scales` after checking that there is one per block.

    Raises:
        CodecError: the number of scales does not match the size of `like`.
    """
    expected = num_blocks(like.size, block_size)
    if scales.shape != (expected,):
        raise CodecError(f"a payload is truncated or damaged: expected {expected} scales; got {list(scales.shape)}")
    return scales


@register_codec("block_quantize")
@also_called("quantize quantise quantization quantisation")
def block_quantize(bits: Literal[8, 4, 2] = 8, block_size: BlockSize = 2048, *, stochastic: bool = False) -> Codec:
    """Round each value to an integer of a few bits, relative to the largest magnitude of its block.

    All arrays are concatenated to one vector of D values and cut into blocks of d values. With m the largest magnitude
    of a block and L = 2^(b-1) - 1, x is sent as the integer nearest to L x / m, from -L to L.

    Wire size: 32 ceil(D / d) + 8 ceil(D b / 8) bits.

    Error: at most m / (2 L) per value, m / 254 for 8 bits; a contraction with delta = 1 - d / (4 L^2), at least 1/d.
    With `stochastic`, at most twice that, unbiased, with variance at most min(d / (4 L^2), sqrt(d) / L) ||x||^2. The
    value of magnitude m is exact.

    Source: Dettmers, Lewis, Shleifer and Zettlemoyer, "8-bit Optimizers via Block-wise Quantization", ICLR 2022, arXiv
    2110.02861.

    Note:
        The paper uses dynamically spaced quantisation levels; here they are equally spaced.

    Args:
        bits: bits per value, b.
        block_size: values per block, d.
        stochastic: round up or down at random, without bias, instead of to the nearest (ties to even).
    """
    levels = 2 ** (bits - 1) - 1

    def encode(update: jax.Array, key: jax.Array) -> dict[str, Any]:
        rows = to_blocks(update, block_size)
        scales = row_max(rows)
        codes = to_levels(rows, scales, levels, key if stochastic else None)[: update.size]
        return {"scales": scales, "codes": pack_codes(codes, bits)}

    def decode(payload: dict[str, Any], like: jax.Array) -> jax.Array:
        codes = unpack_codes(payload["codes"], bits, like.size)
        scales = check_scales(payload["scales"], like, block_size)
        vector: jax.Array = from_levels(codes, scales, levels, like, block_size)
        return vector

    return flat(stateless(encode, decode)).declaring(is_quantizer=True)


@register_codec("terngrad")
@also_called("ternary")
def terngrad(clip: Positive | None = 2.5, packing: Literal["bits", "base3"] = "bits") -> Codec:
    """Send -1, 0 or 1 for each value, times the largest magnitude of its array: TernGrad.

    Values are first clipped to `clip` standard deviations of their array. With s the largest magnitude, g is sent as
    sign(g) with probability |g| / s, otherwise as 0. Each array is coded separately. In an all-reduce, ranks first
    exchange their scales and use the largest; then the signs are summed as 8-bit integers, for up to 127 ranks.

    Wire size: per array, 32 bits and 2 D bits (`bits`) or 8 ceil(D / 5) bits (`base3`), in whole bytes; in an
    all-reduce 8 D bits.

    Error: without a clip unbiased, with variance s ||g||_1 - ||g||_2^2, at most sqrt(D) ||g||^2. A clip biases towards
    0 and reduces the variance: for a Gaussian array of 4,096 values from 2.1 ||g||^2 to about 1.0 ||g||^2.

    Source: Wen et al., "TernGrad: Ternary Gradients to Reduce Communication in Distributed Deep Learning", NIPS 2017,
    arXiv 1705.07878.

    Note:
        Deviations are taken from 0 instead of the mean; otherwise an array of equal values would be clipped to nothing.
        Outside an all-reduce, each worker has its own scale.

    Args:
        clip: where to clip, in standard deviations; null for no clipping.
        packing: `bits`, 2 bits per value; `base3`, 5 values per byte.
    """

    def scaled(update: jax.Array) -> tuple[jax.Array, jax.Array]:
        rows = to_blocks(update.reshape(-1), None)
        scale = row_max(rows)
        if clip is not None:
            scale = jnp.minimum(scale, clip / math.sqrt(update.size) * row_norm(rows, "l2"))
        return rows, scale

    def encode(update: jax.Array, key: jax.Array) -> dict[str, Any]:
        rows, scale = scaled(update)
        codes = to_levels(rows, scale, 1, key)
        data = pack_codes(codes, 2) if packing == "bits" else pack_trits(codes - (codes >> 1))
        return {"scale": scale[0], "codes": data}

    def decode(payload: dict[str, Any], like: jax.Array) -> jax.Array:
        if packing == "bits":
            codes = unpack_codes(payload["codes"], 2, like.size)
        else:
            trits = unpack_trits(payload["codes"], like.size)
            codes = trits + (trits >> 1)  # the digits 0, 1, 2 stand for the codes 0, 1, 3
        vector: jax.Array = from_levels(codes, payload["scale"].reshape(1), 1, like.reshape(-1), None)
        return vector.reshape(like.shape)

    return leafwise(replace(stateless(encode, decode), reduction=_shared_scale(scaled)))


def _shared_scale(scaled: Callable[[jax.Array], tuple[jax.Array, jax.Array]]) -> Reduction:
    """Return a reduction that sums signs under a scale shared by all ranks.

    `scaled(update)` returns the values as rows, and the rank's own scale.
    """

    def scale(update: jax.Array, _state: Any, _totals: Any, _key: jax.Array) -> jax.Array:
        return scaled(update)[1]

    def signs(update: jax.Array, _state: Any, totals: Any, key: jax.Array) -> jax.Array:
        rows, own = scaled(update)
        clipped = jnp.clip(rows, -own[:, None], own[:, None])
        codes = to_levels(clipped, totals[0], 1, key)
        values: jax.Array = from_levels(codes, jnp.ones(1, update.dtype), 1, update.reshape(-1), None)
        return values.astype(jnp.int8)

    def finish(update: jax.Array, state: Any, totals: Any, _world_size: Any) -> tuple[jax.Array, Any]:
        total: jax.Array = totals[0][0] * totals[1].astype(update.dtype)
        return total.reshape(update.shape), state

    return Reduction((scale, signs), finish, largest=frozenset({0}), max_ranks=127)
