"""The shapes of a kernel's result, found in a time that does not grow with the number of workers."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from psgdsim.base.types import PyTree
from psgdsim.core.collectives.base import JOIN
from psgdsim.core.node import Kernel
from psgdsim.sim.values import Value
from psgdsim.sim.values.shapes import BlankValue, ShapeBackend


def result_shapes(shapes: ShapeBackend, kernel: Kernel, arguments: tuple[Any, ...]) -> PyTree:
    """Return the shapes of a kernel's result."""
    if kernel.forwards is not None:
        return tuple(arguments[place] for place in kernel.forwards)
    if kernel is JOIN and all(isinstance(part, Value) and part.shape for part in arguments[0]):
        return _concat_shape(shapes, arguments[0])
    if kernel.is_weighted_sum or kernel.is_reduction:  # tracing thousands of terms would take minutes
        arguments = (arguments[0][:2], arguments[1][:2], *arguments[2:])
    result = shapes.call(kernel, arguments)
    return result if kernel.judge is None else result[0]


def _concat_shape(shapes: ShapeBackend, parts: Sequence[Value]) -> BlankValue:
    """Return the shape of a concatenation; one part of each shape is traced, because thousands would take seconds."""
    sample = shapes.call(JOIN, (list({part.code: part for part in parts}.values()),))
    return BlankValue((sum(part.shape[0] for part in parts), *sample.shape[1:]), sample.dtype)
