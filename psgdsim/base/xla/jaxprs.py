"""Inspect traced functions."""

from __future__ import annotations

import math
from collections.abc import Iterator
from typing import Any


def iter_equations(jaxpr: Any) -> Iterator[Any]:
    """Yield the operations of a traced function, descending into calls, loops and branches."""
    from jax.extend.core import jaxprs_in_params

    for equation in jaxpr.eqns:
        nested = list(jaxprs_in_params(equation.params))
        if not nested:
            yield equation
        for inner in nested:
            yield from iter_equations(inner)


def multiplications_by_arg(jaxpr: Any, sizes: list[int]) -> dict[int, int]:
    """Return the multiplications in which a function's first arguments meet the others, in the order of first use.

    Operations on the first arguments alone, such as casts, are not counted. Several first arguments that meet the
    others in one operation share the multiplications by size.

    Args:
        jaxpr: the traced function, such as a loss of parameters and a batch.
        sizes: the number of values in each of the first arguments.

    Returns:
        The number of multiplications by argument index, for each of the first arguments that is used.
    """
    origins = {id(variable): {i} for i, variable in enumerate(jaxpr.invars[: len(sizes)])}
    data_dependent = {id(variable) for variable in jaxpr.invars[len(sizes) :]}
    work: dict[int, int] = {}
    for equation in jaxpr.eqns:
        used = set[int]().union(*(origins.get(id(variable), ()) for variable in equation.invars))
        if data_dependent.isdisjoint(map(id, equation.invars)):
            origins |= {id(variable): used for variable in equation.outvars}
            continue
        data_dependent.update(map(id, equation.outvars))
        total = sum(map(count_multiplications, iter_equations(jaxpr.replace(eqns=[equation])))) if used else 0
        for i in sorted(used):
            work[i] = work.get(i, 0) + total * sizes[i] // max(1, sum(sizes[j] for j in used))
    return work


def count_multiplications(equation: Any) -> int:
    """Return the multiplications of a product or a convolution; any other operation counts one per result."""
    results = sum(math.prod(getattr(variable.aval, "shape", ())) for variable in equation.outvars)
    axes = equation.params.get("dimension_numbers")
    if equation.primitive.name == "dot_general":
        return results * math.prod(equation.invars[0].aval.shape[axis] for axis in axes[0][0])
    if equation.primitive.name == "conv_general_dilated":
        return results * math.prod(equation.invars[1].aval.shape[axis] for axis in axes.rhs_spec[1:])
    return results
