"""Random streams, each derived from the scenario's seed as `(seed, purpose, numbers...)`.

Two streams of different purpose or numbers are independent; the same arguments give the same stream in every
process and in both modes. Nothing in psgdsim draws from a global generator. Only the secrets of a real private run
come from the system instead.
"""

from __future__ import annotations

import hashlib
import os
from collections.abc import Sequence

from psgdsim.base.lazy import jax, np


def derive(seed: int, purpose: str, *numbers: int) -> int:
    """Hash a seed, a purpose and any numbers to a 128-bit integer.

    Args:
        seed: the scenario's seed.
        purpose: the use of the stream, such as `"order"`.
        numbers: ranks, steps, epochs or other numbers that distinguish streams of the same purpose.

    Returns:
        An integer in [0, 2**128) that depends only on the arguments.
    """
    return int.from_bytes(_seed_digest(seed, purpose, numbers), "little")


def _seed_digest(seed: int, purpose: str, numbers: Sequence[int]) -> bytes:
    text = "\0".join([str(int(seed)), purpose, *[str(int(number)) for number in numbers]])
    return hashlib.blake2b(text.encode(), digest_size=16).digest()


def stream(seed: int, purpose: str, *numbers: int) -> np.random.Generator:
    """Return a numpy generator for one purpose, seeded with the result of `derive`."""
    # Pass 32-bit words: numpy would take longer to split an integer into words than to do everything else here.
    words = np.frombuffer(_seed_digest(seed, purpose, numbers), "<u4")
    return np.random.Generator(np.random.PCG64(np.random.SeedSequence(words)))


def key(seed: int, purpose: str, *numbers: int) -> jax.Array:
    """Return a jax random key for one purpose (see `derive`)."""
    return jax.random.key(derive(seed, purpose, *numbers) % 2**32)


def system_uniforms(size: int) -> np.ndarray:
    """Return `size` multiples of 2**-53 in [0, 1) from the system's entropy, which nothing can compute again."""
    return (np.frombuffer(os.urandom(8 * size), np.uint64) >> 11) * 2.0**-53


def system_normals(size: int) -> np.ndarray:
    """Return `size` standard normal numbers from `system_uniforms`, by the transform of Box and Muller."""
    radii, angles = system_uniforms(2 * size).reshape(2, size)
    return np.asarray(np.sqrt(-2 * np.log1p(-radii)) * np.cos(2 * np.pi * angles))
