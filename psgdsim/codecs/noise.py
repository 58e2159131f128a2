"""Random numbers for stochastic rounding: a hashed counter, many times as fast on a CPU as jax's own generators.

The n-th number depends only on n and the key, and so is the same everywhere. Two words k and k' are hashed
from the key. With 32-bit arithmetic, the golden ratio g = 0x9E3779B9 and the mixing function m(v) = f(f(f(v) a) b) of
xor-shifts f and odd factors (the finaliser of MurmurHash3, Appleby 2011), the number is m(m(g n + k) ^ k'). The
generator is good enough for rounding, but not cryptographically secure.
"""

from __future__ import annotations

import math
from functools import partial
from typing import Any, Final

from psgdsim.base.lazy import jax, jnp
from psgdsim.base.xla.jit import lazy_jit

_GOLDEN_RATIO: Final = 0x9E3779B9
_SALTS: Final = (0x243F6A88, 0x85A308D3)
"""The salts that make the two words of a key differ (digits of pi)."""


@partial(lazy_jit, static=("size",))
def random_bits(key: jax.Array, size: int) -> jax.Array:
    """Return at most 2**32 uniform random words, from a jax key of any kind.

    Returns:
        uint32, `(size,)`; the first words do not depend on `size`.
    """
    first, second = _hash_key(key)
    counter = jax.lax.iota(jnp.uint32, size) * jnp.uint32(_GOLDEN_RATIO)
    words: jax.Array = hash_word(hash_word(counter + first) ^ second)
    return words


@partial(lazy_jit, static=("shape",))
def uniforms(key: jax.Array, shape: tuple[int, ...]) -> jax.Array:
    """Return uniform random numbers in [0, 1), multiples of 2**-24.

    Returns:
        float32.
    """
    words = random_bits(key, math.prod(shape)).reshape(shape)
    numbers: jax.Array = (words >> 8).astype(jnp.float32) * jnp.float32(2**-24)
    return numbers


@lazy_jit
def stochastic_round(values: jax.Array, key: jax.Array) -> jax.Array:
    """Round each float32 value stochastically, without bias, to the integer below or above.

    Returns:
        Integers as float32.
    """
    below = jnp.floor(values)
    rounded: jax.Array = below + (uniforms(key, values.shape) < values - below)
    return rounded


def _hash_key(key: jax.Array) -> list[Any]:
    words = jax.random.key_data(key).reshape(-1)
    hashed = []
    for salt in _SALTS:
        value: Any = jnp.uint32(salt)
        for index in range(words.size):
            value = hash_word(value + jnp.uint32(_GOLDEN_RATIO) ^ words[index])
        hashed.append(value)
    return hashed


def hash_word(value: Any) -> Any:
    """Hash a 32-bit word so that each output bit depends on every input bit."""
    value ^= value >> 16
    value *= jnp.uint32(0x85EBCA6B)
    value ^= value >> 13
    value *= jnp.uint32(0xC2B2AE35)
    return value ^ value >> 16
