"""Let the simulation run ahead of gradients that PyTorch computes, so that those of different ranks overlap.

A compiled function with a callback returns only with its result. Such a gradient is therefore called in another thread,
and the program gets handles at once. Other kernels wait in the same way if they need its result. The functions and
their arguments are the same as one by one, and so are the bits.
"""

from __future__ import annotations

import threading
import weakref
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any, Final

import numpy as np

from psgdsim.base.errors import PsgdsimError, told
from psgdsim.base.lazy import jax
from psgdsim.core.node import Kernel
from psgdsim.sim.values.handles import Value, code_of
from psgdsim.sim.values.one_by_one import Known, OneByOne
from psgdsim.sim.values.shapes import Shapes
from psgdsim.sim.values.tracing import Traced

GRADIENTS_AHEAD: Final = 4
CALLS_AHEAD: Final = 64
"""The most unfinished gradients, and calls of any kind, per core; each keeps its arguments in memory."""


class Awaited(Value):
    """A result of a call that another thread makes."""

    __slots__ = ("__weakref__", "code", "dtype", "ended", "found", "shape")

    def __init__(self, like: Any, ended: Future[None]) -> None:
        self.shape, self.dtype, self.code = tuple(like.shape), like.dtype, code_of(tuple(like.shape), like.dtype)
        self.ended = ended
        self.found: Any = None

    @property
    def is_ready(self) -> bool:
        """Whether the call has returned."""
        return self.found is not None

    @property
    def array(self) -> Any:
        """The tensor; raises the call's error."""
        if self.found is None:
            self.ended.result()
        return self.found


class Ahead(OneByOne):
    """The values of the event-driven engine for a PyTorch model, with `num` gradients at a time."""

    def __init__(self, num: int) -> None:
        super().__init__()
        self._num, self._threads, self._shapes = num, ThreadPoolExecutor(num, "gradient"), Shapes()
        self._is_deferrable: dict[Traced, bool] = {}
        self._gradients: deque[Future[None]] = deque()
        self._calls: deque[Future[None]] = deque()
        config = jax.config
        self._has_own_settings = self._threads.submit(lambda: config.values).result() != config.values

    def _new_known(self, kernel: Kernel) -> Known:
        return _KnownAhead(kernel, weakref.proxy(self))

    def defer(self, kernel: Kernel, leaves: list[Any], tree: Any) -> tuple[list[Any], Any] | None:
        """Start a call, and return its handles and their structure; None if it is better made at once."""
        awaited = {leaf.ended for leaf in leaves if type(leaf) is Awaited and leaf.found is None}
        is_gradient = kernel.kind == "gradient"
        if not (is_gradient or awaited) or self._has_own_settings:
            return None
        if kernel.is_concurrent and sum(not each.done() for each in self._gradients) >= self._num:
            return None  # all cores are busy, and a collective's many small calls are cheaper in this thread
        traced = self._shapes.of(kernel, tree.unflatten(leaves))
        if traced is None or not self._returns_arrays(traced, leaves, tree):
            return None
        call = _Deferred(kernel, leaves, tree, traced)
        handles = call.handles()
        call.start(awaited, self._threads.submit)
        _hold_back(self._calls, call.ended, CALLS_AHEAD * self._num)
        if is_gradient:
            _hold_back(self._gradients, call.ended, GRADIENTS_AHEAD * self._num)
        return handles, traced.out_tree

    def _returns_arrays(self, traced: Traced, leaves: list[Any], tree: Any) -> bool:
        """Whether a call returns no plain numbers, which programs may use at once."""

        def examine(*arrays: Any) -> None:
            given = iter(arrays)
            result = traced.kernel.function(*tree.unflatten([next(given) if _is_array(x) else x for x in leaves]))
            self._is_deferrable[traced] = all(map(_is_array, jax.tree.leaves(result)))

        if traced not in self._is_deferrable:
            like: Any = jax.ShapeDtypeStruct
            jax.eval_shape(examine, *[like(leaf.shape, leaf.dtype) for leaf in leaves if _is_array(leaf)])
        return self._is_deferrable[traced]

    def close(self) -> None:
        """Drop the calls that have not begun, and wait for the others."""
        self._threads.shutdown(cancel_futures=True)


def wait_for(tree: Any) -> None:
    """Return when the values in a pytree have been computed, or raise their error."""
    for leaf in jax.tree.leaves(tree):
        if type(leaf) is Awaited:
            leaf.ended.result()


def are_ready(tree: Any) -> bool:
    """Return whether all values in a pytree have been computed."""
    return all(leaf.is_ready for leaf in jax.tree.leaves(tree) if isinstance(leaf, Value))


def _hold_back(unfinished: deque[Future[None]], new: Future[None], most: int) -> None:
    unfinished.append(new)
    while len(unfinished) > most:
        unfinished.popleft().result()


def _is_array(leaf: Any) -> bool:
    return hasattr(leaf, "dtype")


class _KnownAhead(Known):
    def __init__(self, kernel: Kernel, owner: Ahead) -> None:
        super().__init__(kernel)
        self._owner = owner

    def _run(self, leaves: list[Any], tree: Any) -> tuple[list[Any], Any]:
        return self._owner.defer(self._kernel, leaves, tree) or super()._run(leaves, tree)


class _Deferred:
    """A call that runs after the calls that it depends on; unreferenced results are dropped."""

    def __init__(self, kernel: Kernel, leaves: list[Any], tree: Any, traced: Traced) -> None:
        self._kernel, self._tree, self._likes = kernel, tree, traced.out_avals
        self._leaves = [leaf.copy() if type(leaf) is np.ndarray else leaf for leaf in leaves]
        self._results: list[weakref.ref[Awaited]] = []
        self.ended: Future[None] = Future()

    def handles(self) -> list[Awaited]:
        """Return the handles of the results."""
        handles = [Awaited(like, self.ended) for like in self._likes]
        self._results = list(map(weakref.ref, handles))
        return handles

    def start(self, awaited: set[Future[None]], submit: Callable[[Callable[[], None]], Any]) -> None:
        """Have the call made when some others have ended."""
        left, lock, waiting = [len(awaited) + 1], threading.Lock(), [self]

        def count(_: Any = None) -> None:
            with lock:
                left[0] -= 1
                if left[0]:
                    return
            try:
                submit(waiting.pop()._make)
            except RuntimeError:  # the run has ended
                return

        for each in awaited:
            each.add_done_callback(count)
        count()

    def _compute(self, arguments: tuple[Any, ...]) -> list[Any]:
        kernel = self._kernel
        result = kernel.on_host(*arguments) if kernel.is_concurrent and kernel.on_host else NotImplemented
        results = jax.tree.leaves(kernel.function(*arguments) if result is NotImplemented else result)
        if kernel.kind == "gradient":
            jax.block_until_ready(results[:1])  # type: ignore[no-untyped-call]
        for array in results:
            if type(array) is np.ndarray:
                array.flags.writeable = False  # `Node.read` returns it without a copy
        return results

    def _make(self) -> None:
        leaves, self._leaves = self._leaves, []
        try:
            arguments = self._tree.unflatten([leaf.array if isinstance(leaf, Value) else leaf for leaf in leaves])
            results = self._compute(arguments)
        except BaseException as error:  # it is raised where the result is needed, which may be in another rank
            self.ended.set_exception(error if isinstance(error, PsgdsimError) else PsgdsimError(told(error)))
            return
        for reference, array in zip(self._results, results, strict=True):
            if (handle := reference()) is not None:
                handle.found = array
        self.ended.set_result(None)
