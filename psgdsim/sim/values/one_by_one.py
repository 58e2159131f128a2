"""Compute values eagerly: each call runs when its program makes it, with the same function as in real mode."""

from __future__ import annotations

import operator
import weakref
from collections import deque
from collections.abc import Callable
from typing import Any, Final

import numpy as np

from psgdsim.base.lazy import jax
from psgdsim.core.node import Kernel
from psgdsim.sim.values.handles import Computed, Value, numbers
from psgdsim.sim.values.tracing import trace

MAX_MISSES: Final = 256
"""A kernel's cache is disabled if this many calls pass without any hit."""

NUM_KEPT: Final = 2
"""The number of a kernel's latest results that are kept alive, in case another rank is about to repeat the call."""

MOST_KEPT: Final = 64
KEPT_NBYTES: Final = 2 << 20
"""The maximum number and total size [byte] of kept results of a decoder, which each rank calls once per sender."""

MOST_KNOWN: Final = 1024
"""At this many cached calls, or twice as many as after the last purge, those that cannot recur are purged."""


class OneByOne:
    """The values of the event-driven engine.

    Ranks often repeat a computation, such as decoding one message or applying one sum to one model. Such a call runs
    only once.
    """

    def __init__(self) -> None:
        self._known: dict[int, Known] = {}

    def call(self, kernel: Kernel, arguments: tuple[Any, ...]) -> Any:
        """Return the result of a kernel, a pytree of handles."""
        return piecewise(self._call, kernel, arguments)

    def read(self, value: Any) -> Any:
        """Return the contents of a value, or of a pytree of values."""
        return numbers(value)

    def _call(self, kernel: Kernel, arguments: tuple[Any, ...]) -> Any:
        known = self._known.get(id(kernel))
        if known is None:
            known = self._known[id(kernel)] = self._new_known(kernel)
        return known.result(arguments)

    def _new_known(self, kernel: Kernel) -> Known:
        return Known(kernel)


def piecewise(call: Callable[[Kernel, tuple[Any, ...]], Any], kernel: Kernel, arguments: tuple[Any, ...]) -> Any:
    """Return the result of a kernel; a mapped kernel is called once per list element."""
    if not kernel.is_mapped or len(arguments[0]) == 1:
        return call(kernel, arguments)
    results = [call(kernel, tuple([each] for each in place)) for place in zip(*arguments, strict=True)]
    return tuple([each for [each] in lists] for lists in zip(*results, strict=True))


class Known:
    """The call cache of one kernel; it references arguments and results weakly, except the last few results."""

    def __init__(self, kernel: Kernel) -> None:
        self._kernel = kernel
        self._calls: dict[Any, _Call] = {}
        self._num_missed, self._most = 0, MOST_KNOWN
        self._kept: deque[Any] = deque(maxlen=0 if kernel.kind == "gradient" else NUM_KEPT)
        self._num_unused: dict[Any, int] = {}
        # For a collective's slices and additions, numpy takes less time than the dispatch of a compiled function.
        self._on_host = kernel.on_host if kernel.is_concurrent and jax.default_backend() == "cpu" else None

    def result(self, arguments: tuple[Any, ...]) -> Any:
        """Return the cached result of an identical call if it is still alive, otherwise run the kernel."""
        leaves, tree = jax.tree_util.tree_flatten(arguments)
        key, objects = (None, []) if self._num_missed >= MAX_MISSES else self._key(leaves, tree)
        call = self._calls.get(key)
        if call is not None and (known := call.result_of(objects)) is not None:
            self._num_missed = -1 << 60
            return known
        results, result_tree = self._run(leaves, tree)
        if key is not None:
            self._remember(key, _Call(objects, results, result_tree))
            self._kept.append(results)
        return result_tree.unflatten(results)

    def _key(self, leaves: list[Any], tree: Any) -> tuple[Any, list[Any]]:
        """Return a call's key and the arrays whose ids it contains; the key is None if one of them may change."""
        key, objects = [tree], []
        num_used = len(leaves) - self._count_unused(leaves, tree) if self._kernel.has_template else len(leaves)
        for place, leaf in enumerate(leaves):
            if isinstance(leaf, Value) and place >= num_used:
                key.append((leaf.code,))
            elif type(leaf) is np.ndarray and leaf.flags.writeable:
                return None, []
            elif _is_object(leaf):
                key.append(id(leaf))
                objects.append(leaf)
            else:
                key.append(repr(leaf))
        return tuple(key), objects

    def _count_unused(self, leaves: list[Any], tree: Any) -> int:
        """Return the number of leaves of the template, or 0 if a trace shows that the kernel reads their contents."""
        if tree not in self._num_unused:
            num, traced = tree.children()[-1].num_leaves, trace(self._kernel, tree, leaves)
            is_unused = traced is not None and all(place < len(leaves) - num for place in traced.dynamic)
            self._num_unused[tree] = num if is_unused else 0
            if traced is not None and is_unused and self._kernel.kind == "codec":
                self._kept = deque(maxlen=min(MOST_KEPT, max(NUM_KEPT, KEPT_NBYTES // max(1, traced.nbytes))))
        return self._num_unused[tree]

    def _run(self, leaves: list[Any], tree: Any) -> tuple[list[Any], Any]:
        """Run the kernel; return the leaves of its result, with handles for arrays, and its structure."""
        arguments = tree.unflatten([leaf.array if isinstance(leaf, Value) else leaf for leaf in leaves])
        result = NotImplemented if self._on_host is None else self._on_host(*arguments)
        if result is NotImplemented:
            result = self._kernel.function(*arguments)
        results, result_tree = jax.tree_util.tree_flatten(result)
        for array in () if self._on_host is None else results:
            if type(array) is np.ndarray:
                array.flags.writeable = False  # `Node.read` returns it without a copy
        return [Computed(leaf) if hasattr(leaf, "dtype") else leaf for leaf in results], result_tree

    def _remember(self, key: Any, call: _Call) -> None:
        self._num_missed += 1
        if len(self._calls) >= self._most:
            self._calls = {key: call for key, call in self._calls.items() if call.may_come_again}
            self._most = max(MOST_KNOWN, 2 * len(self._calls))
        self._calls[key] = call


class _Call:
    """Weak references to the array arguments and the result of one call."""

    def __init__(self, objects: list[Any], leaves: list[Any], tree: Any) -> None:
        self._objects, self._tree = list(map(weakref.ref, objects)), tree
        self._leaves = [weakref.ref(leaf) if isinstance(leaf, Value) else lambda leaf=leaf: leaf for leaf in leaves]

    @property
    def may_come_again(self) -> bool:
        """Whether all arguments and the result are still alive."""
        return all(ref() is not None for ref in (*self._objects, *self._leaves))

    def result_of(self, objects: list[Any]) -> Any:
        """Return the result if the call had these arguments and the result is still alive, otherwise None."""
        if not all(map(operator.is_, map(operator.call, self._objects), objects)):
            return None
        leaves = [leaf for ref in self._leaves if (leaf := ref()) is not None]
        return self._tree.unflatten(leaves) if len(leaves) == len(self._leaves) else None


def _is_object(leaf: Any) -> bool:
    """Whether a leaf is an array or a value, which is compared by identity; all other leaves are numbers."""
    return isinstance(leaf, Value) or (hasattr(leaf, "dtype") and not isinstance(leaf, np.generic))
