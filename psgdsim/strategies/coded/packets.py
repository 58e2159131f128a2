"""The arithmetic of linear codes: from a worker's gradients to its packet, and from packets to the gradient.

Sums are computed in float64 and rounded once. Each array is cut into pieces by itself, so a packet has the model's tree
and dtypes, and mixes only numbers of one array.
"""

from __future__ import annotations

import functools
from collections.abc import Mapping, Sequence
from typing import Any, Final

from psgdsim.base.lazy import jax, jnp, np
from psgdsim.base.types import Array, Params, PyTree
from psgdsim.base.xla.jit import lazy_jit
from psgdsim.base.xla.products import matmul
from psgdsim.core.node import Kernel, Node
from psgdsim.core.task import Task
from psgdsim.strategies.coded.codes.base import CodeWeight, GradientCode

MAX_GROWTH_IN_16_BITS: Final = 10
"""The largest accepted growth of rounding errors in packets of 16 bits; that makes about 2 % with bfloat16."""

MAX_ADDENDS: Final = 64
"""The most trees that one compiled program adds; a program for thousands takes minutes to compile."""


def has_16_bit_params(task: Task) -> bool:
    """Whether the model that learns has parameters, and so packets, of 16 bits."""
    trained = task.origin or task  # the large model of `timed_as` must get the code of the small one
    if not trained.model.facts.has_values:
        return False
    return any(array.dtype.itemsize == 2 for array in jax.tree.leaves(trained.backward.shapes))


def check_precision(code: GradientCode, task: Task) -> None:
    """Raise `ValueError` if the model's type is too coarse for a code."""
    if has_16_bit_params(task) and (growth := code.error_growth()) > MAX_GROWTH_IN_16_BITS:
        raise ValueError(
            f"strategy.code: decoding multiplies rounding errors by {growth:.3g}; expected at most "
            f"{MAX_GROWTH_IN_16_BITS} for parameters of 16 bits: keep them in float32, as with `dtype: mixed`"
        )


class PacketCoder:
    """Encodes and decodes the packets of a code whose blocks have `rows` samples."""

    def __init__(self, code: GradientCode, rows: Sequence[int]) -> None:
        self.code = code
        self._rows = rows
        self._global_rows = sum(rows)
        self._encoding_weights = functools.cache(self._scaled_row)
        self._scale_of = functools.cache(lambda worker: _packet_scale(self._weighted_row(worker)))

    def _weighted_row(self, worker: int) -> list[CodeWeight]:
        """Return a worker's row of the code, with each block weighted by its samples."""
        row = self.code.row(worker)
        return [self._rows[block] / self._global_rows * coefficient for block, coefficient in row.items()]

    def _scaled_row(self, worker: int) -> np.ndarray:
        return _split_float64(np.array(self._weighted_row(worker)) / self._scale_of(worker))

    async def encode(self, node: Node, gradients: Sequence[Params]) -> PyTree:
        """Return this worker's packet, given the gradients in ascending block order."""
        weights = self._encoding_weights(node.rank)
        if self.code.pieces == 1:
            return await node.compute(_COMBINE, *weights.tolist(), list(gradients))
        return await node.compute(_ENCODE, weights, list(gradients))

    async def decode(
        self, node: Node, weights: Mapping[int, CodeWeight], packets: Mapping[int, PyTree], like: Params
    ) -> Params:
        """Return the mean gradient of all samples, from the code's weights and the packets, both by worker."""
        factors = np.array([weight * self._scale_of(worker) for worker, weight in weights.items()])
        used = [packets[worker] for worker in weights]
        if self.code.pieces == 1:
            return await node.compute(_COMBINE, *_split_float64(factors).tolist(), used)
        return await node.compute(_DECODE, _split_float64(factors), used, like)

    async def template(self, node: Node, params: Params) -> PyTree:
        """Return a tree with the shapes of a packet."""
        if self.code.pieces == 1:
            return params
        return await node.compute(_ZERO_PACKET, params, self.code.pieces)


def _packet_scale(coefficients: Sequence[CodeWeight]) -> float:
    """Return the divisor that gives a packet about the magnitude of a gradient, as codecs expect."""
    magnitude = float(np.abs(coefficients).sum())
    total = sum(coefficients)
    is_mean = isinstance(total, float) and abs(total) > 1e-6 * magnitude
    return total if is_mean else magnitude


def _split_float64(weights: np.ndarray) -> np.ndarray:
    """Return two float32 arrays that add up to the weights, because jax converts its arguments to float32."""
    highs = weights.astype(np.float32)
    return np.stack([highs, (weights - highs).astype(np.float32)])


def _weighted_sum_f64(highs: Sequence[Any], lows: Sequence[Any], addends: Sequence[PyTree]) -> PyTree:
    if type(highs[0]) is float:  # one array is passed much faster than many numbers
        highs, lows = np.array([highs, lows], np.float32)
    subtotal: list[PyTree] = []
    for start in range(0, len(addends), MAX_ADDENDS):
        part = slice(start, start + MAX_ADDENDS)
        subtotal = [
            _add_weighted_f64(subtotal, highs[part], lows[part], addends[part], is_last=part.stop >= len(addends))
        ]
    return subtotal[0]


@functools.partial(lazy_jit, static=("is_last",))
def _add_weighted_f64(
    subtotal: Sequence[PyTree], highs: Sequence[Any], lows: Sequence[Any], addends: Sequence[PyTree], *, is_last: bool
) -> PyTree:
    """Add to the subtotal, if there is one. A subtotal holds the bits of float64, which jax would round."""
    with jax.enable_x64(True):
        weights = [jnp.float64(high) + jnp.float64(low) for high, low in zip(highs, lows, strict=True)]

        def add(*leaves: Array) -> Array:
            terms = [jax.lax.bitcast_convert_type(bits, jnp.float64) for bits in leaves[len(addends) :]]
            terms += [weight * leaf.astype(jnp.float64) for weight, leaf in zip(weights, leaves, strict=False)]
            total = functools.reduce(jnp.add, terms)
            return total.astype(leaves[0].dtype) if is_last else jax.lax.bitcast_convert_type(total, jnp.uint32)

        return jax.tree.map(add, *addends, *subtotal)


def _to_pieces(array: Array, pieces: int) -> Array:
    """Return an array as `(piece, value)`, padded with zeros."""
    length = -(-array.size // pieces)
    return jnp.pad(array.ravel(), (0, pieces * length - array.size)).reshape(pieces, length)


def _zero_packet(params: Params, pieces: int) -> PyTree:
    return jax.tree.map(lambda array: jnp.zeros_like(_to_pieces(array, pieces)[0]), params)


def _encode(weight_parts: Array, gradients: Sequence[Params]) -> PyTree:
    with jax.enable_x64(True):
        weights = weight_parts.astype(jnp.float64).sum(axis=0)  # (block, piece)

        def packet(*arrays: Array) -> Array:
            pieces = jnp.stack([_to_pieces(array, weights.shape[1]) for array in arrays])
            return (weights[..., None] * pieces.astype(jnp.float64)).sum(axis=(0, 1)).astype(pieces.dtype)

        return jax.tree.map(packet, *gradients)


def _decode(weight_parts: Array, packets: Sequence[PyTree], like: Params) -> Params:
    with jax.enable_x64(True):
        weights = weight_parts.astype(jnp.float64).sum(axis=0).T  # (piece, worker)

        def gradient(array: Array, *received: Array) -> Array:
            stacked = jnp.stack(received).astype(jnp.float64)
            pieces = matmul(weights, stacked)
            # The other pieces leave rounding errors where a gradient is zero, which Adam would turn into whole steps.
            precision = float(jnp.finfo(array.dtype).eps) / 2  # type: ignore[no-untyped-call]
            rounding = matmul(jnp.abs(weights), jnp.abs(stacked)) * precision
            pieces *= jnp.abs(pieces) > rounding
            return pieces.ravel()[: array.size].reshape(array.shape).astype(array.dtype)

        return jax.tree.map(gradient, like, *packets)


_COMBINE: Final = Kernel("combine", _weighted_sum_f64, "codec")
_ENCODE: Final = Kernel("linear_encode", lazy_jit(_encode), "codec")
_DECODE: Final = Kernel("linear_decode", lazy_jit(_decode), "codec", has_template=True)
_ZERO_PACKET: Final = Kernel("zeros", lazy_jit(_zero_packet, static=("pieces",)))
