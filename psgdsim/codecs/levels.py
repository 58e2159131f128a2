"""Blockwise quantisation to a scale and integer levels, shared by QSGD, TernGrad and `block_quantize`.

A non-finite value turns its block's scale, and therefore the whole decoded block, into NaN, which shows up in the loss.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final, Literal

from psgdsim.base.lazy import jax, jnp
from psgdsim.base.xla.jit import lazy_jit
from psgdsim.codecs.noise import stochastic_round

Norm = Literal["l2", "max"]

_HALVINGS: Final = 4
"""How often a row is folded in half before it is reduced; each fold doubles the inputs of one fused expression."""


def level_bits(levels: int) -> int:
    """Return the bits needed for a sign and a level from 0 to `levels`: 1 + ceil(lg(levels + 1)).

    Example:
        >>> level_bits(1), level_bits(7), level_bits(127)
        (2, 4, 8)
    """
    return 1 + levels.bit_length()


def num_blocks(size: int, block_size: int | None) -> int:
    """Return the number of blocks of a vector; one if `block_size` is None."""
    return 1 if block_size is None else max(1, -(-size // block_size))


@partial(lazy_jit, static=("block_size",))
def to_blocks(vector: jax.Array, block_size: int | None) -> jax.Array:
    """Reshape a vector into a float32 matrix with one block per row, padding the last row with zeros.

    Args:
        vector: a vector of any size.
        block_size: values per block; None for one block. A shorter vector forms one unpadded block.
    """
    columns = vector.size if block_size is None else min(block_size, vector.size)
    return jnp.pad(vector.astype(jnp.float32), (0, -vector.size % max(1, columns))).reshape(-1, columns)


def from_blocks(rows: jax.Array, like: jax.Array) -> jax.Array:
    """Flatten blocks into a vector with the size and dtype of `like`."""
    return rows.reshape(-1)[: like.size].astype(like.dtype)


@lazy_jit
def row_max(rows: jax.Array) -> jax.Array:
    """Return the largest magnitude of each row."""
    largest: jax.Array = _reduce_rows(jnp.abs(rows), jnp.maximum, jnp.max)
    return largest


@partial(lazy_jit, static=("norm",))
def row_norm(rows: jax.Array, norm: Norm) -> jax.Array:
    """Return the norm of each row: Euclidean, without intermediate overflow, or the largest magnitude."""
    largest: jax.Array = row_max(rows)
    if norm == "max":
        return largest
    shares = rows / safe_divisor(largest)[:, None]
    return largest * jnp.sqrt(_reduce_rows(shares * shares, jnp.add, jnp.sum))


def safe_divisor(scales: jax.Array) -> jax.Array:
    """Return safe divisors: the scales, with 0 and NaN replaced by 1."""
    return jnp.where(scales > 0, scales, 1)


def _reduce_rows(rows: Any, combine: Callable[[Any, Any], Any], reduce: Callable[..., Any]) -> Any:
    """Reduce each row in an order that does not depend on the surrounding code; folding is five times as fast."""
    if rows.shape[0] == 1:
        return reduce(rows.reshape(-1)).reshape(1)
    for _ in range(_HALVINGS):
        half = rows.shape[1] // 2
        if half < 16 or rows.shape[1] % 2:
            break
        rows = combine(rows[:, :half], rows[:, half:])
    return reduce(rows, axis=1)


@partial(lazy_jit, static=("levels",))
def to_levels(rows: jax.Array, scales: jax.Array, levels: int, key: jax.Array | None) -> jax.Array:
    """Quantise magnitudes to the levels 0 to `levels`, relative to each row's scale.

    Args:
        rows: float32, one row per scale; magnitudes are clipped to the scale.
        scales: the value of the highest level in each row.
        levels: the highest level.
        key: a random key for unbiased stochastic rounding; None rounds to the nearest, ties to even.

    Returns:
        A vector of codes of `level_bits(levels)` bits: the level in the low bits, and a top bit that is set for
        negative values.
    """
    bits = level_bits(levels)
    shares = jnp.minimum(jnp.abs(rows) / safe_divisor(scales)[:, None], 1)
    # The minimum prevents a fused multiply-add, whose result would differ from that of uncompiled calls.
    scaled = jnp.minimum(shares * levels, levels)
    rounded = jnp.round(scaled) if key is None else stochastic_round(scaled, key)
    sign_bit = jnp.uint32(2 ** (bits - 1))
    codes = rounded.astype(jnp.uint32) & (sign_bit - 1)
    return jnp.where((rows < 0) & (codes > 0), codes | sign_bit, codes).reshape(-1)


@partial(lazy_jit, static=("levels", "block_size"))
def from_levels(codes: jax.Array, scales: jax.Array, levels: int, like: jax.Array, block_size: int | None) -> jax.Array:
    """Decode the codes of `to_levels`: sign * level / levels * scale.

    Args:
        codes: one for each value of `like`; levels are clipped to `levels`.
        scales: one for each block.
        levels: the highest level.
        like: a vector.
        block_size: values per block; None for one block.
    """
    sign_bit = 2 ** (level_bits(levels) - 1)
    columns = like.size if block_size is None else min(block_size, like.size)
    rows = jnp.pad(codes, (0, scales.size * columns - like.size)).reshape(-1, columns)
    level_indices = rows & (sign_bit - 1)
    if levels < sign_bit - 1:  # a damaged code may hold a higher level
        level_indices = jnp.minimum(level_indices, levels)
    shares = level_indices.astype(jnp.float32) / jnp.float32(levels)
    magnitudes = shares * scales[:, None]
    return from_blocks(jnp.where(rows >= sign_bit, -magnitudes, magnitudes), like)
