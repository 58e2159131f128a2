"""Random streams, each derived from the scenario's seed as `(seed, purpose, numbers...)`.

Two streams of different purpose or numbers are independent; the same arguments give the same stream in every
process and in both modes. Nothing in psgdsim draws from a global generator.
"""

from __future__ import annotations

import hashlib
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
