"""Run the simulation ahead of PyTorch's gradients, so that the gradients of different ranks overlap.

A compiled function with a callback blocks until the result is ready. Such a gradient is therefore called in another
thread, and the program gets handles at once. Kernels that need the gradient wait in the same way. The functions and
arguments are the same as in the eager backend, and so are the bits. Gradients that are too short to be worth another
thread are `gathered` instead.
"""

from __future__ import annotations

import contextlib
import threading
import weakref
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from typing import Final

from psgdsim.base.arrays.trees import shape_struct
from psgdsim.base.errors import PsgdsimError, format_error
from psgdsim.base.lazy import jax
from psgdsim.base.types import Array, PyTree
from psgdsim.core.node import Kernel, call_on_host
from psgdsim.sim.values.eager import EagerBackend, KernelCallCache, make_read_only
from psgdsim.sim.values.fork_pool import has_thread_local_config
from psgdsim.sim.values.gathered import GradientGatherer
from psgdsim.sim.values.handles import (
    Arguments,
    Leaf,
    TreeDef,
    Value,
    is_array,
    leaf_array,
    original_of,
    replace_leaves,
    snapshot_leaf,
)
from psgdsim.sim.values.shapes import ShapeBackend
from psgdsim.sim.values.tracing import TracedKernel

GRADIENTS_AHEAD: Final = 4
CALLS_AHEAD: Final = 64
"""The most unfinished gradients, and calls of any kind, per core; each keeps its arguments in memory."""


class FutureValue(Value):
    """A result of a call that another thread makes."""

    __slots__ = ("future", "result")

    def __init__(self, like: jax.ShapeDtypeStruct, future: Future[None]) -> None:
        super().__init__(like.shape, like.dtype)
        self.future = future
        self.result: Array = None

    @property
    def is_ready(self) -> bool:
        """Whether the call has returned."""
        return self.result is not None

    @property
    def array(self) -> Array:
        """The tensor; raises the call's error."""
        if self.result is None:
            self.future.result()
        return self.result


class AsyncTorchBackend(EagerBackend):
    """The event-driven engine's backend for a PyTorch model, which computes `num_threads` gradients at a time."""

    def __init__(self, num_threads: int) -> None:
        super().__init__()
        self.is_parallel = num_threads > 1
        self._num_threads = num_threads
        self._threads = ThreadPoolExecutor(num_threads, "gradient")
        self._shapes = ShapeBackend()
        self._gatherer = GradientGatherer()
        self._is_deferrable: dict[TracedKernel, bool] = {}
        self._gradients: deque[Future[None]] = deque()
        self._calls: deque[Future[None]] = deque()
        self._has_own_settings = has_thread_local_config()

    def _new_cache(self, kernel: Kernel) -> KernelCallCache:
        return _AsyncCallCache(kernel, weakref.proxy(self))

    def defer(self, kernel: Kernel, leaves: list[Leaf], tree: TreeDef) -> tuple[list[Leaf], TreeDef] | None:
        """Start a call, and return the result's handles and structure; None if the call is better made at once."""
        awaited = {leaf.future for leaf in leaves if type(leaf) is FutureValue and leaf.result is None}
        is_gradient = kernel.kind == "gradient"
        if not (is_gradient or awaited) or self._has_own_settings:
            return None
        if not awaited and (gathered := self._gatherer.postpone(kernel, leaves, tree)) is not None:
            return gathered
        if kernel.is_concurrent and self._are_all_busy:
            return None  # a collective's many small calls are cheaper in this thread
        traced = self._shapes.cached_trace(kernel, tree.unflatten(leaves))
        if traced is None or not self._returns_arrays(traced, leaves, tree):
            return None
        self._gatherer.make_needed(leaves)
        call = _AsyncCall(kernel, leaves, tree, traced)
        handles = call.handles()
        call.start(awaited, self._threads.submit)
        _limit_unfinished(self._calls, call.future, CALLS_AHEAD * self._num_threads)
        if is_gradient:
            _limit_unfinished(self._gradients, call.future, GRADIENTS_AHEAD * self._num_threads)
        return handles, traced.out_tree

    @property
    def _are_all_busy(self) -> bool:
        return sum(not future.done() for future in self._gradients) >= self._num_threads

    def _returns_arrays(self, traced: TracedKernel, leaves: list[Leaf], tree: TreeDef) -> bool:
        """Whether a call returns no plain numbers, which programs may use at once."""
        if traced in self._is_deferrable:
            return self._is_deferrable[traced]
        places = [place for place, leaf in enumerate(leaves) if is_array(leaf)]

        # The answer is taken inside the trace, because `eval_shape` reports plain numbers as arrays too.
        def examine(*arrays: Array) -> None:
            result = traced.kernel.function(*tree.unflatten(replace_leaves(leaves, places, arrays)))
            self._is_deferrable[traced] = all(map(is_array, jax.tree.leaves(result)))

        jax.eval_shape(examine, *[shape_struct(leaves[place].shape, leaves[place].dtype) for place in places])
        return self._is_deferrable[traced]

    def close(self) -> None:
        """Drop the calls that have not begun, and wait for the others."""
        self._threads.shutdown(cancel_futures=True)


def wait_for_values(tree: PyTree) -> None:
    """Wait until the values in a pytree have been computed; raise the error of a failed computation."""
    for leaf in map(original_of, jax.tree.leaves(tree)):
        if type(leaf) is FutureValue:
            leaf.future.result()


def _limit_unfinished(unfinished: deque[Future[None]], new: Future[None], limit: int) -> None:
    """Record a new call, and wait for the oldest ones until at most `limit` remain."""
    unfinished.append(new)
    while len(unfinished) > limit:
        unfinished.popleft().result()


class _AsyncCallCache(KernelCallCache):
    def __init__(self, kernel: Kernel, owner: AsyncTorchBackend) -> None:
        super().__init__(kernel)
        self._owner = owner

    def _run(self, leaves: list[Leaf], tree: TreeDef) -> tuple[list[Leaf], TreeDef]:
        return self._owner.defer(self._kernel, leaves, tree) or super()._run(leaves, tree)


class _AsyncCall:
    """A call that runs once all dependencies have ended; unreferenced results are dropped."""

    def __init__(self, kernel: Kernel, leaves: list[Leaf], tree: TreeDef, traced: TracedKernel) -> None:
        self._kernel = kernel
        self._tree = tree
        self._out_avals = traced.out_avals
        self._leaves = list(map(snapshot_leaf, leaves))
        self._results: list[weakref.ref[FutureValue]] = []
        self.future: Future[None] = Future()

    def handles(self) -> list[FutureValue]:
        """Return the handles of the results."""
        handles = [FutureValue(like, self.future) for like in self._out_avals]
        self._results = list(map(weakref.ref, handles))
        return handles

    def start(self, awaited: set[Future[None]], submit: Callable[[Callable[[], None]], object]) -> None:
        """Pass the call to `submit` once the `awaited` calls have ended."""
        # The extra count is this method's own, so the call also starts if nothing is awaited.
        num_left = len(awaited) + 1
        lock = threading.Lock()
        # A future keeps its callbacks after it ends. Popping the call from a list keeps them from holding it.
        waiting = [self]

        def count(_: Future[None] | None = None) -> None:
            nonlocal num_left
            with lock:
                num_left -= 1
                if num_left:
                    return
            with contextlib.suppress(RuntimeError):  # the run has ended
                submit(waiting.pop().run)

        for future in awaited:
            future.add_done_callback(count)
        count()

    def _compute(self, arguments: Arguments) -> list[Array]:
        kernel = self._kernel
        function = partial(call_on_host, kernel) if kernel.is_concurrent else kernel.function
        results = jax.tree.leaves(function(*arguments))
        if kernel.kind == "gradient":
            jax.block_until_ready(results[:1])  # type: ignore[no-untyped-call]
        make_read_only(results)
        return results

    def run(self) -> None:
        leaves = self._leaves
        self._leaves = []  # so that the arguments are freed with this frame
        try:
            arguments = self._tree.unflatten(list(map(leaf_array, leaves)))
            results = self._compute(arguments)
        except BaseException as error:  # it is raised where the result is needed, which may be in another rank
            if isinstance(error, PsgdsimError):
                self.future.set_exception(error)
            else:
                self.future.set_exception(PsgdsimError(format_error(error)))
            return
        for reference, array in zip(self._results, results, strict=True):
            handle = reference()
            if handle is not None:
                handle.result = array
        self.future.set_result(None)
