"""The passes over a device's memory that a traced function needs, with their operations and bytes.

The count is that of an ideal compiler, so it does not depend on the machine that counts. Element-wise operations and
changes of shape are fused into the pass that uses their result. Reductions, products, sorts, scatters and loops end a
pass: it reads the stored arrays that their inputs derive from, and stores their results.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable, Sequence
from typing import Any, Final, NamedTuple

from psgdsim.base.xla.jaxprs import multiplications_of

ON_CHIP: Final = 4096
"""Rows up to this length are sorted in one pass; longer ones take a pass per byte of their keys, as in a radix sort."""

_VIEWS: Final = frozenset({"reshape", "squeeze", "bitcast_convert_type", "copy", "slice", "dynamic_slice", "split"})
_SORTS: Final = ("sort", "top_k", "approx_top_k")
_PRODUCTS: Final = ("dot_general", "conv_general_dilated")
_FACTORINGS: Final = ("qr", "svd", "eigh", "lu", "cholesky", "triangular_solve", "geqrf", "householder_product")
_OTHER_PASSES: Final = ("reduce", "argm", "cum", "fft", "pure_callback")


class Pass(NamedTuple):
    """One launch on a device: its operations, and the bytes that it reads and writes."""

    operations: float
    nbytes: float


class _Array(NamedTuple):
    """A value: the bytes of each stored array that computing it reads, and whether it is in memory itself."""

    reads: dict[object, float]
    is_stored: bool = False


def passes(jaxpr: Any) -> Counter[Pass]:
    """Return how often a traced function makes each pass; a `while` loop counts once, a `cond` its longest branch."""
    from jax.interpreters.partial_eval import dce_jaxpr

    live, _ = dce_jaxpr(jaxpr, [True] * len(jaxpr.outvars))
    return _passes(live) if live.invars else Counter()  # a result that depends on no argument is a constant


def _passes(jaxpr: Any) -> Counter[Pass]:
    walk = _Walk()
    results = walk.through(jaxpr, [_stored(each) for each in jaxpr.invars])
    walk.store(jaxpr.outvars, results)
    return walk.found


class _Walk:
    def __init__(self) -> None:
        self.found: Counter[Pass] = Counter()
        self._operations = 0.0  # of the fused operations since the last pass

    def through(self, jaxpr: Any, arguments: Sequence[_Array]) -> list[_Array]:
        """Count the passes of a function, and return its results."""
        known = {id(each): _stored(each) for each in jaxpr.constvars}
        known |= zip(map(id, jaxpr.invars), arguments, strict=True)
        for equation in jaxpr.eqns:
            results = self._apply(equation, [known.get(id(each), _LITERAL) for each in equation.invars])
            known |= zip(map(id, equation.outvars), results, strict=True)
        return [known.get(id(each), _LITERAL) for each in jaxpr.outvars]

    def store(self, variables: Sequence[Any], arrays: Sequence[_Array]) -> None:
        """Count the pass that writes the given values, except values that are already in memory."""
        missing = [(variable, array) for variable, array in zip(variables, arrays, strict=False) if not array.is_stored]
        if missing:
            self._add(_read(array for _, array in missing) + _nbytes(variable for variable, _ in missing))

    def _add(self, nbytes: float) -> None:
        self.found[Pass(self._operations, nbytes)] += 1
        self._operations = 0.0

    def _apply(self, equation: Any, inputs: list[_Array]) -> list[_Array]:
        from jax.extend.core import jaxprs_in_params

        name, sources, results = equation.primitive.name, equation.invars, equation.outvars
        nested = list(jaxprs_in_params(equation.params))
        if name in _VIEWS:
            whole = _nbytes(sources[:1]) or 1
            return [_part(inputs[0], _nbytes([each]) / whole) for each in results]
        if name == "gather":
            self.store(sources[:1], inputs)
            return [_Array({**inputs[1].reads, object(): _nbytes(results)})]
        if name.startswith("scatter") or name == "dynamic_update_slice":  # in place
            self.store(sources[:1], inputs)
            self._add(_read(inputs[1:]) + (2 * _nbytes(sources[2:]) if name[0] == "s" else _nbytes(sources[1:2])))
        elif name in _SORTS + _PRODUCTS + _FACTORINGS or name.startswith(_OTHER_PASSES):
            self._operations += _operations(equation)
            self._add(_read(inputs) + _nbytes(results) + _further_bytes(equation))
        elif name in ("scan", "while", "cond") or len(nested) > 1:
            self.store(sources, inputs)
            bodies = [_passes(each) for each in nested]
            for body in [max(bodies, key=_total_bytes)] if name == "cond" else bodies:
                self.found.update({each: num * equation.params.get("length", 1) for each, num in body.items()})
        elif nested and len(nested[0].invars) == len(inputs):
            return self.through(nested[0], inputs)
        else:
            self._operations += sum(map(_size, results))
            reads = {key: nbytes for each in inputs for key, nbytes in each.reads.items()}
            return [_Array({object(): sum(reads.values())} if name == "concatenate" else reads)] * len(results)
        return [_stored(each) for each in results]


_LITERAL: Final = _Array({}, is_stored=True)


def _operations(equation: Any) -> float:
    """Return the operations of a product, a factorisation, a sort or a reduction."""
    name, size = equation.primitive.name, max(map(_size, equation.invars), default=0)
    if name in _PRODUCTS:
        return 2 * multiplications_of(equation)
    if name in _FACTORINGS:
        return 4 * size * int(min(equation.invars[0].aval.shape[-2:]))
    return size * math.log2(max(2, _row(equation))) if name in (*_SORTS, "fft") else size


def _further_bytes(equation: Any) -> float:
    """Return the bytes of a sort's or a selection's passes after the first; only a sort writes in each."""
    name = equation.primitive.name
    if name not in _SORTS or _row(equation) <= ON_CHIP:
        return 0
    return int(equation.invars[0].aval.dtype.itemsize - 1) * _nbytes(equation.invars) * (2 if name == "sort" else 1)


def _row(equation: Any) -> int:
    return int(equation.invars[0].aval.shape[equation.params.get("dimension", equation.params.get("axis", -1))])


def _stored(variable: Any) -> _Array:
    return _Array({object(): _nbytes([variable])}, is_stored=True)


def _part(array: _Array, share: float) -> _Array:
    return array if share == 1 else _Array({object(): share * _read([array])}, array.is_stored)


def _read(arrays: Iterable[_Array]) -> float:
    return sum({key: nbytes for each in arrays for key, nbytes in each.reads.items()}.values())


def _total_bytes(found: Counter[Pass]) -> float:
    return sum(each.nbytes * num for each, num in found.items())


def _size(variable: Any) -> int:
    return int(math.prod(getattr(variable.aval, "shape", ())))


def _nbytes(variables: Iterable[Any]) -> int:
    return sum(_size(each) * each.aval.dtype.itemsize for each in variables if hasattr(each.aval, "dtype"))
