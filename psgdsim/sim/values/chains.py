"""Defer consecutive calls of a kernel that continue from each other's state, and compute them in one call.

See `Kernel.chained`. The bits do not depend on where a chain is cut, so a chain may be computed at any time.
"""

from __future__ import annotations

import itertools
import operator
import weakref
from collections.abc import Hashable, Sequence
from typing import NamedTuple

import numpy as np

from psgdsim.base.arrays import trees
from psgdsim.base.lazy import jax
from psgdsim.base.types import Array, PyTree
from psgdsim.base.xla.host_arrays import fetch
from psgdsim.core.node import MAX_CHAINED, Kernel
from psgdsim.sim.values.handles import DType, Leaf, Value, snapshot_leaf, unwrap, wrap

_InputShapes = tuple[tuple[int, ...], ...]
"""The shapes of a call's inputs."""


class ChainedValue(Value):
    """A result of a deferred call; `chain` becomes None once the result is computed."""

    __slots__ = ("_array", "_index", "chain")

    def __init__(self, chain: CallChain, shape: tuple[int, ...], dtype: DType) -> None:
        self.chain: CallChain | None = chain
        super().__init__(shape, dtype)

    def set_array(self, array: Array, index: int | None = None) -> None:
        """Store the tensor, given as `array` or as `array[index]`."""
        self._array = array
        self._index = index
        self.chain = None

    @property
    def is_ready(self) -> bool:
        """Whether the call that produces this value is no longer deferred."""
        return self.chain is None

    @property
    def array(self) -> Array:
        """The tensor, computed on demand."""
        if self.chain is not None:
            self.chain.force()
        if self._index is None:
            return self._array
        return fetch(self._array)[self._index]


class ChainScheduler:
    """The deferred calls of one kernel.

    Args:
        kernel: a kernel with `chained`.
        num_at_once: how many chains can be computed at the same time.
    """

    def __init__(self, kernel: Kernel, num_at_once: int) -> None:
        self._kernel = kernel
        self._num_at_once = num_at_once
        # The dtype of the scalar result, for the types of arguments that can be chained.
        self._scalar_dtypes: dict[Hashable, DType] = {}
        self._open = weakref.WeakValueDictionary[int, CallChain]()  # oldest first

    def call(self, state: PyTree, *inputs: PyTree) -> PyTree:
        """Return handles for the call's scalar result and the next state."""
        leaves, tree = jax.tree_util.tree_flatten(state)
        shapes = tuple(map(np.shape, inputs))
        chain = None
        if type(leaves[0]) is ChainedValue:
            chain = leaves[0].chain
        if chain is None or not chain.is_continued_by(self, leaves, shapes):
            state, inputs = unwrap((state, inputs))
            types = trees.type_signature(state)
            if (types, shapes) not in self._scalar_dtypes:  # the first call shows the types of the result, or raises
                scalar, next_state = self._kernel.function(state, *inputs)
                if trees.type_signature(next_state) == types:  # the state of a compiled loop must keep its type
                    self._scalar_dtypes[types, shapes] = scalar.dtype
                return wrap((scalar, next_state))
            _, leaf_types = types
            scalar_type = (), self._scalar_dtypes[types, shapes]
            chain = CallChain(self, self._kernel, state, shapes, [scalar_type, *leaf_types])
            self._open[id(chain)] = chain
        scalar, *leaves = chain.add(inputs)
        if len(chain.calls) == MAX_CHAINED:
            self._run(chain)
        return scalar, jax.tree.unflatten(tree, leaves)

    def force(self, chain: CallChain) -> None:
        """Start a chain whose result is needed, and the oldest other chains on the remaining cores or devices."""
        self._run(chain)
        for other in list(itertools.islice(self._open.values(), self._num_at_once - 1)):
            self._run(other)

    def _run(self, chain: CallChain) -> None:
        self._open.pop(id(chain), None)
        chain.run()


class _ChainedCall(NamedTuple):
    """A deferred call: the inputs, and weak references to the scalar result and to the state's leaves."""

    inputs: Sequence[PyTree]
    scalar: weakref.ref[ChainedValue]
    state: list[weakref.ref[ChainedValue]]


class CallChain:
    """One rank's deferred calls; `types` has the shape and dtype of the scalar, then of each state leaf."""

    def __init__(
        self,
        owner: ChainScheduler,
        kernel: Kernel,
        state: PyTree,
        shapes: _InputShapes,
        types: Sequence[tuple[tuple[int, ...], DType]],
    ) -> None:
        self._owner = owner
        self._kernel = kernel
        self._state = state
        self._shapes = shapes
        self._types = types
        self._device = jax.config.jax_default_device  # type: ignore[attr-defined]
        self.calls: list[_ChainedCall] = []

    def is_continued_by(self, owner: ChainScheduler, leaves: Sequence[Leaf], shapes: _InputShapes) -> bool:
        """Return whether a call continues this chain, given the call's state leaves and input shapes."""
        last = [ref() for ref in self.calls[-1].state]
        is_alike = owner is self._owner and shapes == self._shapes and len(leaves) == len(last)
        return is_alike and all(map(operator.is_, leaves, last))

    def add(self, inputs: Sequence[PyTree]) -> list[ChainedValue]:
        """Defer a call; return handles for the scalar result and for the state's leaves."""
        results = [ChainedValue(self, *spec) for spec in self._types]
        scalar, *state = map(weakref.ref, results)
        self.calls.append(_ChainedCall([unwrap(snapshot_leaf(value)) for value in inputs], scalar, state))
        return results

    def force(self) -> None:
        """Compute the calls, because a result is needed."""
        self._owner.force(self)

    def run(self) -> None:
        """Compute the calls at once, but cut the chain wherever a state in between is still referenced."""
        start = 0
        for stop, call in enumerate(self.calls, 1):
            handles = [ref() for ref in call.state]
            is_referenced = any(handle is not None for handle in handles)
            if is_referenced or stop == len(self.calls):
                self._compute(self.calls[start:stop], handles)
                start = stop

    def _compute(self, calls: list[_ChainedCall], handles: list[ChainedValue | None]) -> None:
        """Compute consecutive calls; fill in the scalar results, and the `handles` of the last call's state."""
        assert self._kernel.chained is not None
        # Any rank may trigger this, so the device is the one that was the default when the chain began.
        with jax.default_device(self._device):
            scalars, self._state = self._kernel.chained(self._state, [call.inputs for call in calls])
        for index, call in enumerate(calls):
            scalar = call.scalar()
            if scalar is not None:
                scalar.set_array(scalars, index)
        for handle, array in zip(handles, jax.tree.leaves(self._state), strict=True):
            if handle is not None:
                handle.set_array(array)
