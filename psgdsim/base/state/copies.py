"""Copies of the arrays that a program can change in place: numpy's arrays and PyTorch's tensors.

psgdsim keeps arrays without copying them, so the arrays must never change. jax's arrays and a simulation's handles
are immutable already, and pass through all functions here. PyTorch is imported only to deliver a tensor.
"""

from __future__ import annotations

import functools
from collections import OrderedDict
from collections.abc import Callable
from typing import Any, Final

from psgdsim.base.arrays.tensors import is_tensor, tensor_copy, to_numpy
from psgdsim.base.lazy import jax, np
from psgdsim.base.state.containers import container_base, map_children
from psgdsim.base.types import Array, Payload, PyTree
from psgdsim.base.xla import host_arrays

_SCALAR_TYPES: Final = frozenset({bool, int, float, str, type(None)})

_ALIGNED_NBYTES: Final = 2**14
"""From this size a copy is aligned, which saves jax another copy [byte]."""


@functools.cache
def sent_tensor_class() -> type[Any]:
    """Return the subclass of numpy's arrays that stands for one of PyTorch's tensors in a message."""
    return type("SentTensor", (np.ndarray,), {})


def frozen_copy(tree: PyTree) -> PyTree:
    """Return a tree that its owner cannot change: new containers, and read-only numpy copies of writable arrays.

    Example:
        >>> import numpy as np
        >>> tree = {"x": np.zeros(2)}
        >>> copy = frozen_copy(tree)
        >>> tree["x"] += 1
        >>> copy
        {'x': array([0., 0.])}
    """
    return map_leaves(_freeze_leaf, tree)


def frozen_payload(payload: Payload) -> Payload:
    """Like `frozen_copy`, but `writable_payload` turns the copies of tensors into tensors again."""
    return map_leaves(_freeze_payload_leaf, payload)


def writable_payload(payload: Payload) -> Payload:
    """Return a payload whose numpy arrays and tensors are writable; read-only ones may be shared, and are copied."""
    return map_leaves(_thaw_payload_leaf, payload)


def writable_copy(tree: PyTree) -> PyTree:
    """Return a tree with writable copies of all numpy arrays."""
    return map_leaves(lambda leaf: leaf.copy() if isinstance(leaf, np.ndarray) else leaf, tree)


def match_array_types(saved: PyTree, like: PyTree) -> PyTree:
    """Convert a saved state's arrays to tensors or writable numpy arrays, as in the program's initial state.

    Args:
        saved: the state, with arrays of numpy or jax, or with handles.
        like: the initial state. Where `like` has no array, as in an initially empty list, the first array of `like`
            decides.
    """
    first_array = next((leaf for leaf in jax.tree.leaves(like) if getattr(leaf, "shape", ())), None)

    def convert(subtree: PyTree, example: PyTree) -> PyTree:
        if container_base(subtree):
            return map_children(convert, subtree, example)
        return map_leaves(lambda leaf: _match_array_type(leaf, first_array if example is None else example), subtree)

    return convert(saved, like)


def map_leaves(function: Callable[[Any], Any], tree: PyTree) -> PyTree:  # noqa: PLR0911 - one per kind
    """Like `jax.tree.map`, but skips plain numbers and preserves dict order; a `state_dict` becomes a dict."""
    kind = type(tree)
    if kind in _SCALAR_TYPES:
        return tree
    if kind is dict or (kind is OrderedDict and any(map(is_tensor, tree.values()))):
        return {key: map_leaves(function, child) for key, child in tree.items()}
    if kind is list or kind is tuple:
        return kind([map_leaves(function, child) for child in tree])
    if hasattr(tree, "dtype"):
        return function(tree)
    if container_base(tree) not in (None, tuple):  # jax takes most of these for leaves
        return map_children(lambda child, _: map_leaves(function, child), tree)
    children, structure = jax.tree.flatten(tree, is_leaf=lambda part: part is not tree)
    if len(children) == 1 and children[0] is tree:
        return tree
    return jax.tree.unflatten(structure, [map_leaves(function, child) for child in children])


def _freeze_leaf(leaf: Array) -> Array:
    if is_tensor(leaf):
        leaf = to_numpy(leaf)
    elif not (isinstance(leaf, np.ndarray) and _may_change(leaf)):
        return leaf
    copy = _aligned_copy(leaf)
    array = copy
    while isinstance(array, np.ndarray):
        array.flags.writeable = False
        array = array.base
    return copy


def _may_change(array: Any) -> bool:
    """Return whether an array is writable, or is a view of one that is, as from `numpy.broadcast_to`."""
    while isinstance(array, np.ndarray):
        if array.flags.writeable:
            return True
        array = array.base
    return False


def _aligned_copy(array: Array) -> Array:
    if array.nbytes < _ALIGNED_NBYTES or array.dtype.hasobject:
        return np.array(array, order="C")
    copy = host_arrays.empty(array.nbytes).view(array.dtype).reshape(array.shape)
    copy[...] = array
    return copy


def _freeze_payload_leaf(leaf: Array) -> Array:
    return _freeze_leaf(leaf).view(sent_tensor_class()) if is_tensor(leaf) else _freeze_leaf(leaf)


def _thaw_payload_leaf(leaf: Array) -> Array:
    if not isinstance(leaf, np.ndarray):
        return leaf
    if type(leaf) is sent_tensor_class():
        return tensor_copy(leaf)
    if not leaf.shape:  # frames do not tell numpy's scalars from arrays without axes
        return leaf[()]
    return leaf if leaf.flags.writeable else _aligned_copy(leaf)


def _match_array_type(leaf: Array, example: object) -> Array:
    if isinstance(leaf, jax.Array):
        is_key = jax.numpy.issubdtype(leaf.dtype, jax.dtypes.prng_key)
        if is_key or not (is_tensor(example) or isinstance(example, np.ndarray | np.generic)):
            return leaf
    elif not isinstance(leaf, np.ndarray):
        return leaf
    if is_tensor(example):
        return tensor_copy(leaf)
    copy = np.array(leaf)
    return copy if copy.shape or isinstance(example, np.ndarray) else copy[()]
