"""Inspect traced functions."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any


def equations(jaxpr: Any) -> Iterator[Any]:
    """Yield the operations of a traced function, those of its calls, loops and branches included."""
    from jax.extend.core import jaxprs_in_params

    for equation in jaxpr.eqns:
        nested = list(jaxprs_in_params(equation.params))
        if not nested:
            yield equation
        for inner in nested:
            yield from equations(inner)
