"""Compute values eagerly: each call runs immediately, with the same function as in real mode."""

from __future__ import annotations

import operator
import weakref
from collections import deque
from collections.abc import Callable, Hashable
from functools import partial
from typing import Final

import numpy as np

from psgdsim.base.arrays.trees import array_nbytes
from psgdsim.base.lazy import jax
from psgdsim.base.types import Array, PyTree
from psgdsim.core.node import Kernel, call_on_host
from psgdsim.sim.values.handles import (
    Arguments,
    Leaf,
    SharedValue,
    TreeDef,
    Value,
    leaf_array,
    leaf_handle,
    original_of,
    to_numpy,
)
from psgdsim.sim.values.impure import call_impure
from psgdsim.sim.values.tracing import trace_kernel

MAX_MISSES: Final = 256
"""A kernel's cache is disabled if this many calls pass without any hit."""

NUM_RETAINED: Final = 2
"""The number of a kernel's latest results that are kept alive, in case another rank is about to repeat the call."""

MAX_RETAINED: Final = MAX_MISSES
RETAINED_NBYTES: Final = 2 << 20
"""The maximum number and total size [byte] of kept results of a decoder, which each rank calls once per sender."""

UNCOMPILED_NBYTES: Final = 256 << 20
"""The same size limit for a decoder on the host, whose calls take longer."""

PURGE_THRESHOLD: Final = 1024
"""At this many cached calls, or twice as many as after the last purge, calls that cannot recur are purged."""


class EagerBackend:
    """The event-driven engine's backend that computes each call immediately.

    Ranks often repeat a computation, such as decoding one message or applying one sum to one model. Such a call runs
    only once.
    """

    def __init__(self) -> None:
        self._caches: dict[int, KernelCallCache] = {}

    def call(self, kernel: Kernel, arguments: Arguments) -> PyTree:
        """Return the result of a kernel, a pytree of handles."""
        if kernel.is_pure is False:
            return call_impure(kernel, arguments)
        if kernel.is_mapped and len(arguments[0]) > 1:  # a block's other holders may come thousands of calls later
            self._cache(kernel).is_useful = True
        return call_per_element(self._call, kernel, arguments)

    def read(self, value: PyTree) -> PyTree:
        """Return the contents of a value, or of a pytree of values."""
        return to_numpy(value)

    def _call(self, kernel: Kernel, arguments: Arguments) -> PyTree:
        return self._cache(kernel).result(arguments)

    def _cache(self, kernel: Kernel) -> KernelCallCache:
        if id(kernel) not in self._caches:
            self._caches[id(kernel)] = self._new_cache(kernel)
        return self._caches[id(kernel)]

    def _new_cache(self, kernel: Kernel) -> KernelCallCache:
        return KernelCallCache(kernel)


def call_per_element(call: Callable[[Kernel, Arguments], PyTree], kernel: Kernel, arguments: Arguments) -> PyTree:
    """Return the result of a kernel; a mapped kernel is called once per list element."""
    if not kernel.is_mapped or len(arguments[0]) == 1:
        return call(kernel, arguments)
    results = []
    for elements in zip(*arguments, strict=True):
        singletons = tuple([element] for element in elements)
        results.append(call(kernel, singletons))
    # Each result is a tuple of lists of one element; join them into one tuple of lists.
    return tuple([element for [element] in lists] for lists in zip(*results, strict=True))


class KernelCallCache:
    """The call cache of one kernel; arguments and results are referenced weakly, except the last few results."""

    def __init__(self, kernel: Kernel) -> None:
        self._kernel = kernel
        self._calls: dict[Hashable, _CachedCall] = {}
        self._num_missed = 0
        self.is_useful = False
        self._purge_threshold = PURGE_THRESHOLD
        num_kept = 0 if kernel.kind == "gradient" else NUM_RETAINED
        self._retained: deque[list[Leaf]] = deque(maxlen=num_kept)
        self._num_unused: dict[TreeDef, int] = {}
        # For a collective's slices and additions, numpy takes less time than the dispatch of a compiled function.
        self._is_on_host = kernel.is_concurrent and kernel.on_host is not None and jax.default_backend() == "cpu"

    def result(self, arguments: Arguments) -> PyTree:
        """Return the cached result of an identical call if still alive, otherwise run the kernel."""
        leaves, tree = jax.tree_util.tree_flatten(arguments)
        leaves = list(map(original_of, leaves))
        key: Hashable = None
        objects: list[Leaf] = []
        if self.is_useful or self._num_missed < MAX_MISSES:
            key, objects = self._call_key(leaves, tree)
        else:
            self._retained.clear()
        call = self._calls.get(key)
        if call is not None:
            cached = call.result_of(objects)
            if cached is not None:
                self.is_useful = True
                return cached
        results, result_tree = self._run(leaves, tree)
        if key is not None:
            self._store(key, _CachedCall(objects, results, result_tree))
            self._retained.append(results)
        return result_tree.unflatten(results)

    def _call_key(self, leaves: list[Leaf], tree: TreeDef) -> tuple[Hashable, list[Leaf]]:
        """Return a call's key and the arrays whose ids are in the key; the key is None if an array may change."""
        key: list[Hashable] = [tree]
        objects = []
        num_used = len(leaves)
        if self._kernel.has_template:
            num_used -= self._count_unused(leaves, tree)
        for place, leaf in enumerate(leaves):
            if isinstance(leaf, Value) and place >= num_used:
                key.append((leaf.code,))  # only its shape and dtype matter; the tuple cannot equal an id
            elif type(leaf) is np.ndarray and leaf.flags.writeable:
                return None, []
            elif _has_identity(leaf):
                key.append(id(leaf))
                objects.append(leaf)
            else:
                key.append(repr(leaf))  # unlike `==`, this tells 1 from 1.0, and 0.0 from -0.0
        return tuple(key), objects

    def _count_unused(self, leaves: list[Leaf], tree: TreeDef) -> int:
        """Return the number of leaves of the template, or 0 if a trace shows that the kernel reads the contents."""
        if tree in self._num_unused:
            return self._num_unused[tree]
        num: int = tree.children()[-1].num_leaves
        num_fitting = self._num_fitting(leaves, tree, len(leaves) - num)
        if num_fitting is None:
            num = 0
        elif self._kernel.kind == "codec":
            self._retained = deque(maxlen=min(MAX_RETAINED, max(NUM_RETAINED, num_fitting)))
        self._num_unused[tree] = num
        return num

    def _num_fitting(self, leaves: list[Leaf], tree: TreeDef, first: int) -> int | None:
        """Return how many results fit in memory; None if results may depend on the template, from leaf `first`."""
        if self._kernel.has_template == "unread":
            nbytes: int = sum(array_nbytes(leaf) for leaf in leaves[first:])
            return UNCOMPILED_NBYTES // max(1, nbytes)
        traced = trace_kernel(self._kernel, tree, leaves)
        if traced is None or any(place >= first for place in traced.dynamic):
            return None
        return RETAINED_NBYTES // max(1, traced.nbytes)

    def _run(self, leaves: list[Leaf], tree: TreeDef) -> tuple[list[Leaf], TreeDef]:
        """Run the kernel; return the result's leaves, with handles for arrays, and the result's structure."""
        function = partial(call_on_host, self._kernel) if self._is_on_host else self._kernel.function
        results, result_tree = jax.tree_util.tree_flatten(function(*tree.unflatten(list(map(leaf_array, leaves)))))
        if self._is_on_host:
            make_read_only(results)
        return list(map(leaf_handle, results)), result_tree

    def _store(self, key: Hashable, call: _CachedCall) -> None:
        self._num_missed += 1
        if len(self._calls) >= self._purge_threshold:
            self._calls = {key: call for key, call in self._calls.items() if call.is_alive}
            self._purge_threshold = max(PURGE_THRESHOLD, 2 * len(self._calls))
        self._calls[key] = call


class _CachedCall:
    """Weak references to the array arguments and the result of one call."""

    def __init__(self, objects: list[Leaf], leaves: list[Leaf], tree: TreeDef) -> None:
        self._objects: list[Callable[[], Leaf]] = list(map(weakref.ref, objects))
        self._tree = tree
        self._leaves = [_leaf_weakref(leaf) for leaf in leaves]

    @property
    def is_alive(self) -> bool:
        """Whether all arguments and the result are still alive."""
        return all(ref() is not None for ref in (*self._objects, *self._leaves))

    def result_of(self, objects: list[Leaf]) -> PyTree:
        """Return the result if the call had the arguments `objects` and the result is still alive, otherwise None."""
        # Equal ids are not enough: a new object may have the id of one that has been freed.
        own_objects = map(operator.call, self._objects)
        if not all(map(operator.is_, own_objects, objects)):
            return None
        leaves = [ref() for ref in self._leaves]
        for leaf in leaves:
            if leaf is None:
                return None
        return self._tree.unflatten([SharedValue(leaf) if isinstance(leaf, Value) else leaf for leaf in leaves])


def _leaf_weakref(leaf: Leaf) -> Callable[[], Leaf]:
    """Return a weak reference to a handle; a plain number cannot have one, and is held by a function instead."""
    if isinstance(leaf, Value):
        return weakref.ref(leaf)
    return lambda: leaf


def make_read_only(results: list[Array]) -> None:
    """Make the numpy arrays among a kernel's results read-only, because `Node.read` makes no copy."""
    for array in results:
        if type(array) is np.ndarray:
            array.flags.writeable = False


def _has_identity(leaf: Leaf) -> bool:
    """Whether a leaf is an array or a value, which is compared by identity; all other leaves are numbers."""
    return isinstance(leaf, Value) or (hasattr(leaf, "dtype") and not isinstance(leaf, np.generic))
