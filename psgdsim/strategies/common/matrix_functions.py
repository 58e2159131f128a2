"""Run a function of a matrix of updates, an aggregation or an attack: compiled if possible, and otherwise as Python."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from types import FunctionType
from typing import Any, Final, NamedTuple

from psgdsim.base import rng
from psgdsim.base.arrays.tensors import is_tensor, to_numpy
from psgdsim.base.arrays.trees import shape_struct
from psgdsim.base.errors import PsgdsimError, StrategyError, format_error
from psgdsim.base.lazy import jax, jnp, np
from psgdsim.base.output.log import logger
from psgdsim.base.randomness.factory_rng import seeded_if_imported
from psgdsim.base.state.serialiser import UnsavableValueError
from psgdsim.base.state.snapshots import ObjectSnapshotter
from psgdsim.base.types import Array, PyTree
from psgdsim.base.user_code.purity import PurityRule, find_impurity, traced_behaviour
from psgdsim.base.user_code.reach import ReachableState
from psgdsim.core.node import Kernel, Node
from psgdsim.core.task import Task
from psgdsim.strategies.common.ops import stack_updates, unravel_update

_KEEP_IN_ATTRIBUTES: Final = "write a class with __call__, and keep state in its attributes, as in self.velocity"


class MatrixFunction(NamedTuple):
    """A function from the rows of a matrix to one vector.

    Attributes:
        family: `aggregation` or `attack`.
        call: `(matrix, *arguments) -> vector`.
        kernel: `call` compiled, as `(trees, *arguments) -> tree`.
        user_code: the innermost function or callable object that `call` calls.
        trial_arguments: `(update) -> arguments` for a trial call.
    """

    family: str
    call: Callable[..., Any]
    kernel: Kernel
    user_code: Any
    trial_arguments: Callable[[PyTree], Sequence[Any]]


class MatrixFunctionRunner:
    """One server's calls of a `MatrixFunction`.

    The function runs as Python if jax cannot trace it, as with numpy, or if it has state or draws from a global
    generator. The attributes of a callable object are then its state, and the generators are seeded for each call.

    Args:
        like: an update, of which only the shapes are used.

    Attributes:
        state: the snapshot of the attributes; None if the function is compiled or has none.
    """

    def __init__(self, node: Node, task: Task, function: MatrixFunction, like: PyTree) -> None:
        self._node, self._seed, self._function = node, task.seed, function
        self._snapshots: ObjectSnapshotter | None = None
        self._is_traceable, self._is_compiled = True, True
        self._is_checked = False
        self.state: Any = None
        if ReachableState(function.user_code).has_user_code:
            self._snapshots = _snapshotter(function.user_code)
            self._try_compiling(like)
        if self._is_compiled:
            return
        if not task.model.facts.has_values:
            raise StrategyError(
                f"the {function.family} runs as Python: expected neither timed_as nor the model 'sized'"
            )
        logger.info(f"the {function.family} runs uncompiled, because jax cannot trace it, or it has state or draws")
        self.state = None if self._snapshots is None else self._snapshots.first
        self._python_kernel = Kernel(function.kernel.name, self._call_python)

    def _try_compiling(self, like: PyTree) -> None:
        def call(update: PyTree) -> Any:
            matrix = jnp.tile(stack_updates([update]), (self._node.world_size, 1))
            return self._function.call(matrix, *self._function.trial_arguments(update))

        shapes = jax.tree.map(lambda leaf: shape_struct(leaf.shape, leaf.dtype), like)
        traces = []

        def behaviour() -> Any:
            traces.append(traced_behaviour(call, shapes))
            return traces[-1]

        with seeded_if_imported(self._seed, "trial"):
            impurity = find_impurity(self._function.user_code, behaviour, is_compiled=True)
        self._is_traceable = bool(traces)
        self._is_compiled = self._is_traceable and impurity is None
        if not self._is_compiled:
            self._reset_attributes()

    async def __call__(self, updates: Sequence[PyTree], step: int, *arguments: Any) -> Any:
        """Return the function's result as an update; `step` selects the random numbers."""
        if self._is_compiled:
            return await self._node.compute(self._function.kernel, updates, *arguments)
        seed = np.uint32(rng.derive(self._seed, self._function.family, step) % 2**32)
        result, self.state = await self._node.compute(self._python_kernel, updates, self.state, seed, *arguments)
        return result

    def _call_python(self, updates: Sequence[PyTree], state: Any, seed: Array, *arguments: Any) -> tuple[PyTree, Any]:
        matrix = np.asarray(stack_updates(updates))
        call = partial(self._call_with_state, matrix, state, int(seed), arguments)
        if not self._is_checked:
            subject, harm = f"the {self._function.family}", "which a run can neither save nor repeat"
            draw_advice = f"draw from the global generators, as in np.random.rand(), or {_KEEP_IN_ATTRIBUTES}"
            PurityRule(subject, harm, _KEEP_IN_ATTRIBUTES, draw_advice).check(self._function.user_code, call)
            self._is_checked = True
        vector, state = call()
        if vector.shape != matrix.shape[1:]:
            family, expected = self._function.family, matrix.shape[1:]
            raise StrategyError(f"the {family}: expected it to return a vector of shape {expected}; got {vector.shape}")
        return unravel_update(jnp.asarray(vector), updates[0]), state

    def _call_with_state(self, matrix: np.ndarray, state: Any, seed: int, arguments: Sequence[Any]) -> tuple[Any, Any]:
        own_matrix = jnp.asarray(matrix) if self._is_traceable else matrix.copy()
        try:
            with seeded_if_imported(seed, self._function.family):
                if self._snapshots is not None:
                    self._snapshots.restore(np.asarray(state))
                result = self._function.call(own_matrix, *arguments)
            vector = np.array(to_numpy(result) if is_tensor(result) else result, matrix.dtype)
            return vector, None if self._snapshots is None else self._snapshots.take()
        except PsgdsimError:
            raise
        except Exception as error:  # user code may raise anything
            raise StrategyError(f"the {self._function.family} fails: {format_error(error)}") from error
        finally:
            self._reset_attributes()

    def _reset_attributes(self) -> None:
        """Leave the user's object as it was given, because a later run may start from it."""
        if self._snapshots is not None:
            self._snapshots.restore(self._snapshots.first)


def _snapshotter(user_code: Any) -> ObjectSnapshotter | None:
    """Return the snapshots of a callable object or of a method's object; None for a plain function."""
    owner = getattr(user_code, "__self__", user_code)
    is_function = isinstance(owner, FunctionType | partial | type) or hasattr(owner, "__wrapped__")
    if is_function or not hasattr(owner, "__dict__") or hasattr(owner, "__spec__"):
        return None
    try:
        return ObjectSnapshotter(owner)
    except UnsavableValueError:  # a pure object needs no snapshot, and any other is refused
        return None
