"""Values with only shapes, which let a simulation compute its timing without any arithmetic."""

from __future__ import annotations

from psgdsim.base.errors import ProgramError
from psgdsim.base.lazy import jax
from psgdsim.base.types import Array, PyTree
from psgdsim.core.node import Kernel
from psgdsim.sim.values.eager import call_per_element
from psgdsim.sim.values.handles import Arguments, Value
from psgdsim.sim.values.tracing import TraceCache, TracedKernel


class BlankValue(Value):
    """A tensor without contents."""

    __slots__ = ()

    @property
    def is_ready(self) -> bool:
        """False."""
        return False

    @property
    def array(self) -> Array:
        """Raise, because there are no contents."""
        raise ProgramError(f"a tensor of {self.dtype}{list(self.shape)} has a shape, but no numbers")


class ShapeBackend:
    """A backend that infers only the shapes and dtypes of results."""

    def __init__(self) -> None:
        self._traces = TraceCache()

    def call(self, kernel: Kernel, arguments: Arguments) -> PyTree:
        """Return the result of a kernel, a pytree of blank values; fail if the shapes depend on numbers."""
        return call_per_element(self._call, kernel, arguments)

    def read(self, value: PyTree) -> PyTree:  # noqa: ARG002 - no value can be read
        """Raise, because there are no contents to read."""
        raise ProgramError("the strategy reads values, but a model such as 'sized' has none: use one with values")

    def _call(self, kernel: Kernel, arguments: Arguments) -> PyTree:
        traced = self.cached_trace(kernel, arguments)
        if traced is None:
            raise ProgramError(f"the result of {kernel.name!r} depends on numbers, but this is a run without values")
        return blank_result(traced)

    def cached_trace(self, kernel: Kernel, arguments: Arguments) -> TracedKernel | None:
        """Return the cached trace of a call; None if the kernel needs concrete values."""
        leaves, tree = jax.tree.flatten(arguments)
        return self._traces.get(kernel, tree, leaves)


def blank_result(traced: TracedKernel) -> PyTree:
    """Return the result of a traced call as handles without numbers."""
    return traced.out_tree.unflatten([BlankValue(tuple(aval.shape), aval.dtype) for aval in traced.out_avals])
