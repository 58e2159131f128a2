"""Signs: one bit per value."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from psgdsim.base.arrays.layout import to_matrix
from psgdsim.base.lazy import jax, jnp
from psgdsim.base.parts.aliases import RejectedAlias, also_called
from psgdsim.codecs.base import Codec, leafwise, register_codec, stateless
from psgdsim.codecs.packing import pack_codes, unpack_codes


@register_codec("sign")
@also_called(
    "sign_sgd",
    {
        "majority_vote": RejectedAlias(
            "a server takes the vote, so remove this key",
            top_level="strategy: {kind: bidirectional, downlink: sign, aggregation: median}",
        )
    },
)
def sign() -> Codec:
    """Send only the sign of each value: signSGD.

    The decoded value is 1 for values of at least 0, otherwise -1 (also for NaN). The sign of the sum over all ranks is
    their majority vote, which the optimizer `signum` uses as its step.

    Wire size: D bits in whole bytes per array.

    Error: biased, and not a contraction: gradients that are 4 with probability 1/4 and otherwise -1 have mean 1/4, but
    their signs have mean -1/2.

    Source: Bernstein, Wang, Azizzadenesheli and Anandkumar, "signSGD: Compressed Optimisation for Non-Convex Problems",
    ICML 2018, arXiv 1802.04434; majority vote: Bernstein, Zhao, Azizzadenesheli and Anandkumar, ICLR 2019, arXiv
    1810.05291.
    """
    return leafwise(stateless(lambda update, _key: _to_signs(update), lambda data, like: _from_signs(data, 1, like)))


@register_codec("scaled_sign")
def scaled_sign() -> Codec:
    """Send the sign of each value, and the mean magnitude of each array.

    The decoded value is ||x||_1 / D sign(x), with sign(0) = 1. Each array is coded separately.

    Wire size: D bits in whole bytes, and 32 bits, per array.

    Error: a contraction with delta = ||x||_1^2 / (D ||x||_2^2), between 1/D and 1; 2/pi for a Gaussian vector. Equal
    magnitudes are exact. Biased: use it in `error_feedback`.

    Source: Karimireddy, Rebjock, Stich and Jaggi, "Error Feedback Fixes SignSGD and other Gradient Compression
    Schemes", ICML 2019, arXiv 1901.09847.
    """

    def encode(update: jax.Array, _key: jax.Array) -> dict[str, Any]:
        scale = jnp.mean(jnp.abs(update.reshape(-1).astype(jnp.float32)))
        return {"scale": scale, "signs": _to_signs(update)}

    def decode(payload: dict[str, Any], like: jax.Array) -> jax.Array:
        return _from_signs(payload["signs"], payload["scale"], like)

    return leafwise(stateless(encode, decode))


@register_codec("one_bit")
@also_called("1bit one_bit_sgd")
def one_bit() -> Codec:
    """Send one bit per value, and the mean of the positive and of the negative values: 1-bit SGD.

    Each array is coded separately. A matrix has one column per output, and each column has two means; a vector
    is one column. 0 counts as positive. Two different values are exact, and the sum of a column is preserved.

    Wire size: D bits in whole bytes per array, and 64 bits per column.

    Error: (1 - 2/pi) ||x||^2 for a Gaussian vector; a contraction with delta >= ||x||_1^2 / (D ||x||_2^2) >= 1/D per
    column. Biased: use it in `error_feedback`, as the paper does.

    Source: Seide, Fu, Droppo, Li and Yu, "1-Bit Stochastic Gradient Descent and its Application to Data-Parallel
    Distributed Training of Speech DNNs", Interspeech 2014.
    """

    def encode(update: jax.Array, _key: jax.Array) -> dict[str, Any]:
        columns = _to_columns(update.astype(jnp.float32))
        is_positive = columns >= 0
        counts = jnp.sum(is_positive, axis=0, dtype=jnp.float32)
        above, below = (jnp.sum(side(columns, 0), axis=0) for side in (jnp.maximum, jnp.minimum))
        sides = jnp.stack([below, above]), jnp.stack([columns.shape[0] - counts, counts])
        return {"means": sides[0] / jnp.maximum(sides[1], 1), "signs": _to_signs(update)}

    def decode(payload: dict[str, Any], like: jax.Array) -> jax.Array:
        is_positive = _to_columns(unpack_codes(payload["signs"], 1, like.size).reshape(like.shape)) == 1
        means = payload["means"]
        return jnp.where(is_positive, means[1], means[0]).reshape(like.shape).astype(like.dtype)

    return leafwise(replace(stateless(encode, decode), is_oriented=True))


def _to_columns(array: jax.Array) -> jax.Array:
    """Return an array as a matrix with a column per output; a vector or scalar becomes one column."""
    return to_matrix(array) if array.ndim > 1 else array.reshape(-1, 1)


def _to_signs(update: jax.Array) -> jax.Array:
    signs: jax.Array = pack_codes(update.reshape(-1) >= 0, 1)
    return signs


def _from_signs(data: jax.Array, scale: Any, like: jax.Array) -> jax.Array:
    is_positive = unpack_codes(data, 1, like.size) == 1
    return jnp.where(is_positive, scale, -scale).reshape(like.shape).astype(like.dtype)
