"""Quantisers that rotate first: after a random rotation any vector looks Gaussian, so one set of levels fits all."""

from __future__ import annotations

import functools
import math
from typing import Annotated, Any, Final

from pydantic import Field

from psgdsim.base.lazy import jax, jnp, np
from psgdsim.base.xla.jit import lazy_jit
from psgdsim.base.xla.products import matmul
from psgdsim.codecs.base import Codec, flat, register_codec, stateless
from psgdsim.codecs.levels import from_blocks, row_max, safe_divisor
from psgdsim.codecs.noise import random_bits
from psgdsim.codecs.packing import pack_codes, unpack_codes
from psgdsim.codecs.quantize import BlockSize, check_scales

Rotations = Annotated[int, Field(ge=1, le=8)]

_RADIX: Final = 32
"""The transform is computed as products with Hadamard matrices of at most this size."""


@register_codec("eden")
def eden(
    bits: Annotated[int, Field(ge=1, le=8)] = 2,
    block_size: BlockSize | None = 1024,
    rotations: Rotations = 1,
    *,
    unbiased: bool = True,
) -> Codec:
    """Rotate at random, and round to the levels that are best for Gaussian values: EDEN.

    All arrays are concatenated to one vector of D values and split into blocks x of d values; the last block is padded
    with zeros. A block is rotated, y = R x, by random signs and a Hadamard transform. Each value of sqrt(d) y / ||y||
    is rounded to the nearest of 2^b Lloyd-Max levels, which gives q. The receiver gets q, the seed of R and the scale S
    = ||x||^2 / <y, q>, and decodes S R^-1 q.

    Wire size: 32 + 32 n + 8 ceil(n d b / 8) bits for n = ceil(D / d) blocks.

    Error: for large blocks e / (1 - e) ||x||^2, with e the error of the levels on Gaussian values: 0.571, 0.133, 0.0358
    and 0.0096 ||x||^2 for 1 to 4 bits. Without `unbiased`, e ||x||^2, and never more than ||x||^2.

    Source: Vargaftik et al., "EDEN: Communication-Efficient and Robust Distributed Mean Estimation for Federated
    Learning", ICML 2022, arXiv 2108.08842.

    Note:
        Only a uniformly random rotation is exactly unbiased. One Hadamard transform, as in the authors' code, leaves
        some bias if a few values dominate a block; `rotations: 3` reduces the bias. The paper also covers fractional
        bit widths.

    Args:
        bits: bits per value, b.
        block_size: values per block, d, a power of two; null for one block, as in the authors' code. A shorter vector
            is padded to the next power of two.
        rotations: how often random signs and the transform are applied.
        unbiased: if false, S = <y, q> / ||q||^2, the scale that minimises the error; use that with `error_feedback`.
    """
    if block_size is not None and block_size.bit_count() != 1:
        raise ValueError(
            f"block_size: expected a power of two, such as {_next_power_of_two(block_size)}; got {block_size}"
        )

    def encode(update: jax.Array, key: jax.Array) -> dict[str, Any]:
        shape, seed = _block_shape(update.size, block_size), random_bits(key, 1)[0]
        rows = jnp.pad(update.astype(jnp.float32), (0, math.prod(shape) - update.size)).reshape(shape)
        largest = row_max(rows)
        rows /= safe_divisor(largest)[:, None]  # so that squares neither overflow nor underflow
        for signs in random_signs(seed, shape, rotations):
            rows = hadamard(rows * signs)
        codes, scales = _quantise_rows(rows, bits, unbiased=unbiased)
        return {"seed": seed, "scales": scales * largest, "codes": pack_codes(codes.reshape(-1), bits)}

    def decode(payload: dict[str, Any], like: jax.Array) -> jax.Array:
        shape = _block_shape(like.size, block_size)
        rows = jnp.asarray(lloyd_max(bits))[unpack_codes(payload["codes"], bits, math.prod(shape))].reshape(shape)
        for signs in reversed(random_signs(payload["seed"], shape, rotations)):
            rows = hadamard(rows) * signs
        return from_blocks(rows * check_scales(payload["scales"], like, block_size)[:, None], like)

    return flat(stateless(lazy_jit(encode), lazy_jit(decode))).declaring(is_quantizer=True)


@register_codec("drive")
def drive(block_size: BlockSize | None = 1024, rotations: Rotations = 1, *, unbiased: bool = True) -> Codec:
    """Rotate at random, and send the signs: DRIVE, which is `eden` with one bit.

    A block x of d values decodes to S R^-1 sign(R x), with S = ||x||^2 / ||R x||_1.

    Wire size: 32 + 32 n + 8 ceil(n d / 8) bits for n = ceil(D / d) blocks.

    Error: for large blocks (pi / 2 - 1) ||x||^2. Without `unbiased`, (1 - 2 / pi) ||x||^2, and always a contraction
    with delta = 1 / d.

    Source: Vargaftik et al., "DRIVE: One-bit Distributed Mean Estimation", NeurIPS 2021, arXiv 2105.08339.

    Args:
        block_size: values per block, d, as in `eden`.
        rotations: as in `eden`.
        unbiased: if false, S = ||R x||_1 / d, the scale that minimises the error; use that with `error_feedback`.
    """
    return eden(1, block_size, rotations, unbiased=unbiased)


def _next_power_of_two(size: int) -> int:
    return 1 << (size - 1).bit_length()


def _block_shape(size: int, block_size: int | None) -> tuple[int, int]:
    """Return the number of blocks of a vector, and the block length."""
    length = _next_power_of_two(min(size, block_size or size))
    return -(-size // length), length


def _quantise_rows(rows: jax.Array, bits: int, *, unbiased: bool) -> tuple[jax.Array, jax.Array]:
    """Return the level index of each value, and the scale of each row."""
    levels = jnp.asarray(lloyd_max(bits))
    squares = jnp.sum(rows * rows, axis=1)
    standard = rows / safe_divisor(jnp.sqrt(squares / rows.shape[1]))[:, None]
    edges = (lloyd_max(bits)[1:] + lloyd_max(bits)[:-1]) / 2
    # A few comparisons are faster than a search.
    codes: Any = sum(standard > edge for edge in edges) if bits <= 5 else jnp.searchsorted(edges, standard)
    rounded = levels[codes]
    products = jnp.sum(rows * rounded, axis=1)
    scales = squares / safe_divisor(products) if unbiased else products / jnp.sum(rounded * rounded, axis=1)
    return codes.astype(jnp.uint8), scales


def random_signs(seed: jax.Array, shape: tuple[int, int], num: int) -> list[jax.Array]:
    """Return `num` float32 arrays of 1 and -1, determined by the seed."""
    words = random_bits(jax.random.key(seed), math.prod(shape)).reshape(shape)
    return [1 - 2 * (words >> bit & 1).astype(jnp.float32) for bit in range(num)]


def hadamard(rows: jax.Array) -> jax.Array:
    """Return the self-inverse Walsh-Hadamard transform of each row, whose length is a power of two."""
    from scipy import linalg

    num, length = rows.shape
    left = length
    while left > 1:
        size = min(left, _RADIX)
        mixed = matmul(rows.reshape(-1, size), linalg.hadamard(size, "float32"))
        rows, left = mixed.reshape(num, -1, size).swapaxes(1, 2), left // size
    return rows.reshape(num, length) / math.sqrt(length)


@functools.cache
def lloyd_max(bits: int) -> np.ndarray:
    """Return the 2^bits levels that minimise the squared error on standard normal values, ascending, float32.

    Each level is the mean of the values that are nearest to it.

    Example:
        >>> [round(float(level), 3) for level in lloyd_max(2)]
        [-1.51, -0.453, 0.453, 1.51]
    """
    from scipy import optimize, special

    def off_centre(levels: np.ndarray) -> Any:
        edges = np.concatenate([[0], (levels[1:] + levels[:-1]) / 2, [np.inf]])
        return levels - np.diff(np.exp(-(edges**2) / 2)) / math.sqrt(2 * math.pi) / np.diff(special.ndtr(-edges))

    # Asymptotically, the levels are the quantiles of a normal distribution with variance 3.
    guess = math.sqrt(3) * special.ndtri(0.5 + (np.arange(2 ** (bits - 1)) + 0.5) / 2**bits)
    positive = optimize.root(off_centre, guess, tol=1e-13).x
    return np.concatenate([-positive[::-1], positive], dtype=np.float32)
