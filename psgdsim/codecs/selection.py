"""Top-k and random selection of indices: exact, in ascending order, and fast for long vectors."""

from __future__ import annotations

from typing import Final

from psgdsim.base.lazy import jax, jnp
from psgdsim.codecs.noise import hash_word

LAX_TOP_K_MAX_SHARE: Final = 1 / 512
"""`jax.lax.top_k` is faster on a CPU when at most this fraction of the values is selected."""

LAX_TOP_K_MAX_SIZE: Final = 2**15
"""`jax.lax.top_k` is also faster for vectors up to this length."""

MAX_SHUFFLE_SIZE: Final = 2**10
"""For vectors up to this length, random indices are drawn by shuffling all indices."""

_FEISTEL_ROUNDS: Final = 8


def top_k_indices(vector: jax.Array, count: int) -> jax.Array:
    """Return the indices of a float vector's `count` values of largest magnitude, with ties going to the lowest.

    NaN counts as larger than any number.

    Returns:
        `(count,)` int32, ascending.
    """
    if vector.dtype.itemsize > 4 or vector.size <= LAX_TOP_K_MAX_SIZE or count <= LAX_TOP_K_MAX_SHARE * vector.size:
        return jnp.sort(jax.lax.top_k(jnp.abs(vector), count)[1].astype(jnp.int32))
    # Magnitudes have the same order as their bit patterns read as integers.
    bits = jax.lax.bitcast_convert_type(jnp.abs(vector.astype(jnp.float32)), jnp.uint32)
    return _largest_integers(bits, count, count)


def dynamic_top_k_indices(vector: jax.Array, count: jax.Array, capacity: int) -> jax.Array:
    """Return the indices of the `count` values of largest magnitude, where `count` is known only at run time.

    Args:
        vector: `(d,)` floats of at most 32 bits.
        count: the number of indices, 1 to `capacity`.
        capacity: a static upper bound on `count`.

    Returns:
        `(room,)` int32: the result of `top_k_indices`, padded with d.
    """
    bits = jax.lax.bitcast_convert_type(jnp.abs(vector.astype(jnp.float32)), jnp.uint32)
    indices = _largest_integers(bits, count, capacity)
    return jnp.where(jnp.arange(capacity) < count, indices, vector.size)


def _largest_integers(bits: jax.Array, count: int | jax.Array, capacity: int) -> jax.Array:
    """Return the indices of the `count` largest 31-bit integers, ascending."""
    bits = jnp.pad(bits, (0, -bits.size % 32))
    threshold = _kth_largest(bits, count)
    above, equal = to_words(bits > threshold), to_words(bits == threshold)
    num_above = jnp.sum(_num_ones(above))
    return set_bit_positions(above | _keep_first_ones(equal, count - num_above), capacity)


def _kth_largest(bits: jax.Array, count: int | jax.Array) -> jax.Array:
    """Return the count-th largest of a vector of 31-bit integers, found bit by bit."""

    def halve(i: jax.Array, threshold: jax.Array) -> jax.Array:
        candidate = threshold | (jnp.uint32(1) << (30 - i).astype(jnp.uint32))
        return jnp.where(jnp.sum(_num_ones(to_words(bits >= candidate))) >= count, candidate, threshold)

    threshold: jax.Array = jax.lax.fori_loop(0, 31, halve, jnp.uint32(0))
    return threshold


def to_words(bits: jax.Array) -> jax.Array:
    """Pack booleans into uint32 words, least significant bit first; `bits.size` must be a multiple of 32."""
    weights = jnp.uint32(1) << jnp.arange(32, dtype=jnp.uint32)
    return jnp.sum(jnp.where(bits.reshape(-1, 32), weights, jnp.uint32(0)), axis=1, dtype=jnp.uint32)


def set_bit_positions(words: jax.Array, count: int) -> jax.Array:
    """Return the positions of the first `count` ones in a bit string of uint32 words.

    Args:
        words: `(n,)`; the result is meaningless if the words hold fewer than `count` ones.
        count: the number of positions.

    Returns:
        `(count,)` int32, ascending.
    """
    ones = _num_ones(words)
    ends = jnp.cumsum(ones)
    ranks = jnp.arange(count, dtype=jnp.int32)
    holders = jnp.searchsorted(ends, ranks, side="right").astype(jnp.int32)
    return holders * 32 + _nth_set_bit(words[holders], ranks - (ends - ones)[holders])


def _num_ones(words: jax.Array) -> jax.Array:
    return jax.lax.population_count(words).astype(jnp.int32)


def _keep_first_ones(words: jax.Array, count: jax.Array) -> jax.Array:
    """Clear all but the first `count` ones of a bit string."""
    ones = _num_ones(words)
    capacity = count - (jnp.cumsum(ones) - ones)
    below = (jnp.uint32(1) << _nth_set_bit(words, jnp.clip(capacity, 0, 31)).astype(jnp.uint32)) - 1
    return jnp.where(capacity >= ones, words, jnp.where(capacity <= 0, 0, words & below))


def _nth_set_bit(words: jax.Array, ranks: jax.Array) -> jax.Array:
    """Return, for each word, the position of the set bit that has `ranks` set bits below it."""
    indices = jnp.zeros_like(ranks)
    for half in (16, 8, 4, 2, 1):
        lower = _num_ones(words & jnp.uint32((1 << half) - 1))
        is_above = ranks >= lower
        ranks = jnp.where(is_above, ranks - lower, ranks)
        words = jnp.where(is_above, words >> half, words)
        indices = jnp.where(is_above, indices + half, indices)
    return indices


def random_indices(key: jax.Array, size: int, count: int) -> jax.Array:
    """Draw `count` distinct indices below `size` uniformly at random.

    Long vectors are not shuffled. Instead, a random permutation maps 0 .. count - 1 to the drawn indices. The
    permutation is a Feistel network over the next power of four, applied again to results of `size` or more (cycle
    walking; Black and Rogaway, CT-RSA 2002).

    Returns:
        `(count,)` int32, ascending.
    """
    if size <= MAX_SHUFFLE_SIZE:
        return jnp.sort(jax.random.permutation(key, jnp.arange(size, dtype=jnp.int32))[:count])
    half = -(-(size - 1).bit_length() // 2)
    keys = jax.random.bits(key, (_FEISTEL_ROUNDS,), jnp.uint32)
    start = _permute(jnp.arange(count, dtype=jnp.uint32), keys, half)
    indices = jax.lax.while_loop(
        lambda indices: jnp.any(indices >= size),
        lambda indices: jnp.where(indices >= size, _permute(indices, keys, half), indices),
        start,
    )
    return jnp.sort(indices.astype(jnp.int32))


def _permute(values: jax.Array, keys: jax.Array, half: int) -> jax.Array:
    """Apply a Feistel network to integers of `2 * half` bits."""
    mask = jnp.uint32((1 << half) - 1)
    left, right = values >> half, values & mask
    for i in range(_FEISTEL_ROUNDS):
        left, right = right, left ^ (hash_word(right ^ keys[i]) & mask)
    permuted: jax.Array = (left << half) | right
    return permuted
