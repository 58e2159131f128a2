"""Defer consecutive calls of a kernel that continue from each other's state, and compute them in one call.

See `Kernel.chained`. The bits do not depend on where a chain is cut, so it may be computed at any time.
"""

from __future__ import annotations

import itertools
import operator
import weakref
from collections.abc import Sequence
from typing import Any

import numpy as np

from psgdsim.base import trees
from psgdsim.base.lazy import jax
from psgdsim.core.node import MAX_CHAINED, Kernel
from psgdsim.sim.values.handles import Value, code_of, unwrap, wrap


class Pending(Value):
    """A result of a deferred call; `chain` becomes None once it is computed."""

    __slots__ = ("__weakref__", "_array", "_place", "chain", "code", "dtype", "shape")

    def __init__(self, chain: Chain, shape: tuple[int, ...], dtype: Any, code: int) -> None:
        self.chain: Chain | None = chain
        self.shape, self.dtype, self.code = shape, dtype, code

    def settle(self, array: Any, place: int | None = None) -> None:
        """Store the tensor, or the array that has it at `place`."""
        self._array, self._place, self.chain = array, place, None

    @property
    def is_ready(self) -> bool:
        """Whether its call is no longer deferred."""
        return self.chain is None

    @property
    def array(self) -> Any:
        """The tensor, computed on demand."""
        if self.chain is not None:
            self.chain.need()
        return self._array if self._place is None else np.asarray(self._array)[self._place]


class Chains:
    """The deferred calls of one kernel.

    Args:
        kernel: a kernel with `chained`.
        num_at_once: how many chains can be computed at the same time.
    """

    def __init__(self, kernel: Kernel, num_at_once: int) -> None:
        self._kernel, self._num_at_once = kernel, num_at_once
        self._numbers: dict[Any, Any] = {}  # the dtype of the number, for the types of arguments that can be chained
        self._open = weakref.WeakValueDictionary[int, Chain]()  # oldest first

    def call(self, state: Any, *inputs: Any) -> Any:
        """Return handles for the number and the next state."""
        leaves, tree = jax.tree_util.tree_flatten(state)
        shapes = tuple(map(np.shape, inputs))
        chain = leaves[0].chain if type(leaves[0]) is Pending else None
        if chain is None or not chain.ends_with(self, leaves, shapes):
            state, inputs = unwrap((state, inputs))
            key = trees.types(state), shapes
            if key not in self._numbers:  # the first call shows the types of the result, or raises
                number, after = self._kernel.function(state, *inputs)
                if trees.types(after) == key[0]:
                    self._numbers[key] = number.dtype
                return wrap((number, after))
            chain = Chain(self, self._kernel, state, shapes, [((), self._numbers[key]), *key[0][1]])
            self._open[id(chain)] = chain
        number, *leaves = chain.add(inputs)
        if len(chain.calls) == MAX_CHAINED:
            self._run(chain)
        return number, jax.tree.unflatten(tree, leaves)

    def need(self, chain: Chain) -> None:
        """Start a chain, and the oldest others on the remaining cores or devices, before its result is awaited."""
        self._run(chain)
        for other in list(itertools.islice(self._open.values(), self._num_at_once - 1)):
            self._run(other)

    def _run(self, chain: Chain) -> None:
        self._open.pop(id(chain), None)
        chain.run()


class Chain:
    """One rank's deferred calls, each with its inputs and weak references to its results."""

    def __init__(self, owner: Chains, kernel: Kernel, state: Any, shapes: Any, types: Sequence[Any]) -> None:
        self._owner, self._kernel, self._state, self._shapes = owner, kernel, state, shapes
        self._types = [(shape, dtype, code_of(shape, dtype)) for shape, dtype in types]
        self._device = jax.config.jax_default_device  # type: ignore[attr-defined]
        self.calls: list[tuple[Sequence[Any], list[weakref.ref[Pending]]]] = []

    def ends_with(self, owner: Chains, leaves: Sequence[Any], shapes: Any) -> bool:
        """Return whether a call continues this chain, given the leaves of its state and the shapes of its inputs."""
        last = [each() for each in self.calls[-1][1][1:]]
        is_alike = owner is self._owner and shapes == self._shapes and len(leaves) == len(last)
        return is_alike and all(map(operator.is_, leaves, last))

    def add(self, inputs: Sequence[Any]) -> list[Pending]:
        """Defer a call; return handles for its number and for the leaves of its state."""
        results = [Pending(self, *each) for each in self._types]
        copies = [each.copy() if type(each) is np.ndarray else unwrap(each) for each in inputs]
        self.calls.append((copies, list(map(weakref.ref, results))))
        return results

    def need(self) -> None:
        """Compute the calls, because one of their results is needed."""
        self._owner.need(self)

    def run(self) -> None:
        """Compute the calls: at once, except that a state in between needs a cut if it is still referenced."""
        assert self._kernel.chained is not None
        start = 0
        for stop, (_, [_, *references]) in enumerate(self.calls, 1):
            handles = [each() for each in references]
            if stop < len(self.calls) and all(each is None for each in handles):
                continue
            calls, start = self.calls[start:stop], stop
            with jax.default_device(self._device):
                numbers, self._state = self._kernel.chained(self._state, [inputs for inputs, _ in calls])
            for place, (_, results) in enumerate(calls):
                if (number := results[0]()) is not None:
                    number.settle(numbers, place)
            for handle, array in zip(handles, jax.tree.leaves(self._state), strict=True):
                if handle is not None:
                    handle.settle(array)
