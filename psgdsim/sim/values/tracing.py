"""Trace a kernel once with jax to learn how it treats arguments of given shapes."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any

from psgdsim.base.lazy import jax
from psgdsim.core.node import Kernel
from psgdsim.sim.values.handles import Value

Leaves = Sequence[Any]


@dataclass(frozen=True, eq=False)
class Traced:
    """A kernel with the structure, shapes and dtypes of its arguments.

    Args:
        kernel: the traced kernel.
        out_tree: the structure of the result.
        out_avals: shape and dtype of each leaf of the result.
        dynamic: the indices of the argument leaves that are data on which the result depends.
        plain: the indices of the plain numbers that must be static during tracing.
        forwards: for each leaf of the result, the index of the data that it forwards, or None if it is computed.
        program: `(consts, data) -> leaves of the result`, traceable.
        consts: arrays that the kernel closes over.
        dtypes: the dtypes of the data.
        work_nbytes: the approximate working memory of the computation [byte].
        objective: for a gradient, the trace of the differentiated function on the same data. None for other kernels, or
            if the differentiated arguments do not come first.
    """

    kernel: Kernel
    out_tree: Any
    out_avals: tuple[Any, ...]
    dynamic: tuple[int, ...]
    plain: tuple[int, ...]
    forwards: tuple[int | None, ...]
    program: Callable[[Leaves, Leaves], list[Any]]
    consts: tuple[Any, ...]
    dtypes: tuple[Any, ...]
    work_nbytes: int
    objective: Traced | None = None

    @cached_property
    def nbytes(self) -> int:
        """The size of one result [byte]."""
        return sum(aval.size * aval.dtype.itemsize for aval in self.out_avals)


def trace(kernel: Kernel, tree: Any, leaves: Leaves) -> Traced | None:
    """Trace a kernel from its arguments' structure and leaves; only shapes and dtypes of arrays and values matter.

    Returns None if jax cannot trace the function, for example because it reads concrete values.
    """
    numbers = [i for i, leaf in enumerate(leaves) if _is_data(leaf) or isinstance(leaf, int | float)]
    objective = None if kernel.objective is None else trace(Kernel(kernel.name, kernel.objective), tree, leaves)
    for dynamic in (numbers, [i for i in numbers if _is_data(leaves[i])]):
        try:
            traced = _trace(kernel, tree, leaves, tuple(dynamic))
            return traced if objective is None else _with_objective(traced, objective)
        except _Untraceable:  # retry with static numbers
            continue
    return None


def _with_objective(traced: Traced, objective: Traced) -> Traced:
    """Attach the objective to a gradient's trace, if the gradient has the expected simple form."""
    [*values, _] = traced.out_avals[: len(objective.out_avals) + 1]
    gradients = traced.out_avals[len(values) :]
    fits = (
        len(values) == 1
        and objective.dynamic == traced.dynamic
        and list(traced.dtypes[: len(gradients)]) == [each.dtype for each in gradients]
        and objective.forwards == (None,)
        and set(traced.forwards) == {None}
    )
    return dataclasses.replace(traced, objective=objective) if fits else traced


class _Untraceable(Exception):
    """A kernel needs the contents of an argument that is traced."""


def _trace(kernel: Kernel, tree: Any, leaves: Leaves, dynamic: tuple[int, ...]) -> Traced:
    from jax.extend.core import ClosedJaxpr, jaxpr_as_fun

    def function(*data: Any) -> Any:
        filled = list(leaves)
        for i, leaf in zip(dynamic, data, strict=True):
            filled[i] = leaf
        return kernel.function(*tree.unflatten(filled))

    try:
        closed, shapes = jax.make_jaxpr(function, return_shape=True)(*[_example(leaves[i]) for i in dynamic])
    except Exception as error:  # a user's kernel may raise anything for a tracer; a real call reports any other error
        raise _Untraceable from error
    if not kernel.is_weighted_sum:
        _check_numbers(closed.jaxpr, [place for place, i in enumerate(dynamic) if not _is_data(leaves[i])])
    avals, out_tree = jax.tree.flatten(shapes)
    used = [place for place, is_used in enumerate(_used(closed.jaxpr)) if is_used]

    def program(consts: Leaves, data: Leaves) -> list[Any]:
        filled = [jax.numpy.zeros(aval.shape, aval.dtype) for aval in closed.in_avals]
        for place, leaf in zip(used, data, strict=True):
            filled[place] = leaf
        return jaxpr_as_fun(ClosedJaxpr(closed.jaxpr, consts))(*filled)  # type: ignore[no-any-return]

    forwarded = tuple(
        used.index(place) if place is not None and isinstance(leaves[dynamic[place]], Value) else None
        for place in forwards(closed.jaxpr)
    )
    return Traced(
        kernel=kernel,
        out_tree=out_tree,
        out_avals=tuple(avals),
        dynamic=tuple(dynamic[place] for place in used),
        plain=tuple(i for i, leaf in enumerate(leaves) if isinstance(leaf, int | float) and i not in dynamic),
        forwards=forwarded,
        program=program,
        consts=tuple(closed.consts),
        dtypes=tuple(closed.in_avals[place].dtype for place in used),
        work_nbytes=_work_nbytes(closed.jaxpr),
    )


def _check_numbers(jaxpr: Any, places: Leaves) -> None:
    """Raise unless plain numbers go directly to jitted functions, because Python's arithmetic differs from jax's."""
    numbers = {jaxpr.invars[place] for place in places}
    for equation in jaxpr.eqns:
        if equation.primitive.name not in ("jit", "pjit"):
            for var in equation.invars:
                if not hasattr(var, "val") and var in numbers:
                    raise _Untraceable


def _work_nbytes(jaxpr: Any) -> int:
    """Return the total size of all intermediate results, including those of nested jitted functions [byte]."""
    inner = [equation.params["jaxpr"].jaxpr for equation in jaxpr.eqns if equation.primitive.name in ("jit", "pjit")]
    outer = [equation for equation in jaxpr.eqns if equation.primitive.name not in ("jit", "pjit")]
    avals = [var.aval for equation in outer for var in equation.outvars if hasattr(var.aval, "dtype")]
    return int(sum(aval.size * aval.dtype.itemsize for aval in avals) + sum(map(_work_nbytes, inner)))


def _used(jaxpr: Any) -> list[bool]:
    """Return for each argument whether the result depends on it, following nested jitted functions."""
    from jax.extend.core import Literal

    live = {var for var in jaxpr.outvars if not isinstance(var, Literal)}
    for equation in reversed(jaxpr.eqns):
        if not (live & set(equation.outvars) or equation.effects):
            continue
        is_call = equation.primitive.name in ("jit", "pjit")
        flags = _used(equation.params["jaxpr"].jaxpr) if is_call else [True] * len(equation.invars)
        inputs = [var for var, is_used in zip(equation.invars, flags, strict=True) if is_used]
        live |= {var for var in inputs if not isinstance(var, Literal)}
    return [var in live for var in jaxpr.invars]


def forwards(jaxpr: Any) -> list[int | None]:
    """Return for each result the argument that it forwards, also through nested jits; None if it is computed."""
    from jax.extend.core import Literal

    known: dict[Any, int | None] = {var: i for i, var in enumerate(jaxpr.invars)}

    def find(var: Any) -> int | None:
        return None if isinstance(var, Literal) else known.get(var)

    for equation in jaxpr.eqns:
        if equation.primitive.name in ("jit", "pjit"):
            inner = forwards(equation.params["jaxpr"].jaxpr)
            for var, place in zip(equation.outvars, inner, strict=True):
                known[var] = None if place is None else find(equation.invars[place])
    return [find(var) for var in jaxpr.outvars]


def _is_data(leaf: Any) -> bool:
    """Whether a leaf is an array or a value, not a plain number or text."""
    return hasattr(leaf, "dtype")


def _example(leaf: Any) -> Any:
    return jax.ShapeDtypeStruct(leaf.shape, leaf.dtype) if _is_data(leaf) else leaf  # type: ignore[no-untyped-call]
