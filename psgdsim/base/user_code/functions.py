"""The names and variables that a Python function can reach."""

from __future__ import annotations

import dis
import importlib
from collections.abc import Iterator
from contextlib import suppress
from types import CellType, CodeType, FunctionType, ModuleType
from typing import Any

from psgdsim.base.user_code.sources import is_users, top_level_name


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


def bytecode_operands(code: CodeType, *operations: str) -> list[str]:
    """Return the names that the bytecode `operations` use in a function and its nested functions."""
    instructions = (instruction for inner in nested_code(code) for instruction in dis.get_instructions(inner))
    return list(dict.fromkeys(instruction.argval for instruction in instructions if instruction.opname in operations))


def import_user_module(name: str) -> ModuleType | None:
    """Return a user's module that a function imports; calling the function must not change the hash."""
    with suppress(Exception):  # the function will report it
        return importlib.import_module(name) if is_users(top_level_name(name)) else None
    return None
