"""Kernels for coded shuffles: split gradients into values, XOR packets on raw bits, and sum over blocks.

Shapes: H blocks held by a rank, F functions, G groups of a rank, r redundancy, R rounds, W words of a segment. A word
is the 32 raw bits of one float32. Tables are int32 arrays of indices, so that one compiled function serves all groups.
"""

from __future__ import annotations

from typing import Any

from psgdsim.base.lazy import flatten_util, jax, jnp, np
from psgdsim.base.types import Params, PyTree
from psgdsim.base.xla.jit import lazy_jit
from psgdsim.core.node import Kernel


def _split_values(gradients: list[Params], weights: Any, functions: int, segments: int) -> Any:
    """Split each weighted gradient into values and segments: words of shape (H, F, r, W), zero-padded at the end."""
    vectors = jnp.stack([flatten_util.ravel_pytree(gradient)[0] for gradient in gradients]) * weights[:, None]
    words = -(-vectors.shape[1] // (functions * segments))
    padded = jnp.pad(vectors, ((0, 0), (0, functions * segments * words - vectors.shape[1])))
    bits = jax.lax.bitcast_convert_type(padded, jnp.uint32)
    return bits.reshape(len(gradients), functions, segments, words)


def _xor_reduce(words: Any, axis: int) -> Any:
    return jax.lax.reduce(words, np.uint32(0), jax.lax.bitwise_xor, (axis,))


def _checksum(words: Any) -> Any:
    """Hash the last axis to 32 bits: a sum, mod 2**32, with odd weights that differ by position.

    Changing one word always changes the sum. Any other change goes undetected with probability 2**-32.
    """
    position = jnp.arange(words.shape[-1], dtype=jnp.uint32)
    mixed = (position ^ (position >> 16)) * jnp.uint32(0x7FEB352D)
    weights = (mixed ^ (mixed >> 15)) * jnp.uint32(0x846CA68B) | jnp.uint32(1)
    return jnp.sum(words * weights, axis=-1, dtype=jnp.uint32)


def _encode_packets(values: Any, table: Any) -> list[dict[str, Any]]:
    """Make one packet per group: per round the XOR of r segments, with the checksum of each.

    `table` has shape (G, R, r, 3): block, function and segment of each term.
    """
    terms = values[table[..., 0], table[..., 1], table[..., 2]]
    packets, checksums = _xor_reduce(terms, axis=2), _checksum(terms)
    return [{"packet": packets[g], "checksums": checksums[g]} for g in range(table.shape[0])]


def _decode_packets(values: Any, packets: list[dict[str, Any]], table: Any, is_wanted: Any) -> tuple[Any, Any]:
    """Remove the known terms from packets, and compare every term with the sender's checksum.

    Packets are ordered by group, then by sender. `table` (G, r, R, r, 3) lists the terms of each packet, and
    `is_wanted` (G, r, R, r) marks the term that this rank lacks. Returns the decoded values, (G * R, r, W), and whether
    each term matches its checksum, (G, r, R, r).
    """
    groups, senders, rounds = table.shape[:3]
    coded = jnp.stack([packet["packet"] for packet in packets]).reshape(groups, senders, rounds, -1)
    checksums = jnp.stack([packet["checksums"] for packet in packets]).reshape(is_wanted.shape)
    terms = values[table[..., 0], table[..., 1], table[..., 2]]
    known = jnp.where(is_wanted[..., None], jnp.uint32(0), terms)
    segments = coded ^ _xor_reduce(known, axis=3)
    complete = jnp.where(is_wanted[..., None], segments[..., None, :], terms)
    decoded = segments.transpose(0, 2, 1, 3).reshape(groups * rounds, senders, -1)
    return decoded, _checksum(complete) == checksums


def _sum_values(values: Any, function: Any, arrived: Any, table: Any, is_used: Any) -> Any:
    """Add up values: floats of shape (J, r * W), one sum per row of the table, in the table's order.

    `table` (J, n) indexes the rank's own blocks first, then the received values, (n', r, W). `is_used` masks the table.
    """
    local = values[:, function]
    words = local if arrived is None else jnp.concatenate([local, arrived.reshape(-1, *local.shape[1:])])
    floats = jax.lax.bitcast_convert_type(words, jnp.float32).reshape(words.shape[0], -1)
    total = jnp.where(is_used[:, :1], floats[table[:, 0]], 0.0)
    for i in range(1, table.shape[1]):
        total = jnp.where(is_used[:, i : i + 1], total + floats[table[:, i]], total)
    return total


def _join_shards(shards: list[Any], like: PyTree) -> list[Any]:
    """Concatenate the shards of all ranks, each (J, words), into one gradient per job."""
    vector, unravel = flatten_util.ravel_pytree(like)
    joined = jnp.concatenate(shards, axis=1)[:, : vector.shape[0]]
    return [unravel(row) for row in joined]


def _take_slices(values: Any, segments: Any) -> list[Any]:
    """Return one segment of each block's only value."""
    return list(values[jnp.arange(len(values)), 0, segments])


def _to_words(floats: Any) -> Any:
    return jax.lax.bitcast_convert_type(jnp.concatenate(floats), jnp.uint32)


SPLIT_VALUES = Kernel("values", lazy_jit(_split_values, static=("functions", "segments")), "codec")
ENCODE = Kernel("xor_encode", lazy_jit(_encode_packets), "codec")
DECODE = Kernel("xor_decode", lazy_jit(_decode_packets), "codec")
REDUCE = Kernel("reduce", lazy_jit(_sum_values), "codec")
ASSEMBLE = Kernel("assemble", lazy_jit(_join_shards), "codec")
TAKE_SLICES = Kernel("slices", lazy_jit(_take_slices), "codec")
TO_WORDS = Kernel("bits", lazy_jit(_to_words), "codec")
