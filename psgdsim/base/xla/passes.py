"""The passes over a device's memory that a traced function needs, with the operations and bytes of each pass.

The count assumes an ideal compiler, and so does not depend on the machine that counts. Element-wise operations and
changes of shape are fused into the pass that uses the result. A reduction, product, sort, scatter or loop ends a
pass. The pass reads the stored arrays that this operation's inputs derive from, and stores the results.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable, Sequence
from typing import Any, Final, NamedTuple

from psgdsim.base.xla.jaxprs import count_multiplications

MAX_ON_CHIP_SORT: Final = 4096
"""Rows up to this length are sorted in one pass; longer rows take a pass per key byte, as in radix sort."""

_VIEWS: Final = frozenset({"reshape", "squeeze", "bitcast_convert_type", "copy", "slice", "dynamic_slice", "split"})
_SORTS: Final = ("sort", "top_k", "approx_top_k")
PRODUCTS: Final = ("dot_general", "conv_general_dilated")
_FACTORINGS: Final = ("qr", "svd", "eigh", "lu", "cholesky", "triangular_solve", "geqrf", "householder_product")
_OTHER_PASSES: Final = ("reduce", "argm", "cum", "fft", "pure_callback")


class MemoryPass(NamedTuple):
    """The operations, and the bytes read and written, of one launch on a device."""

    operations: float
    nbytes: float


class _TracedValue(NamedTuple):
    """The bytes read from each stored array to compute a value, and whether the value itself is stored."""

    reads: dict[object, float]
    is_stored: bool = False


def count_passes(jaxpr: Any) -> Counter[MemoryPass]:
    """Count each pass of a traced function; a `while` loop counts once, and a `cond` as the longest branch."""
    from jax.interpreters.partial_eval import dce_jaxpr

    live, _ = dce_jaxpr(jaxpr, [True] * len(jaxpr.outvars))
    return _count_live_passes(live) if live.invars else Counter()  # a result that depends on no argument is a constant


def _count_live_passes(jaxpr: Any) -> Counter[MemoryPass]:
    walk = _PassCounter()
    results = walk.visit(jaxpr, [_stored_value(var) for var in jaxpr.invars])
    walk.store(jaxpr.outvars, results)
    return walk.counts


class _PassCounter:
    def __init__(self) -> None:
        self.counts: Counter[MemoryPass] = Counter()
        self._operations = 0.0  # of the fused operations since the last pass

    def visit(self, jaxpr: Any, arguments: Sequence[_TracedValue]) -> list[_TracedValue]:
        """Count the passes of a function, and return the function's results."""
        known = {id(var): _stored_value(var) for var in jaxpr.constvars}
        known |= zip(map(id, jaxpr.invars), arguments, strict=True)
        for equation in jaxpr.eqns:
            results = self._visit_equation(equation, [known.get(id(var), _LITERAL) for var in equation.invars])
            known |= zip(map(id, equation.outvars), results, strict=True)
        return [known.get(id(var), _LITERAL) for var in jaxpr.outvars]

    def store(self, variables: Sequence[Any], arrays: Sequence[_TracedValue]) -> None:
        """Count the pass that writes the given values, except values that are already in memory."""
        missing = [(variable, array) for variable, array in zip(variables, arrays, strict=False) if not array.is_stored]
        if missing:
            self._end_pass(
                _bytes_read(array for _, array in missing) + _total_nbytes(variable for variable, _ in missing)
            )

    def _end_pass(self, nbytes: float) -> None:
        self.counts[MemoryPass(self._operations, nbytes)] += 1
        self._operations = 0.0

    def _visit_equation(self, equation: Any, inputs: list[_TracedValue]) -> list[_TracedValue]:
        from jax.extend.core import jaxprs_in_params

        name, sources, results = equation.primitive.name, equation.invars, equation.outvars
        nested = list(jaxprs_in_params(equation.params))
        if name in _VIEWS:
            whole = _total_nbytes(sources[:1]) or 1
            return [_partial_view(inputs[0], _total_nbytes([var]) / whole) for var in results]
        if name == "gather":
            self.store(sources[:1], inputs)
            return [_TracedValue({**inputs[1].reads, object(): _total_nbytes(results)})]
        if name.startswith("scatter") or name == "dynamic_update_slice":  # in place
            self.store(sources[:1], inputs)
            self._end_pass(
                _bytes_read(inputs[1:])
                + (2 * _total_nbytes(sources[2:]) if name[0] == "s" else _total_nbytes(sources[1:2]))
            )
        elif name in _SORTS + PRODUCTS + _FACTORINGS or name.startswith(_OTHER_PASSES):
            self._operations += _count_operations(equation)
            self._end_pass(_bytes_read(inputs) + _total_nbytes(results) + _extra_sort_bytes(equation))
        elif name in ("scan", "while", "cond") or len(nested) > 1:
            self.store(sources, inputs)
            bodies = [_count_live_passes(inner) for inner in nested]
            for body in [max(bodies, key=_total_bytes)] if name == "cond" else bodies:
                self.counts.update({launch: num * equation.params.get("length", 1) for launch, num in body.items()})
        elif nested and len(nested[0].invars) == len(inputs):
            return self.visit(nested[0], inputs)
        else:
            self._operations += sum(map(_num_elements, results))
            reads = {key: nbytes for array in inputs for key, nbytes in array.reads.items()}
            return [_TracedValue({object(): sum(reads.values())} if name == "concatenate" else reads)] * len(results)
        return [_stored_value(var) for var in results]


_LITERAL: Final = _TracedValue({}, is_stored=True)


def _count_operations(equation: Any) -> float:
    """Return the operations of a product, a factorisation, a sort or a reduction."""
    name, size = equation.primitive.name, max(map(_num_elements, equation.invars), default=0)
    if name in PRODUCTS:
        return 2 * count_multiplications(equation)
    if name in _FACTORINGS:
        return 4 * size * int(min(equation.invars[0].aval.shape[-2:]))
    return size * math.log2(max(2, _row_length(equation))) if name in (*_SORTS, "fft") else size


def _extra_sort_bytes(equation: Any) -> float:
    """Return the bytes of a sort's or a selection's passes after the first; only a sort writes in each."""
    name = equation.primitive.name
    if name not in _SORTS or _row_length(equation) <= MAX_ON_CHIP_SORT:
        return 0
    return (
        int(equation.invars[0].aval.dtype.itemsize - 1) * _total_nbytes(equation.invars) * (2 if name == "sort" else 1)
    )


def _row_length(equation: Any) -> int:
    return int(equation.invars[0].aval.shape[equation.params.get("dimension", equation.params.get("axis", -1))])


def _stored_value(variable: Any) -> _TracedValue:
    return _TracedValue({object(): _total_nbytes([variable])}, is_stored=True)


def _partial_view(array: _TracedValue, share: float) -> _TracedValue:
    return array if share == 1 else _TracedValue({object(): share * _bytes_read([array])}, array.is_stored)


def _bytes_read(arrays: Iterable[_TracedValue]) -> float:
    return sum({key: nbytes for array in arrays for key, nbytes in array.reads.items()}.values())


def _total_bytes(counts: Counter[MemoryPass]) -> float:
    return sum(launch.nbytes * num for launch, num in counts.items())


def _num_elements(variable: Any) -> int:
    return int(math.prod(getattr(variable.aval, "shape", ())))


def _total_nbytes(variables: Iterable[Any]) -> int:
    return sum(_num_elements(var) * var.aval.dtype.itemsize for var in variables if hasattr(var.aval, "dtype"))
