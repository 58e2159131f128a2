"""Inspect traced functions."""

from __future__ import annotations

import hashlib
import math
import weakref
from collections.abc import Hashable, Iterator, Sequence
from typing import TYPE_CHECKING, Any, Final

from psgdsim.base.lazy import jax, np

if TYPE_CHECKING:
    from jax.extend.core import Jaxpr, JaxprEqn, Literal, Var

_JIT_NAMES: Final = ("jit", "pjit")
"""The names that versions of jax give to the call of a jitted function."""

_CALL_NAMES: Final = (*_JIT_NAMES, "custom_jvp_call", "checkpoint", "remat2")
_KEEP_VALUES: Final = ("convert_element_type", "reshape", "squeeze", "copy")


def iter_equations(jaxpr: Any) -> Iterator[Any]:
    """Yield the operations of a traced function, descending into calls, loops and branches."""
    from jax.extend.core import jaxprs_in_params

    for equation in jaxpr.eqns:
        nested = list(jaxprs_in_params(equation.params))
        if not nested:
            yield equation
        for inner in nested:
            yield from iter_equations(inner)


def has_effects(jaxpr: Jaxpr) -> bool:
    """Return whether a traced function calls back into Python, or has another effect."""
    return any("callback" in equation.primitive.name or equation.effects for equation in iter_equations(jaxpr))


def structure_key(value: Any) -> Hashable:
    """Return a key of a jaxpr, or of a part of one, that is equal only for the same computation."""
    from jax.extend.core import ClosedJaxpr, Jaxpr

    if isinstance(value, Jaxpr):
        if value not in _STRUCTURE_KEYS:
            _STRUCTURE_KEYS[value] = _jaxpr_key(value)
        return _STRUCTURE_KEYS[value]
    if isinstance(value, ClosedJaxpr):
        return structure_key(value.jaxpr), *map(_array_key, value.consts)
    if type(value) in (list, tuple):
        return tuple(map(structure_key, value))
    return value if isinstance(value, Hashable) else object()


_STRUCTURE_KEYS: Final = weakref.WeakKeyDictionary[Any, Hashable]()


def _jaxpr_key(jaxpr: Jaxpr) -> Hashable:
    from jax.extend.core import Literal

    numbers: dict[Var, int] = {}

    def atom_key(atom: Var | Literal) -> Hashable:
        if isinstance(atom, Literal):
            return atom.aval, _array_key(atom.val)
        return atom.aval, numbers.setdefault(atom, len(numbers))

    def equation_key(equation: JaxprEqn) -> Hashable:
        settings = tuple((name, structure_key(setting)) for name, setting in equation.params.items())
        return equation.primitive, settings, *map(atom_key, (*equation.invars, *equation.outvars))

    inputs = tuple(map(atom_key, (*jaxpr.constvars, *jaxpr.invars)))
    return inputs, tuple(map(equation_key, jaxpr.eqns)), tuple(map(atom_key, jaxpr.outvars))


def _array_key(array: Any) -> Hashable:
    if isinstance(array, jax.Array) and jax.numpy.issubdtype(array.dtype, jax.dtypes.prng_key):
        array = jax.random.key_data(array)
    return hashlib.blake2b(np.asarray(array).tobytes()).digest()


def inner_jaxpr(equation: JaxprEqn) -> Jaxpr | None:
    """Return the jitted function that an equation calls; None for any other operation."""
    if equation.primitive.name not in _JIT_NAMES:
        return None
    jaxpr: Jaxpr = equation.params["jaxpr"].jaxpr
    return jaxpr


def drop_literals(atoms: Sequence[Var | Literal]) -> list[Var]:
    """Return the variables among operands; the others are literals, which cannot be hashed."""
    from jax.extend.core import Literal

    return [atom for atom in atoms if not isinstance(atom, Literal)]


def used_arguments(jaxpr: Jaxpr) -> list[bool]:
    """Return which arguments the result depends on, following nested jitted functions."""
    live = set(drop_literals(jaxpr.outvars))
    for equation in reversed(jaxpr.eqns):
        if live.isdisjoint(equation.outvars) and not equation.effects:
            continue
        inputs = equation.invars
        inner = inner_jaxpr(equation)
        if inner is not None:
            inputs = [var for var, is_used in zip(inputs, used_arguments(inner), strict=True) if is_used]
        live.update(drop_literals(inputs))
    return [var in live for var in jaxpr.invars]


def forwarded_arguments(jaxpr: Jaxpr) -> list[int | None]:
    """Return the argument that each result forwards, also through nested jits; None for a computed result."""
    from jax.extend.core import Literal

    origins: dict[Var, int | None] = {var: i for i, var in enumerate(jaxpr.invars)}

    def find(atom: Var | Literal) -> int | None:
        return None if isinstance(atom, Literal) else origins.get(atom)

    for equation in jaxpr.eqns:
        inner = inner_jaxpr(equation)
        if inner is None:
            continue
        for var, place in zip(equation.outvars, forwarded_arguments(inner), strict=True):
            if place is not None:
                origins[var] = find(equation.invars[place])
    return [find(var) for var in jaxpr.outvars]


def ends_in_probabilities(jaxpr: Jaxpr) -> bool:
    """Return whether a traced function's first result is a sigmoid, or like a softmax a quotient of exponentials."""
    jaxpr, last = _producer(jaxpr, jaxpr.outvars[0])
    if last is None:
        return False
    if last.primitive.name != "div":
        return last.primitive.name == "logistic"
    _, numerator = _producer(jaxpr, last.invars[0])
    return numerator is not None and numerator.primitive.name == "exp"


def _producer(jaxpr: Jaxpr, atom: Var | Literal) -> tuple[Jaxpr, JaxprEqn | None]:
    """Return the operation that computes a value, looking into calls and past casts, and the function that has it."""
    from jax.extend.core import jaxprs_in_params

    for equation in reversed(jaxpr.eqns):
        places = [place for place, var in enumerate(equation.outvars) if var is atom]
        if not places:
            continue
        if equation.primitive.name in _KEEP_VALUES:
            return _producer(jaxpr, equation.invars[0])
        if equation.primitive.name in _CALL_NAMES:
            inner = next(jaxprs_in_params(equation.params))
            return _producer(inner, inner.outvars[places[0]])
        return jaxpr, equation
    return jaxpr, None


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


def describe_jaxpr(value: Any) -> Any:
    """Return a jaxpr, or a part of a jaxpr, as nested tuples of text and bytes."""
    from jax.extend.core import Literal

    if hasattr(value, "eqns"):
        consts = getattr(value, "consts", ())
        value = getattr(value, "jaxpr", value)
        steps = [(eqn.primitive.name, eqn.invars, [*eqn.params.values()]) for eqn in value.eqns]
        return describe_jaxpr([consts, steps, value.outvars])
    if isinstance(value, list | tuple):
        return tuple(map(describe_jaxpr, value))
    if isinstance(value, Literal):
        return np.asarray(value.val).tobytes()
    if isinstance(value, jax.core.Tracer):
        return id(value)
    if isinstance(value, jax.Array) and jax.numpy.issubdtype(value.dtype, jax.dtypes.prng_key):
        value = jax.random.key_data(value)
    if hasattr(value, "__array__") and not isinstance(value, type):
        return np.asarray(value).tobytes()
    return repr(value) if isinstance(value, int | float | str) else str(getattr(value, "aval", ""))
