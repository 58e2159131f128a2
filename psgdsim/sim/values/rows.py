"""Handles that represent one tensor per rank for many ranks."""

from __future__ import annotations

import weakref
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import numpy as np

from psgdsim.base.lazy import jax
from psgdsim.base.types import Array, Params
from psgdsim.base.xla.host_arrays import fetch
from psgdsim.core.metrics.mean_model import MeanModel, mean_of_stacks
from psgdsim.core.node import Kernel
from psgdsim.models.base import Model
from psgdsim.sim.values import processes
from psgdsim.sim.values.devices import take_rows
from psgdsim.sim.values.handles import Computed, Leaf, Value, leaf_array, to_numpy
from psgdsim.sim.values.tape.memory import TapedValue
from psgdsim.sim.values.tracing import TracedKernel


@dataclass(frozen=True)
class CollectiveKernel(Kernel):
    """The result of a collective, as a function of all ranks' values, which are stacked along a first axis.

    Args:
        is_shared: whether all ranks get the same result; otherwise the results are stacked, and shaped like the inputs.
    """

    is_shared: bool = True


class StackedValue(Value):
    """One tensor per rank for many ranks; `shape` is the shape of a single tensor.

    The tensors are a leaf of the result of `call`, which becomes None once the tensors are computed.
    """

    __slots__ = ("_numbers", "_run", "_stack", "call", "leaf")

    def __init__(
        self,
        run: Callable[[list[VectorizedCall]], object],
        aval: jax.ShapeDtypeStruct | Value,
        call: VectorizedCall | None,
        leaf: int,
    ) -> None:
        super().__init__(aval.shape, aval.dtype)
        self.call = call
        self.leaf = leaf
        self._run = run
        self._stack: Any = None
        self._numbers: Array = None

    def set_stack(self, stack: Value | None) -> None:
        """Store the handle of all tensors, stacked along the first axis; None if there are none."""
        self._stack = stack
        self.call = None

    def with_stack(self, stack: Value) -> StackedValue:
        """Return a handle of the same type with other tensors."""
        other = StackedValue(self._run, self, None, self.leaf)
        other.set_stack(stack)
        return other

    @property
    def is_blank(self) -> bool:
        """Whether the tensors are absent, being no longer needed by a resumed run."""
        return self.call is None and self._stack is None

    @property
    def is_taped(self) -> bool:
        """Whether the tensors have a place on a tape."""
        return type(self._stack) is TapedValue

    @property
    def is_ready(self) -> bool:
        """Whether the tensors have been computed, so that a read does not block."""
        if self.is_taped:
            return bool(self._stack.is_ready)
        return self._stack is not None and (type(self.array) is np.ndarray or bool(self.array.is_ready()))

    @property
    def stack(self) -> Any:
        """The handle of the stacked tensors of all ranks; their call is no longer deferred afterwards."""
        if self.call is not None:
            self._run([self.call])
        return self._stack

    @property
    def array(self) -> Array:
        """The stacked tensors of all ranks, computed on demand."""
        return leaf_array(self.stack)

    @property
    def numbers(self) -> Array:
        """The tensors of all ranks as a numpy array; cached, because the array is read for each rank."""
        if type(self.stack) is TapedValue:  # its rows are read singly, and change when the tape is played again
            return self._stack.numbers
        if self._numbers is None:
            self._numbers = fetch(self.array)
        return self._numbers


class RowValue(Value):
    """One rank's tensor within a `StackedValue`."""

    __slots__ = ("_index", "_rows")

    def __init__(self, rows: StackedValue, index: int) -> None:
        self._rows = rows
        self._index = index
        super().__init__(rows.shape, rows.dtype)

    @property
    def is_ready(self) -> bool:
        """Whether the tensor has been computed."""
        return self._rows.is_ready

    def on_tape(self) -> Value:
        """Return the tensor's own handle if it is on a tape, and otherwise this one."""
        stack = self._rows.stack
        return stack.row(self._index) if type(stack) is TapedValue else self

    @property
    def array(self) -> Array:
        """The tensor."""
        if (taped := self.on_tape()) is not self:
            return taped.array
        return take_rows(self._rows.array, self._index)

    @property
    def numbers(self) -> Array:
        """The contents as a numpy array."""
        if (taped := self.on_tape()) is not self:
            return taped.numbers
        if self.shape == () or not processes.is_distributed():  # the tensors of all ranks are fetched once
            return self._rows.numbers[self._index]
        return fetch(self.array)


class VectorizedCall:
    """A deferred call of a kernel by all ranks.

    Per-rank inputs are `StackedValue` or `PerRank`. `results` holds a weak reference to the handle of each leaf of the
    result, or None for a leaf that is a forwarded argument.
    """

    __slots__ = ("__weakref__", "inputs", "results", "traced")

    def __init__(self, traced: TracedKernel, inputs: list[Leaf]) -> None:
        self.traced = traced
        self.inputs = inputs
        self.results: list[weakref.ref[StackedValue] | None] = [None] * len(traced.out_avals)

    def pending_result(self, leaf: int) -> StackedValue | None:
        """Return the handle of a result leaf if it is still referenced and not yet computed."""
        result = self.results[leaf]
        if result is None:
            return None
        rows = result()
        if rows is None or rows.call is None:
            return None
        return rows


def select_row(leaf: Leaf, index: int) -> Leaf:
    """Return one rank's `RowValue` if the leaf is a `StackedValue`, otherwise the leaf itself."""
    return RowValue(leaf, index) if type(leaf) is StackedValue else leaf


def detach_row(leaf: Leaf) -> Leaf:
    """Return a `RowValue` as a tensor of its own, or its handle on a tape; return any other leaf unchanged."""
    if type(leaf) is not RowValue:
        return leaf
    taped = leaf.on_tape()
    return Computed(leaf.array) if taped is leaf else taped


def mean_of_rows(model: Model, stacked: Params) -> MeanModel:
    """Return the mean of all workers' versions of a model, without a loop over the workers."""
    leaves, structure = jax.tree.flatten(stacked)
    stacks = [
        leaf.numbers if type(leaf) is StackedValue else [to_numpy(leaf)]  # all workers share any other leaf
        for leaf in leaves
    ]
    return mean_of_stacks(model, structure, stacks)
