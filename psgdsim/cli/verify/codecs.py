"""Checks of quantisers on Gaussian vectors against published and derived numbers."""

from __future__ import annotations

import functools
import math
from collections.abc import Iterator
from typing import Any, Final

from psgdsim import codecs
from psgdsim.base.lazy import jax, np
from psgdsim.cli.verify.checks import VerifyResult, at_most, compare
from psgdsim.codecs.base import Codec

DIM: Final = 4096
NUM_KEYS: Final = 500

QSGD_VARIANCES: Final = {1: 50.3, 4: 11.9, 16: 2.21, 64: 0.168, 255: 0.0104}
"""E||Q(v) - v||^2 / ||v||^2 by number of levels, for a Gaussian vector of 4096 values in one bucket."""

ELIAS_BITS: Final = {1: 716, 64: 11376}
"""The size in bits of QSGD's Elias-coded messages by number of levels, for the same vector."""


def numbers() -> Iterator[VerifyResult]:
    """Compare errors and sizes of quantisers on Gaussian vectors with closed forms and known values."""
    vector = gaussian()
    for levels, variance in QSGD_VARIANCES.items():
        yield from _check_qsgd(vector, levels, variance)
    for levels, bits in ELIAS_BITS.items():
        name = f"qsgd of {levels} levels, Elias: bits"
        yield compare(name, bits, elias_bits(vector, levels), "another Gaussian vector", 0.05)
    yield from _check_terngrad(vector)
    yield compare("natural: variance", 0.0804, _relative_error(codecs.natural(), vector), "arXiv 1905.10988", 0.02)
    worst = _relative_error(codecs.natural(), vector * 0 + 4 / 3)
    yield compare("natural at 4/3: variance", 1 / 9 / (16 / 9) * 2, worst, "(2 - t) (t - 1) / t^2 = 1/8", 0.02)
    long = gaussian(64 * DIM)
    for codec, name in ((codecs.scaled_sign(), "scaled_sign"), (codecs.one_bit(), "one_bit")):
        yield compare(f"{name}: error", 1 - 2 / math.pi, _relative_error(codec, long, 1), "1 - 2 / pi", 0.01)
    yield from _check_block_quantize(vector)


def gaussian(size: int = DIM) -> np.ndarray:
    """Return a standard normal vector, float32."""
    return np.random.default_rng(0).standard_normal(size).astype(np.float32)


def decode_many(codec: Codec, update: Any, num: int) -> Any:
    """Encode and decode a pytree with each of the first `num` random keys, from a new state; stack the results."""
    return _batched_round_trip(codec)(update, jax.random.split(jax.random.key(1), num))


@functools.lru_cache(maxsize=4)
def _batched_round_trip(codec: Codec) -> Any:

    def round_trip(update: Any, key: Any) -> Any:
        payload, _ = codec.encode(update, codec.init(update), key)
        return codec.decode(payload, codec.init(update), update)[0]

    return jax.jit(jax.vmap(round_trip, in_axes=(None, 0)))


def qsgd_variance(vector: np.ndarray, levels: int) -> float:
    """Return QSGD's variance in one bucket, as a fraction of ||v||^2: sum p (1 - p) / s^2."""
    exact = vector.astype(np.float64)
    places = levels * np.abs(exact) / np.linalg.norm(exact)
    above = places - np.floor(places)
    return float(np.sum(above * (1 - above)) / levels**2)


def elias_bits(vector: np.ndarray, levels: int, num_keys: int = 16) -> float:
    """Return the size in bits of QSGD's Elias-coded messages with one bucket, averaged over `num_keys` keys."""
    codec = codecs.qsgd(levels=levels, bucket_size=None, norm="l2", coding="elias")
    encode, total = jax.jit(codec.encode), 0
    for seed in range(num_keys):
        payload, _ = encode(vector, (), jax.random.key(seed))
        packed: Any = codec.pack and codec.pack(jax.tree.map(np.asarray, payload), vector)
        total += 8 * sum(array.nbytes for array in packed.values())
    return total / num_keys


def _relative_error(codec: Codec, vector: np.ndarray, num_keys: int = NUM_KEYS) -> float:
    """Return the mean of ||C(x) - x||^2 / ||x||^2 over many keys."""
    errors = np.asarray(decode_many(codec, vector, num_keys)) - vector
    return float(np.mean(np.sum(errors.astype(np.float64) ** 2, axis=1)) / np.sum(vector.astype(np.float64) ** 2))


def _check_qsgd(vector: np.ndarray, levels: int, known: float) -> Iterator[VerifyResult]:
    law, name = qsgd_variance(vector, levels), f"qsgd of {levels} levels: variance"
    yield compare(f"{name}, exactly", known, law, "another Gaussian vector", 0.05)
    got = _relative_error(codecs.qsgd(levels=levels, bucket_size=None, norm="l2"), vector)
    yield compare(name, law, got, f"arXiv 1610.02132, {NUM_KEYS} keys", 0.03)
    yield at_most(f"{name}, bound", min(DIM / levels**2, math.sqrt(DIM) / levels), law, "its Lemma 3.1")


def _check_terngrad(vector: np.ndarray) -> Iterator[VerifyResult]:
    exact = np.abs(vector.astype(np.float64))
    law = float(np.max(exact) * np.sum(exact) / np.sum(exact**2) - 1)
    got = _relative_error(codecs.terngrad(clip=None), vector)
    yield compare("terngrad, no clip: variance", law, got, "s ||g||_1 - ||g||^2", 0.03)
    yield compare("terngrad, no clip: variance of a Gaussian", 2.14, law, "another Gaussian vector", 0.15)
    yield compare("terngrad: error of a Gaussian", 1.04, _relative_error(codecs.terngrad(), vector), "another", 0.05)


def _check_block_quantize(vector: np.ndarray) -> Iterator[VerifyResult]:
    largest = float(np.max(np.abs(vector)))
    for bits, levels in {8: 127, 4: 7, 2: 1}.items():
        codec = codecs.block_quantize(bits, DIM)  # type: ignore[arg-type]
        off = float(np.max(np.abs(np.asarray(decode_many(codec, vector, 1))[0] - vector)))
        yield at_most(f"block_quantize, {bits} bits: largest error", largest / (2 * levels) * (1 + 1e-6), off, "m / 2L")
