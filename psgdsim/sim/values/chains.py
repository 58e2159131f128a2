"""Defer consecutive calls of a kernel that continue from each other's state, and compute them in one call.

See `Kernel.chained`. The bits do not depend on where a chain is cut, so it may be computed at any time.
"""

from __future__ import annotations

import itertools
import operator
import weakref
from collections.abc import Hashable, Sequence
from typing import NamedTuple

import numpy as np

from psgdsim.base import trees
from psgdsim.base.lazy import jax
from psgdsim.base.types import Array, PyTree
from psgdsim.core.node import MAX_CHAINED, Kernel
from psgdsim.sim.values.handles import DType, Leaf, Value, code_of, unwrap, wrap

_Shapes = tuple[tuple[int, ...], ...]
"""The shapes of a call's inputs."""


class Pending(Value):
    """A result of a deferred call; `chain` becomes None once it is computed."""

    __slots__ = ("__weakref__", "_array", "_place", "chain", "code", "dtype", "shape")

    def __init__(self, chain: Chain, shape: tuple[int, ...], dtype: DType, code: int) -> None:
        self.chain: Chain | None = chain
        self.shape = shape
        self.dtype = dtype
        self.code = code

    def settle(self, array: Array, place: int | None = None) -> None:
        """Store the tensor, or the array that has it at `place`."""
        self._array = array
        self._place = place
        self.chain = None

    @property
    def is_ready(self) -> bool:
        """Whether its call is no longer deferred."""
        return self.chain is None

    @property
    def array(self) -> Array:
        """The tensor, computed on demand."""
        if self.chain is not None:
            self.chain.need()
        if self._place is None:
            return self._array
        return np.asarray(self._array)[self._place]


class Chains:
    """The deferred calls of one kernel.

    Args:
        kernel: a kernel with `chained`.
        num_at_once: how many chains can be computed at the same time.
    """

    def __init__(self, kernel: Kernel, num_at_once: int) -> None:
        self._kernel = kernel
        self._num_at_once = num_at_once
        # The dtype of the scalar result, for the types of arguments that can be chained.
        self._numbers: dict[Hashable, DType] = {}
        self._open = weakref.WeakValueDictionary[int, Chain]()  # oldest first

    def call(self, state: PyTree, *inputs: PyTree) -> PyTree:
        """Return handles for the call's scalar result and the next state."""
        leaves, tree = jax.tree_util.tree_flatten(state)
        shapes = tuple(map(np.shape, inputs))
        chain = None
        if type(leaves[0]) is Pending:
            chain = leaves[0].chain
        if chain is None or not chain.ends_with(self, leaves, shapes):
            state, inputs = unwrap((state, inputs))
            types = trees.types(state)
            if (types, shapes) not in self._numbers:  # the first call shows the types of the result, or raises
                number, after = self._kernel.function(state, *inputs)
                if trees.types(after) == types:  # the state of a compiled loop must keep its type
                    self._numbers[types, shapes] = number.dtype
                return wrap((number, after))
            _, leaf_types = types
            number_type = (), self._numbers[types, shapes]
            chain = Chain(self, self._kernel, state, shapes, [number_type, *leaf_types])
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


class _Call(NamedTuple):
    """A deferred call: its inputs, and weak references to its scalar result and to the leaves of its state."""

    inputs: Sequence[PyTree]
    number: weakref.ref[Pending]
    state: list[weakref.ref[Pending]]


class Chain:
    """One rank's deferred calls; `types` has the shape and dtype of the scalar, then of each state leaf."""

    def __init__(
        self,
        owner: Chains,
        kernel: Kernel,
        state: PyTree,
        shapes: _Shapes,
        types: Sequence[tuple[tuple[int, ...], DType]],
    ) -> None:
        self._owner = owner
        self._kernel = kernel
        self._state = state
        self._shapes = shapes
        self._types = [(shape, dtype, code_of(shape, dtype)) for shape, dtype in types]
        self._device = jax.config.jax_default_device  # type: ignore[attr-defined]
        self.calls: list[_Call] = []

    def ends_with(self, owner: Chains, leaves: Sequence[Leaf], shapes: _Shapes) -> bool:
        """Return whether a call continues this chain, given the leaves of its state and the shapes of its inputs."""
        last = [each() for each in self.calls[-1].state]
        is_alike = owner is self._owner and shapes == self._shapes and len(leaves) == len(last)
        return is_alike and all(map(operator.is_, leaves, last))

    def add(self, inputs: Sequence[PyTree]) -> list[Pending]:
        """Defer a call; return handles for its scalar result and for the leaves of its state."""
        results = [Pending(self, *each) for each in self._types]
        number, *state = map(weakref.ref, results)
        self.calls.append(_Call(list(map(_snapshot, inputs)), number, state))
        return results

    def need(self) -> None:
        """Compute the calls, because one of their results is needed."""
        self._owner.need(self)

    def run(self) -> None:
        """Compute the calls at once, but cut the chain wherever a state in between is still referenced."""
        start = 0
        for stop, call in enumerate(self.calls, 1):
            handles = [each() for each in call.state]
            is_referenced = any(each is not None for each in handles)
            if is_referenced or stop == len(self.calls):
                self._compute(self.calls[start:stop], handles)
                start = stop

    def _compute(self, calls: list[_Call], handles: list[Pending | None]) -> None:
        """Compute consecutive calls; fill in their scalars, and the `handles` of the last call's state."""
        assert self._kernel.chained is not None
        # Any rank may trigger this, so the device is the one that was the default when the chain began.
        with jax.default_device(self._device):
            numbers, self._state = self._kernel.chained(self._state, [call.inputs for call in calls])
        for place, call in enumerate(calls):
            number = call.number()
            if number is not None:
                number.settle(numbers, place)
        for handle, array in zip(handles, jax.tree.leaves(self._state), strict=True):
            if handle is not None:
                handle.settle(array)


def _snapshot(value: PyTree) -> PyTree:
    """Return the arrays of an input; a numpy array is copied, because the program may change it before the call."""
    if type(value) is np.ndarray:
        return value.copy()
    return unwrap(value)
