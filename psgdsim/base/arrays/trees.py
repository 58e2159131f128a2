"""Small helpers for pytrees: leaf names, flattening, weighted sums, conversion to numpy, and digests.

The helpers take numpy or jax arrays alike and import jax only when called.
"""

from __future__ import annotations

import functools
import hashlib
import math
import operator
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from psgdsim.base.lazy import jax, jnp, np
from psgdsim.base.xla.host_arrays import fetch
from psgdsim.base.xla.jit import lazy_jit

MAX_ADDENDS: Final = 16
"""The maximum number of trees that one compiled program sums."""


def named_leaves(tree: Any) -> list[tuple[str, Any]]:
    """Return `(name, leaf)` of every leaf in jax's order; a name looks like `layers/0/weight`.

    Returns:
        One pair per leaf; the name of a bare leaf is `value`.
    """
    pairs, _ = jax.tree_util.tree_flatten_with_path(tree)
    return [("/".join(_path_entry_name(entry) for entry in path) or "value", leaf) for path, leaf in pairs]


def replace_leaves(tree: Any, named: Mapping[str, Any]) -> Any:
    """Return a tree with the named leaves replaced; the names come from `named_leaves`."""
    return map_named(named.get, tree)


def map_named(function: Callable[..., Any], tree: Any, *others: Any) -> Any:
    """Like `jax.tree.map`, but the function's first argument is the leaf's name from `named_leaves`."""
    names = iter([name for name, _ in named_leaves(tree)])
    return jax.tree.map(lambda *leaves: function(next(names), *leaves), tree, *others)


def _path_entry_name(entry: Any) -> str:
    for attribute in ("key", "name", "idx"):
        if hasattr(entry, attribute):
            return str(getattr(entry, attribute))
    return str(entry)


def shapes(tree: Any) -> dict[str, str]:
    """Return the dtype and shape of every leaf by name, such as `{"bias": "float32[10]"}`."""
    return {name: f"{leaf.dtype}{list(leaf.shape)}" for name, leaf in named_leaves(tree)}


def shape_struct(shape: Sequence[int], dtype: Any) -> Any:
    """Return a stand-in for an array, for tracing."""
    return jax.ShapeDtypeStruct(shape, dtype)  # type: ignore[no-untyped-call]


def zeros_like(tree: Any) -> Any:
    """Return a pytree of zeros with the shapes and dtypes of `tree`."""
    return jax.tree.map(jnp.zeros_like, tree)


def is_float(leaf: Any) -> bool:
    """Return whether an array has a floating-point dtype."""
    return bool(jnp.issubdtype(leaf.dtype, jnp.floating))


def array_nbytes(leaf: Any) -> int:
    """Return the size in bytes of an array, or of a stand-in with a shape and a dtype."""
    return int(math.prod(leaf.shape) * leaf.dtype.itemsize)


def tree_nbytes(tree: Any) -> int:
    """Return the total size in bytes of the arrays in a pytree."""
    return sum(array_nbytes(leaf) for leaf in jax.tree.leaves(tree) if hasattr(leaf, "dtype"))


def type_signature(tree: Any) -> tuple[Any, tuple[tuple[tuple[int, ...], Any], ...]]:
    """Return the structure of a pytree, and the shape and dtype of each leaf; a plain number counts as jax's."""
    leaves, structure = jax.tree.flatten(tree)
    avals = [leaf if hasattr(leaf, "dtype") else jax.typeof(leaf) for leaf in leaves]
    return structure, tuple((aval.shape, aval.dtype) for aval in avals)


def to_vectors(tree: Any, join: Callable[[list[Any]], Any] | None = None) -> list[Any]:
    """Flatten a pytree into vectors `(d,)`, one per dtype.

    Args:
        tree: any pytree of arrays.
        join: the function that concatenates vectors; jax's if None.
    """
    join = join or jax.numpy.concatenate
    leaves = jax.tree.leaves(tree)
    dtypes = dict.fromkeys(leaf.dtype for leaf in leaves)
    return [join([leaf.reshape(-1) for leaf in leaves if leaf.dtype == dtype]) for dtype in dtypes]


def from_vectors(vectors: Sequence[Any], like: Any) -> Any:
    """Rebuild a pytree shaped as `like` from vectors, or from sums of them: the inverse of `vectors`."""
    leaves, structure = jax.tree.flatten(like)
    offsets = dict.fromkeys((leaf.dtype for leaf in leaves), 0)
    by_dtype = dict(zip(offsets, vectors, strict=True))
    arrays = []
    for leaf in leaves:
        start = offsets[leaf.dtype]
        offsets[leaf.dtype] = stop = start + leaf.size
        arrays.append(by_dtype[leaf.dtype][start:stop].reshape(leaf.shape))
    return jax.tree.unflatten(structure, arrays)


def sum_dtype(dtype: Any) -> Any:
    """Return the dtype of a weighted sum: the addends' dtype, or float32 for integers and booleans."""
    return dtype if jnp.issubdtype(dtype, jnp.inexact) else jnp.result_type(jnp.float32, dtype)


def weighted_sum(weights: Any, addends: Sequence[Any]) -> Any:
    """Return the weighted sum of trees, added in the given order and in the leaves' dtypes (see `sum_dtype`).

    The trees are added a few at a time, because a program that sums hundreds takes seconds to compile.
    """
    total = None
    for start in range(0, len(addends), MAX_ADDENDS):
        end = start + MAX_ADDENDS
        total = _add_weighted(total, weights[start:end], addends[start:end], is_last=end >= len(addends))
    return total


@functools.partial(lazy_jit, static=("is_last",))
def _add_weighted(total: Any, weights: Any, addends: Sequence[Any], *, is_last: bool) -> Any:
    """Add weighted trees to a running total (initially None); the last call casts it to `sum_dtype`."""
    for i, addend in enumerate(addends):
        weighted = jax.tree.map(lambda leaf, i=i: weights[i] * leaf, addend)
        total = weighted if total is None else jax.tree.map(operator.add, total, weighted)
    if not is_last:
        return total
    return jax.tree.map(lambda t, leaf: t.astype(sum_dtype(leaf.dtype)), total, addends[0])


def to_host(value: Any) -> Any:
    """Convert all arrays of a pytree to numpy arrays."""
    if value is None or isinstance(value, bool | int | float | str):
        return value

    return jax.tree.map(lambda leaf: fetch(leaf) if hasattr(leaf, "dtype") else leaf, value)


def to_storable(array: Any) -> Any:
    """Return an array for numpy files; an unsupported dtype becomes raw bits in a field named for the dtype.

    Example:
        >>> import jax.numpy as jnp
        >>> to_storable(jnp.ones(1, "bfloat16")), from_storable(to_storable(jnp.ones(1, "bfloat16"))).dtype
        (array([(16256,)], dtype=[('bfloat16', '<u2')]), dtype(bfloat16))
    """
    array = fetch(array)
    if array.dtype.kind != "V" or array.dtype.names is not None:
        return array
    bits = np.dtype(f"<u{array.dtype.itemsize}")
    return np.ascontiguousarray(array).view(np.dtype([(array.dtype.name, bits)]))


def from_storable(array: Any) -> Any:
    """Restore the original array; the inverse of `to_storable`."""
    import ml_dtypes

    [name] = array.dtype.names or [None]
    return array if name is None else array[name].view(getattr(ml_dtypes, name))


def digest(tree: Any) -> str:
    """Return the sha256 over names, shapes, dtypes and raw bits of all leaves.

    Returns:
        64 hexadecimal digits; equal for two trees only if they are equal bit for bit.
    """
    sha = hashlib.sha256()
    for name, leaf in named_leaves(tree):
        array = fetch(leaf)
        little = np.ascontiguousarray(array.astype(array.dtype.newbyteorder("<"), copy=False))
        sha.update(digest_header(name, array.dtype, array.shape))
        sha.update(little.reshape(-1).view(np.uint8).data)
    return sha.hexdigest()


def digest_header(name: str, dtype: Any, shape: tuple[int, ...]) -> bytes:
    """Return the bytes that `digest` hashes before the data of a leaf."""
    return f"{name} {dtype} {shape}\n".encode()
