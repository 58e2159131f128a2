"""Trace a kernel once with jax to learn how it treats arguments of given shapes."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Hashable, Sequence
from dataclasses import dataclass
from functools import cached_property, partial
from typing import TYPE_CHECKING

from psgdsim.base.arrays.trees import array_nbytes
from psgdsim.base.lazy import jax
from psgdsim.base.types import Array, PyTree
from psgdsim.base.xla.jaxprs import (
    drop_literals,
    forwarded_arguments,
    has_effects,
    inner_jaxpr,
    structure_key,
    used_arguments,
)
from psgdsim.core.node import Kernel
from psgdsim.sim.values.handles import DType, Leaf, TreeDef, Value, is_array, replace_leaves

if TYPE_CHECKING:
    from jax.extend.core import Jaxpr, JaxprEqn

Leaves = Sequence[Leaf]


@dataclass(frozen=True, eq=False)
class TracedKernel:
    """A kernel with the structure, shapes and dtypes of its arguments.

    Args:
        kernel: the traced kernel.
        out_tree: the structure of the result.
        out_avals: shape and dtype of each leaf of the result.
        dynamic: the indices of the argument leaves that are data on which the result depends.
        static: the indices of the plain numbers that must be static during tracing.
        forwards: for each leaf of the result, the index of the forwarded data, or None if the leaf is computed.
        program: `(consts, data) -> leaves of the result`, traceable.
        consts: arrays that the kernel closes over.
        dtypes: the dtypes of the data.
        jaxpr: the traced function, without `consts`.
        work_nbytes: the approximate working memory of the computation [byte].
        objective: for a gradient, the trace of the differentiated function on the same data. None for other kernels, or
            if the differentiated arguments do not come first.
    """

    kernel: Kernel
    out_tree: TreeDef
    out_avals: tuple[jax.ShapeDtypeStruct, ...]
    dynamic: tuple[int, ...]
    static: tuple[int, ...]
    forwards: tuple[int | None, ...]
    program: Callable[[Leaves, Leaves], list[Array]]
    consts: tuple[Array, ...]
    dtypes: tuple[DType, ...]
    jaxpr: Jaxpr
    work_nbytes: int
    objective: TracedKernel | None = None

    @cached_property
    def nbytes(self) -> int:
        """The size of one result [byte]."""
        return sum(map(array_nbytes, self.out_avals))

    @cached_property
    def structure(self) -> Hashable:
        """A key that is equal only for traces whose programs compute the same, given the same `consts`."""
        return structure_key(self.jaxpr)

    @property
    def fingerprint(self) -> Hashable:
        """Like `structure`, but with the contents of `consts`."""
        from jax.extend.core import ClosedJaxpr

        return structure_key(ClosedJaxpr(self.jaxpr, self.consts))

    @property
    def has_effects(self) -> bool:
        """Whether the program calls back into Python, or has another effect."""
        return has_effects(self.jaxpr)


class TraceCache:
    """The traces of kernels; calls share one if their arguments have the same shapes and types."""

    def __init__(self) -> None:
        self._kernels: list[Kernel] = []  # kept alive so that their ids are not reused
        self._traced: dict[Hashable, TracedKernel | None] = {}

    def get(self, kernel: Kernel, tree: TreeDef, leaves: list[Leaf]) -> TracedKernel | None:
        """Return the trace of a call; None if the kernel needs concrete values."""
        key = id(kernel), tree, *[leaf.code if isinstance(leaf, Value) else _cache_key(leaf) for leaf in leaves]
        try:  # hashing a key takes time, so it is looked up once
            traced = self._traced[key]
        except KeyError:
            self._kernels.append(kernel)
            traced = self._traced[key] = trace_kernel(kernel, tree, leaves)
        if traced is not None and traced.static:  # the trace holds only for these values of its static numbers
            key = *key, *[leaves[i] for i in traced.static]
            if key not in self._traced:
                self._traced[key] = trace_kernel(kernel, tree, leaves)
            traced = self._traced[key]
        return traced


def trace_kernel(kernel: Kernel, tree: TreeDef, leaves: Leaves) -> TracedKernel | None:
    """Trace a kernel from the arguments' structure and leaves; only shapes and dtypes of arrays and values matter.

    Returns None if jax cannot trace the function, for example because it reads concrete values.
    """
    numbers = [i for i, leaf in enumerate(leaves) if is_array(leaf) or isinstance(leaf, int | float)]
    arrays = [i for i in numbers if is_array(leaves[i])]
    objective = None
    if kernel.objective is not None:
        objective = trace_kernel(Kernel(kernel.name, kernel.objective), tree, leaves)
    # One trace serves all values of the plain numbers if they can be traced too; otherwise they must be static.
    for dynamic in (numbers, arrays):
        try:
            traced = _trace_dynamic(kernel, tree, leaves, tuple(dynamic))
        except _UntraceableError:
            continue
        if objective is not None and _is_simple_gradient(traced, objective):
            return dataclasses.replace(traced, objective=objective)
        return traced
    return None


def _is_simple_gradient(traced: TracedKernel, objective: TracedKernel) -> bool:
    """Return whether a kernel computes one objective value, and the gradients of the first data leaves."""
    [*values, _] = traced.out_avals[: len(objective.out_avals) + 1]
    gradients = traced.out_avals[len(values) :]
    return (
        len(values) == 1
        and objective.dynamic == traced.dynamic
        and list(traced.dtypes[: len(gradients)]) == [aval.dtype for aval in gradients]
        and objective.forwards == (None,)
        and set(traced.forwards) == {None}
    )


class _UntraceableError(Exception):
    """A kernel needs the contents of an argument that is traced."""


def _trace_dynamic(kernel: Kernel, tree: TreeDef, leaves: Leaves, dynamic: tuple[int, ...]) -> TracedKernel:
    def function(*data: Array) -> PyTree:
        return kernel.function(*tree.unflatten(replace_leaves(leaves, dynamic, data)))

    try:
        examples = [_abstract_leaf(leaves[i]) for i in dynamic]
        closed, shapes = jax.make_jaxpr(function, return_shape=True)(*examples)
    except Exception as error:  # a user's kernel may raise anything for a tracer; a real call reports any other error
        raise _UntraceableError from error
    if not kernel.is_weighted_sum:
        _check_numbers(closed.jaxpr, [place for place, i in enumerate(dynamic) if not is_array(leaves[i])])
    avals, out_tree = jax.tree.flatten(shapes)
    used = [place for place, is_used in enumerate(used_arguments(closed.jaxpr)) if is_used]

    forwarded: list[int | None] = []
    for place in forwarded_arguments(closed.jaxpr):
        if place is not None and isinstance(leaves[dynamic[place]], Value):
            forwarded.append(used.index(place))
        else:
            forwarded.append(None)
    return TracedKernel(
        kernel=kernel,
        out_tree=out_tree,
        out_avals=tuple(avals),
        dynamic=tuple(dynamic[place] for place in used),
        static=tuple(i for i, leaf in enumerate(leaves) if isinstance(leaf, int | float) and i not in dynamic),
        forwards=tuple(forwarded),
        program=partial(_evaluate, closed.jaxpr, used),
        consts=tuple(closed.consts),
        dtypes=tuple(closed.in_avals[place].dtype for place in used),
        jaxpr=closed.jaxpr,
        work_nbytes=_work_nbytes(closed.jaxpr),
    )


def _evaluate(jaxpr: Jaxpr, used: Sequence[int], consts: Leaves, data: Leaves) -> list[Array]:
    """Run a traced function on the arguments that it uses; zeros stand in for the others."""
    from jax.extend.core import ClosedJaxpr, jaxpr_as_fun

    closed = ClosedJaxpr(jaxpr, consts)
    given = dict(zip(used, data, strict=True))
    filled = [
        given[place] if place in given else jax.numpy.zeros(aval.shape, aval.dtype)
        for place, aval in enumerate(closed.in_avals)
    ]
    return jaxpr_as_fun(closed)(*filled)  # type: ignore[no-any-return]


def _check_numbers(jaxpr: Jaxpr, places: Sequence[int]) -> None:
    """Raise unless plain numbers go directly to jitted functions, because Python's arithmetic differs from jax's."""
    numbers = {jaxpr.invars[place] for place in places}
    for equation in jaxpr.eqns:
        if inner_jaxpr(equation) is None and not numbers.isdisjoint(drop_literals(equation.invars)):
            raise _UntraceableError


def _work_nbytes(jaxpr: Jaxpr) -> int:
    """Return the total size of all intermediate results, also inside nested jitted functions [byte]."""
    total = 0
    for equation in jaxpr.eqns:
        inner = inner_jaxpr(equation)
        if inner is None:
            total += results_nbytes(equation)
        else:
            total += _work_nbytes(inner)
    return total


def results_nbytes(equation: JaxprEqn) -> int:
    """Return the size of the arrays that an operation returns [byte]."""
    return sum(array_nbytes(var.aval) for var in equation.outvars if hasattr(var.aval, "dtype"))


def _cache_key(leaf: Leaf) -> object:
    """Return the properties of a leaf, other than a handle, on which a trace depends."""
    if is_array(leaf):
        return leaf.shape, leaf.dtype
    if isinstance(leaf, int | float):
        return type(leaf)
    return leaf


def _abstract_leaf(leaf: Leaf) -> Leaf:
    """Return the shape and dtype of an array or a value, or a plain number unchanged."""
    if is_array(leaf):
        return jax.ShapeDtypeStruct(leaf.shape, leaf.dtype)  # type: ignore[no-untyped-call]
    return leaf
