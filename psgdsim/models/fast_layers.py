"""Layers in two forms that differ only in rounding: the reference form, and the fastest for XLA.

On a CPU, XLA is slow at reductions over short inner axes and at products that need a transposed copy. The fast forms
avoid both. Operations are counted in the reference forms, so tuning a fast form changes no simulated time.
"""

from __future__ import annotations

import functools
import math
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, Final

from psgdsim.base.lazy import jax, jnp

_USES_REFERENCE: Final = ContextVar("is_as_defined", default=False)


@contextmanager
def reference_layers() -> Iterator[None]:
    """Use the reference forms in functions that are first traced within the block."""
    token = _USES_REFERENCE.set(True)
    try:
        yield
    finally:
        _USES_REFERENCE.reset(token)


def flat_matmul(values: jax.Array, matrix: jax.Array) -> jax.Array:
    """Return `values @ matrix`, as one product of two matrices whatever the leading axes."""
    if _USES_REFERENCE.get():
        return values @ matrix
    return (values.reshape(-1, values.shape[-1]) @ matrix).reshape(*values.shape[:-1], matrix.shape[-1])


def group_norm(values: jax.Array, groups: int, epsilon: float) -> jax.Array:
    """Normalise each group of channels of `(samples, height, width, channels)` to mean 0 and variance 1."""
    rows, channels = len(values), values.shape[-1]
    is_reference = _USES_REFERENCE.get()

    def mean(x: jax.Array) -> jax.Array:
        if is_reference:
            return x.mean(axis=(1, 3), keepdims=True)
        group_means = x.mean(axis=1).reshape(rows, 1, groups, -1).mean(axis=-1)
        return jnp.repeat(group_means, channels // groups, axis=-1)

    pixels = values.reshape(rows, -1, *((groups, channels // groups) if is_reference else (channels,)))
    centred = pixels - mean(pixels)
    return (centred * jax.lax.rsqrt(mean(centred**2) + epsilon)).reshape(values.shape)


def max_pool(images: jax.Array) -> jax.Array:
    """Halve height and width by the maximum of 2 x 2 pixels; an odd last row or column is left out."""
    rows, height, width, channels = images.shape
    windows = images[:, : height // 2 * 2, : width // 2 * 2].reshape(rows, height // 2, 2, width // 2, 2, channels)
    return windows.max(axis=(2, 4)) if _USES_REFERENCE.get() else _window_maximum()(windows)


@functools.cache
def _window_maximum() -> Any:
    """Return `max(axis=(2, 4))` without reductions; as with `max`, tied pixels share the gradient equally."""

    def corners(windows: jax.Array) -> list[jax.Array]:
        return [windows[:, :, i, :, j] for i in range(2) for j in range(2)]

    def largest(windows: jax.Array) -> jax.Array:
        return functools.reduce(jnp.maximum, corners(windows))

    def jvp(primals: tuple[jax.Array], tangents: tuple[jax.Array]) -> tuple[jax.Array, jax.Array]:
        [windows], [tangent] = primals, tangents
        top = maximum(windows)
        num_equal = sum((corner == top).astype(top.dtype) for corner in corners(windows))
        return top, jnp.where(windows == top[:, :, None, :, None], tangent, 0).sum(axis=(2, 4)) / num_equal

    maximum: Any = jax.custom_jvp(largest)
    maximum.defjvp(jvp)
    return maximum


def causal_attention(qkv: jax.Array, heads: int) -> jax.Array:
    """Return `(samples, tokens, width)`, given queries, keys and values side by side, `(samples, tokens, 3 width)`."""
    rows, length, width = *qkv.shape[:2], qkv.shape[2] // 3
    if _USES_REFERENCE.get():
        queries, keys, values = jnp.moveaxis(qkv.reshape(rows, length, 3, heads, width // heads), 2, 0)
        weights = _causal_weights(jnp.einsum("rqhd,rkhd->rhqk", queries, keys), width // heads)
        return jnp.einsum("rhqk,rkhd->rqhd", weights, values).reshape(rows, length, width)
    parts = [part.reshape(rows, length, heads, width // heads) for part in jnp.split(qkv, 3, axis=-1)]
    choose: Any = jax.lax.platform_dependent  # decides when compiling, so that tracing starts no backend
    attended: jax.Array = choose(*parts, cpu=attend_heads_first, default=attend_on_accelerator)
    return attended.reshape(rows, length, width)


def attend_heads_first(*parts: jax.Array) -> jax.Array:
    """Apply causal attention to queries, keys and values of `(samples, tokens, heads, size)`."""
    queries, keys, values = (part.swapaxes(1, 2) for part in parts)
    return (_causal_weights(queries @ keys.swapaxes(2, 3), keys.shape[-1]) @ values).swapaxes(1, 2)


def attend_on_accelerator(queries: jax.Array, keys: jax.Array, values: jax.Array) -> jax.Array:
    """Apply jax's own causal attention to the same arguments."""
    return jax.nn.dot_product_attention(queries, keys, values, is_causal=True)


def _causal_weights(products: jax.Array, size: int) -> jax.Array:
    """Return the softmax, computed in float32, of the scaled query-key products under a causal mask."""
    scores = products.astype(jnp.float32) / math.sqrt(size)
    mask = jnp.tril(jnp.ones(scores.shape[-2:], bool))
    return jax.nn.softmax(jnp.where(mask, scores, -jnp.inf)).astype(products.dtype)
