"""The names and variables that a Python function can reach."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from types import CellType, CodeType, FunctionType
from typing import Any


def nested_code(code: CodeType) -> Iterator[CodeType]:
    """Yield a code object, and then the code objects of all nested functions and classes."""
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from nested_code(constant)


def code_names(code: CodeType) -> list[str]:
    """Return the distinct names of globals and attributes in `nested_code` that do not begin with `__`."""
    names = (name for inner in nested_code(code) for name in inner.co_names if not name.startswith("__"))
    return list(dict.fromkeys(names))


def closure_cells(function: FunctionType) -> list[tuple[str, CellType]]:
    """Return the name and the cell of each variable in a function's closure."""
    return list(zip(function.__code__.co_freevars, function.__closure__ or (), strict=True))


def closure_values(function: FunctionType) -> dict[str, Any]:
    """Return the variables in a function's closure that have been assigned."""
    values = {}
    for name, cell in closure_cells(function):
        with suppress(ValueError):
            values[name] = cell.cell_contents
    return values
