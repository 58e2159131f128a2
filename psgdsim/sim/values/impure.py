"""Call a kernel that is not pure as real mode does: once, at once, and with the program's own arrays and containers."""

from __future__ import annotations

from collections.abc import Callable

from psgdsim.base.lazy import jax
from psgdsim.base.state.copies import map_leaves
from psgdsim.base.types import PyTree
from psgdsim.core.node import Kernel
from psgdsim.sim.values.handles import Arguments, Computed, Leaf, leaf_array


def call_impure(kernel: Kernel, arguments: Arguments) -> PyTree:
    """Return a kernel's result with handles for jax's arrays; numpy's arrays and tensors belong to the program."""
    originals: dict[int, tuple[Leaf, Leaf]] = {}  # by the id of an array: the array, and what the program holds

    def to_array(leaf: Leaf) -> Leaf:
        array = leaf_array(leaf)
        originals.setdefault(id(array), (array, leaf))
        return array

    def to_handle(leaf: Leaf) -> Leaf:
        if id(leaf) in originals:
            return originals[id(leaf)][1]
        return Computed(leaf) if isinstance(leaf, jax.Array) else leaf

    arguments = _map_in_place(to_array, arguments)
    try:
        # The program may change an array as soon as the call returns, so jax must have finished reading it.
        result = jax.block_until_ready(kernel.function(*arguments))  # type: ignore[no-untyped-call]
    finally:
        _map_in_place(to_handle, arguments)
    return map_leaves(to_handle, result)


def _map_in_place(function: Callable[[Leaf], Leaf], tree: PyTree) -> PyTree:
    """Map a tree's arrays, updating dicts and lists in place so that the program sees the kernel's changes."""
    if isinstance(tree, dict | list):
        for key in list(tree) if isinstance(tree, dict) else range(len(tree)):
            tree[key] = _map_in_place(function, tree[key])
        return tree
    if isinstance(tree, tuple):
        children = [_map_in_place(function, child) for child in tree]
        return tree._make(children) if hasattr(tree, "_make") else tuple(children)
    return map_leaves(function, tree)
