"""The grid of LAQ: equally spaced points from -R to R, where R is the largest magnitude."""

from __future__ import annotations

from typing import Annotated, Any

from pydantic import Field

from psgdsim.base.lazy import jax, jnp
from psgdsim.codecs.base import Codec, flat, register_codec, stateless
from psgdsim.codecs.packing import pack_codes, unpack_codes


@register_codec("laq_grid")
def laq_grid(bits: Annotated[int, Field(ge=1, le=16)] = 4) -> Codec:
    """Round each value to the nearest of 2^b points between -R and R, with R the largest magnitude.

    All arrays are concatenated to one vector of D values. This is the quantiser of LAQ. The paper and the strategy
    `laq` apply the quantiser to the change since the last message.

    Wire size: 32 + 8 ceil(b D / 8) bits.

    Error: at most R / (2^b - 1) per value. 0 is not a grid point, and has exactly that error.

    Source: Sun, Chen, Giannakis and Yang, "Communication-Efficient Distributed Learning via Lazily Aggregated Quantized
    Gradients", NeurIPS 2019, arXiv 1909.07588.

    Args:
        bits: bits per value, b.
    """
    return flat(
        stateless(lambda update, _key: to_grid(update, bits), lambda payload, like: from_grid(payload, bits, like))
    )


def to_grid(vector: jax.Array, bits: int) -> dict[str, Any]:
    """Return the nearest grid points and the grid's radius.

    Returns:
        `points`, ceil(bits size / 8) bytes, and `radius`, a number.
    """
    radius = jnp.max(jnp.abs(vector))
    last = 2**bits - 1
    shares = jnp.where(radius > 0, (vector + radius) / (2 * radius), 0)
    # The minimum prevents a fused multiply-add, whose result would differ from that of uncompiled calls.
    places = jnp.floor(jnp.minimum(shares * last, last) + 0.5)
    points = jnp.clip(places, 0, last).astype(jnp.uint32)
    return {"points": pack_codes(points, bits), "radius": radius}


def from_grid(payload: dict[str, Any], bits: int, like: jax.Array) -> jax.Array:
    """Return the values of the grid points in a payload of `to_grid`, as a vector like `like`."""
    points = unpack_codes(payload["points"], bits, like.size).astype(like.dtype)
    last = 2**bits - 1
    values: jax.Array = (2 * points - last) / last * payload["radius"]
    return values
