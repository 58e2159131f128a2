"""The names and variables that a Python function can reach."""

from __future__ import annotations

import dis
import functools
import importlib.util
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


@functools.lru_cache(maxsize=1024)
def instructions(code: CodeType) -> tuple[dis.Instruction, ...]:
    """Return the bytecode of one code object, which each hash and each probe of the user's code reads many times."""
    return tuple(dis.get_instructions(code))


def bytecode_operands(code: CodeType, *operations: str) -> list[str]:
    """Return the names that the bytecode `operations` use in a function and its nested functions."""
    steps = (step for inner in nested_code(code) for step in instructions(inner))
    return list(dict.fromkeys(step.argval for step in steps if step.opname in operations))


def reached_user_modules(function: FunctionType) -> list[ModuleType]:
    """Return the user's modules that a function reads or imports, and those that it names within them."""
    code = function.__code__
    read = map(function.__globals__.get, bytecode_operands(code, "LOAD_GLOBAL", "LOAD_NAME"))
    names = code_names(code)
    values = [*closure_values(function).values(), *read, *_imported_user_modules(function)]
    modules: list[ModuleType] = []
    for value in values:  # it grows, for `lab.config.RATE`
        if isinstance(value, ModuleType) and value not in modules and is_users(top_level_name(value.__name__)):
            modules.append(value)
            values.extend(map(vars(value).get, names))
    return modules


def _imported_user_modules(function: FunctionType) -> Iterator[ModuleType]:
    """Carry out a function's imports of the user's modules, so that calling it does not change its hash."""
    home = function.__globals__
    for code in nested_code(function.__code__):
        steps = [step for step in instructions(code) if step.opname != "EXTENDED_ARG"]
        for level, members, step in zip(steps, steps[1:], steps[2:], strict=False):
            if step.opname != "IMPORT_NAME":
                continue
            with suppress(Exception):  # the function will report it
                name = importlib.util.resolve_name("." * level.argval + step.argval, home.get("__package__"))
                if is_users(top_level_name(name)):
                    yield importlib.__import__(name, fromlist=members.argval or ())
