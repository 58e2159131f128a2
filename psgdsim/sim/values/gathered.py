"""Short gradients of a PyTorch model wait until one is needed, and then all enter PyTorch together."""

from __future__ import annotations

from typing import Final

from psgdsim.base.lazy import jax
from psgdsim.base.types import Array
from psgdsim.core.node import Kernel
from psgdsim.models.host import PostponedArray, PostponedCalls
from psgdsim.sim.values.handles import Leaf, TreeDef, Value, leaf_array, leaf_handle, snapshot_leaf

MAX_GATHERED: Final = 128
"""The most calls that wait; each keeps its arguments in memory."""


class GatheredValue(Value):
    """A result of a call that is made together with others."""

    __slots__ = ("_output",)

    def __init__(self, output: PostponedArray) -> None:
        super().__init__(output.shape, output.dtype)
        self._output = output

    @property
    def is_ready(self) -> bool:
        """Whether the call has been made."""
        return self._output.calls.is_done

    @property
    def array(self) -> Array:
        """The tensor; raises the error of any of the calls."""
        return self._output.wait()


class GradientGatherer:
    """Postpones the calls of kernels that only hand on the results of a model's direct calls."""

    def __init__(self) -> None:
        self._calls = PostponedCalls()
        self._can_wait: dict[Kernel, bool] = {}

    def make_needed(self, leaves: list[Leaf]) -> None:
        """Make the calls that these arguments wait for, before another thread gets them."""
        if any(type(leaf) is GatheredValue and not leaf.is_ready for leaf in leaves):
            self._calls.make()

    def postpone(self, kernel: Kernel, leaves: list[Leaf], tree: TreeDef) -> tuple[list[Leaf], TreeDef] | None:
        """Return the handles and structure of a call's result; None if the call should be made in another way."""
        is_new = kernel not in self._can_wait
        if not (kernel.is_mapped if is_new else self._can_wait[kernel] and self._calls.are_short):
            return None
        if len(self._calls) >= MAX_GATHERED:
            self._calls.make()
        arguments = tree.unflatten([snapshot_leaf(leaf_array(leaf)) for leaf in leaves])
        self._calls = self._calls.still_open()
        try:
            with self._calls.collecting():
                results, result_tree = jax.tree_util.tree_flatten(kernel.function(*arguments))
        except Exception:  # it computes with a result; the other way reports any other error
            self._can_wait[kernel] = False
            return None
        self._can_wait[kernel] = any(type(leaf) is PostponedArray for leaf in results)
        return [
            GatheredValue(leaf) if type(leaf) is PostponedArray else leaf_handle(leaf) for leaf in results
        ], result_tree
