"""The messages of DeMo and SparseLoCo: the largest values in each chunk of an array, and their indices.

This is not a codec, because the receiver must know which indices were sent: each value is averaged over the workers
that sent it.
"""

from __future__ import annotations

import functools
import math
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from psgdsim.base.arrays import trees
from psgdsim.base.arrays.layout import Layout, matrix_shape
from psgdsim.base.lazy import jax, jnp
from psgdsim.base.types import Payload, PyTree
from psgdsim.base.xla.jit import traced_once
from psgdsim.base.xla.products import matmul
from psgdsim.codecs.packing import pack_codes, unpack_codes

QUANTIZER_SIGMAS: Final = 6
"""The total width of the quantiser's bins, in standard deviations."""


@dataclass(frozen=True)
class ChunkedTopK:
    """Chunk-wise top-k compression of a model's arrays.

    Args:
        chunk: the longest side of a chunk.
        k: values per chunk, unless `density` is given.
        density: the fraction of each chunk to send, at least one value.
        has_dct: whether the values are the coefficients of the chunk's cosine transform.
        bits: bits per value; None for float32.
        layout: the layout of the arrays; chunks are cut from the arrays in matrix form.
    """

    chunk: int
    k: int = 1
    density: float | None = None
    has_dct: bool = False
    bits: int | None = None
    layout: Layout = field(default_factory=Layout)

    def extract(self, residual: Any, update: PyTree, decay: Any, factor: Any) -> tuple[list[Any], Any]:
        """Compress `decay * residual + factor * update`; return the message (a vector per dtype) and the residual."""
        payloads = []
        encode = traced_once(self._encode)

        def extract_leaf(old: Any, new: Any) -> Any:
            array = decay * old + factor * new.astype(jnp.float32)
            payload, sent = encode(array) if array.size else (None, array)
            payloads.append(payload)
            return array - sent

        remaining = jax.tree.map(extract_leaf, self.layout.oriented(residual), self.layout.oriented(update))
        return trees.to_vectors(payloads), self.layout.restored(remaining, residual)

    def merge(self, messages: Sequence[list[Any]], weights: Sequence[Any], like: PyTree) -> Any:
        """Return a pytree in which each value is the weighted mean over the messages that have it, or 0."""
        leaves, structure = jax.tree.flatten(self.layout.oriented(like))
        shapes_of = functools.cache(self._payload_shapes)
        shapes = [shapes_of(leaf.shape) if leaf.size else None for leaf in leaves]
        add_one = traced_once(self._accumulate, static=("shape",))

        def add(sums: list[Any], sent: tuple[list[Any], Any]) -> tuple[list[Any], None]:
            message, weight = sent
            triples = zip(sums, trees.from_vectors(message, shapes), leaves, strict=True)
            return [add_one(total, payload, weight, leaf.shape) for total, payload, leaf in triples], None

        # Add messages sequentially: in parallel, a GPU would sum them in a different order on each rank.
        stacked = [jnp.stack(vectors) for vectors in zip(*messages, strict=True)], jnp.asarray(weights, jnp.float32)
        sums, _ = jax.lax.scan(add, [jnp.zeros((leaf.size, 2), jnp.float32) for leaf in leaves], stacked)
        means = [
            self._from_chunks(_safe_divide(*total.T), leaf.shape).astype(leaf.dtype) if leaf.size else leaf
            for total, leaf in zip(sums, leaves, strict=True)
        ]
        return self.layout.restored(jax.tree.unflatten(structure, means), like)

    def num_sent(self, shape: Sequence[int]) -> int:
        """Return how many values of an array are sent.

        Example:
            >>> ChunkedTopK(64, k=8).num_sent((128, 100))  # four chunks of 64 by 50
            32
        """
        down, height, across, width = self._chunk_grid(shape)
        count = self.k if self.density is None else max(1, round(self.density * height * width))
        return down * across * min(count, height * width)

    def _encode(self, array: Any) -> tuple[Any, Any]:
        """Return the payload of an array, and the decoded array."""
        chunks = self._to_chunks(array)
        num, size = chunks.shape
        within = jnp.sort(jax.lax.top_k(jnp.abs(chunks), self.num_sent(array.shape) // num)[1])
        indices = (within + size * jnp.arange(num)[:, None]).ravel()
        coded = values = chunks.ravel()[indices]
        if self.bits is not None:
            codes, levels = _quantize(values, 2**self.bits)
            coded, values = (pack_codes(codes, self.bits), levels), levels[codes]
        sent = jnp.zeros(array.size, jnp.float32).at[indices].set(values)
        return (pack_elias_fano(indices, array.size), coded), self._from_chunks(sent, array.shape)

    def _payload_shapes(self, shape: tuple[int, ...]) -> Any:
        """Return the shapes of an array's payload."""
        return jax.eval_shape(self._encode, trees.shape_struct(shape, jnp.float32))[0]

    def _accumulate(self, total: Any, payload: Payload, weight: Any, shape: Sequence[int]) -> Any:
        """Accumulate a payload into the weighted sum and the total weight of each index, `(size, 2)`."""
        if payload is None:
            return total
        (packed, coded), count = payload, self.num_sent(shape)
        values = coded if self.bits is None else coded[1][unpack_codes(coded[0], self.bits, count)]
        indices = unpack_elias_fano(packed, len(total), count)
        return total.at[indices].add(weight * jnp.stack([values, jnp.ones_like(values)], axis=1))

    def _chunk_grid(self, shape: Sequence[int]) -> tuple[int, int, int, int]:
        """Return the chunk count and size along rows, then along columns."""
        rows, columns = matrix_shape(shape)
        height, width = (next(n for n in range(self.chunk, 0, -1) if side % n == 0) for side in (rows, columns))
        return rows // height, height, columns // width, width

    def _to_chunks(self, array: Any) -> Any:
        """Return the candidate values, one row per chunk."""
        down, height, across, width = grid = self._chunk_grid(array.shape)
        chunks = array.reshape(grid).swapaxes(1, 2)
        if self.has_dct:
            chunks = matmul(matmul(_dct_matrix(height), chunks), _dct_matrix(width).T)
        return chunks.reshape(down * across, height * width)

    def _from_chunks(self, values: Any, shape: Sequence[int]) -> Any:
        """Undo `_to_chunks`."""
        down, height, across, width = self._chunk_grid(shape)
        chunks = values.reshape(down, across, height, width)
        if self.has_dct:
            chunks = matmul(matmul(_dct_matrix(height).T, chunks), _dct_matrix(width))
        return chunks.swapaxes(1, 2).reshape(shape)


def _dct_matrix(size: int) -> Any:
    """Return the matrix of the orthonormal DCT-II, a row per frequency."""
    frequency, position = jnp.arange(size)[:, None], jnp.arange(size)
    phase = frequency * (2 * position + 1) % (4 * size)  # in integers: large angles would lose digits
    return jnp.sqrt(jnp.where(frequency == 0, 1, 2) / size) * jnp.cos(jnp.pi / (2 * size) * phase)


def _safe_divide(total: Any, weight: Any) -> Any:
    return total / jnp.where(weight > 0, weight, 1)


def _quantize(values: Any, num_bins: int) -> tuple[Any, Any]:
    """Return each value's bin and each bin's mean. The bins have equal width and are centred on the overall mean."""
    centred = values - values.mean()
    width = QUANTIZER_SIGMAS / num_bins * jnp.linalg.norm(centred) / math.sqrt(max(1, values.size - 1))
    codes = jnp.clip(jnp.round(_safe_divide(centred, width) + num_bins // 2), 0, num_bins - 1).astype(jnp.int32)
    levels = _safe_divide(jnp.bincount(codes, values, length=num_bins), jnp.bincount(codes, length=num_bins))
    return codes.astype(jnp.uint8), levels


# --- Elias-Fano coding of indices: fixed size, and nearly as short as an entropy code -----------------------------


def pack_elias_fano(indices: Any, size: int) -> tuple[Any, Any]:
    """Pack n ascending indices below `size` into two byte vectors, using about 2 + lg(size / n) bits each.

    The low bits of each index are sent verbatim. The high bits never decrease, so their increments are sent in unary.
    """
    low, length = _elias_fano_lengths(size, indices.size)
    unary = jnp.zeros(length, jnp.uint8).at[(indices >> low) + jnp.arange(indices.size)].set(1)
    return pack_codes((indices % 2**low).astype(jnp.uint16), low), pack_codes(unary, 1)


def unpack_elias_fano(packed: tuple[Any, Any], size: int, count: int) -> Any:
    """Return the `count` indices packed by `pack_elias_fano`."""
    low, length = _elias_fano_lengths(size, count)
    high = jnp.flatnonzero(unpack_codes(packed[1], 1, length), size=count) - jnp.arange(count)
    return (high << low) + unpack_codes(packed[0], low, count)


def _elias_fano_lengths(size: int, count: int) -> tuple[int, int]:
    """Return the number of low bits per index, and the total number of unary bits."""
    low = min(max((size // count).bit_length() - 1, 1), 16)
    return low, count + (size >> low)
