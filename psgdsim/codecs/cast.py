"""Casts to lower-precision floats."""

from __future__ import annotations

import math
from functools import partial
from typing import Any, Final, Literal, NamedTuple

from psgdsim.base.lazy import jax, jnp
from psgdsim.base.xla.jit import lazy_jit
from psgdsim.codecs.base import Codec, leafwise, register_codec, stateless
from psgdsim.codecs.levels import safe_divisor
from psgdsim.codecs.noise import random_bits, stochastic_round


class _Float(NamedTuple):
    """A floating-point format.

    Attributes:
        mantissa: the number of mantissa bits.
        least: the exponent of the smallest normal number.
        most: the largest number if values are scaled to the format's range, otherwise infinity.
    """

    mantissa: int
    least: int
    most: float = math.inf


FORMATS: Final = {
    "float16": _Float(10, -14),
    "bfloat16": _Float(7, -126),
    "float8_e4m3fn": _Float(3, -6, 448.0),
    "float8_e5m2": _Float(2, -14, 57344.0),
}
_FLOAT32_MANTISSA_BITS: Final = 23
_FLOAT32_MIN_EXPONENT: Final = -126
"""The mantissa bits and the smallest normal exponent of float32."""


@register_codec("cast")
def cast(
    dtype: Literal["float16", "bfloat16", "float8_e4m3fn", "float8_e5m2"] = "bfloat16", *, stochastic: bool = False
) -> Codec:
    """Round every value to a float of 16 or 8 bits.

    Values are rounded to the nearest, ties to even. float16 overflows above 65504 and rounds magnitudes below 2^-24 to
    0 or 2^-24; bfloat16 has the range of float32. For 8-bit floats each array is scaled so that its largest magnitude
    becomes the format's largest number (448 for float8_e4m3fn, 57344 for float8_e5m2); magnitudes below about 2^-18 or
    2^-31 times the largest become 0.

    16-bit payloads can be summed in transit, as in a ring all-reduce, and each sum is rounded to the nearest. 8-bit
    payloads cannot, because each has its own scale; nor can `stochastic` payloads, because rounding the sums would bias
    them.

    Wire size: 16 bits per value; or 8 bits per value and 32 bits per array.

    Error: relative to the value, at most 2^-11 (float16), 2^-8 (bfloat16), 2^-4 (float8_e4m3fn) or 2^-3 (float8_e5m2);
    twice that with `stochastic`.

    Source: IEEE 754-2008 binary16; Kalamkar et al., "A Study of BFLOAT16 for Deep Learning Training", arXiv 1905.12322;
    Micikevicius et al., "FP8 Formats for Deep Learning", arXiv 2209.05433.

    Args:
        dtype: the type that is sent.
        stochastic: round up or down at random, without bias, instead of to the nearest.
    """
    form = FORMATS[dtype]

    def shorten(values: jax.Array, key: jax.Array) -> jax.Array:
        rounded = _round_to_format(values, form, key) if stochastic else values
        return rounded.astype(dtype)

    def encode(update: jax.Array, key: jax.Array) -> dict[str, Any]:
        values = update.astype(jnp.float32)
        # Multiply explicitly: compilers turn division by a constant into a product, which rounds differently.
        scale = jnp.max(jnp.abs(values)) * jnp.float32(1 / form.most)
        scaled = jnp.clip(values / safe_divisor(scale), -form.most, form.most)
        return {"scale": scale, "values": shorten(scaled, key)}

    def decode(payload: dict[str, Any], like: jax.Array) -> jax.Array:
        values: jax.Array = payload["values"].astype(jnp.float32) * payload["scale"]
        return values.astype(like.dtype)

    if math.isinf(form.most):
        array_codec = stateless(shorten, lambda payload, like: payload.astype(like.dtype), is_summable=not stochastic)
    else:
        array_codec = stateless(encode, decode)
    return leafwise(array_codec).declaring(suits_state=True)


@partial(lazy_jit, static=("form",))
def _round_to_format(values: jax.Array, form: _Float, key: jax.Array) -> jax.Array:
    """Round each value stochastically, without bias, to a neighbouring number of a format; infinities are kept."""
    values = values.astype(jnp.float32)
    magnitudes = jnp.abs(values)
    dropped = jnp.uint32(2 ** (_FLOAT32_MANTISSA_BITS - form.mantissa) - 1)
    noise = random_bits(key, values.size).reshape(values.shape) & dropped
    bits = jax.lax.bitcast_convert_type(magnitudes, jnp.uint32) + noise & ~dropped
    rounded = jax.lax.bitcast_convert_type(bits, jnp.float32)
    if form.least > _FLOAT32_MIN_EXPONENT:
        step = 2.0 ** (form.least - form.mantissa)
        tiny = stochastic_round(magnitudes / step, jax.random.fold_in(key, 1)) * step
        rounded = jnp.where(magnitudes < 2.0**form.least, tiny, rounded)
    return jnp.where(jnp.isfinite(values), jnp.where(values < 0, -rounded, rounded), values)
