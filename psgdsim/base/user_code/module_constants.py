"""The settings and functions of the user's modules that some code uses, which a caller may have replaced."""

from __future__ import annotations

import inspect
import sys
from collections.abc import Iterable, Iterator
from types import FunctionType, ModuleType
from typing import Any, Final

from psgdsim.base.user_code.content_hash import class_attributes, content_digest
from psgdsim.base.user_code.functions import (
    bytecode_operands,
    code_names,
    instructions,
    nested_code,
    reached_user_modules,
)
from psgdsim.base.user_code.sources import is_library, is_users, top_level_name

_SETTING_TYPES: Final = (bool, int, float, str)


def module_constants(functions: Iterable[FunctionType]) -> dict[str, str]:
    """Return a short hash of each number, text, function and class of the user's modules that some functions use.

    The keys are `MODULE.NAME`, or `MODULE.NAME.FIELD` for an object that holds settings. Code that looks names up, as
    with `getattr`, may use all of a module's, and with `import_module`, those of all loaded modules. Variables and
    fields that the code assigns do not count, nor do those of a notebook, most of which are unrelated. PyTorch's
    default dtypes count too.
    """
    used: dict[str, Any] = {}
    assigned: set[str] = set()
    assigned_fields: set[str] = set()
    fields: dict[tuple[str, str], Any] = {}
    for function in functions:
        code = function.__code__
        assigned.update(_assigned_variables(function))
        if code.co_name not in ("__init__", "__post_init__"):
            assigned_fields.update(bytecode_operands(code, "STORE_ATTR"))
        for module, name, value in _used_variables(function):
            used[f"{module}.{name}"] = _constant_parts(value, module)
            fields |= {(f"{module}.{name}", key): item for key, item in _settings(value, code_names(code)).items()}
    used |= {f"{name}.{key}": [item] for (name, key), item in fields.items() if key not in assigned_fields}
    used |= _torch_defaults()
    return {name: content_digest(parts)[:12] for name, parts in sorted(used.items()) if parts and name not in assigned}


def _torch_defaults() -> dict[str, list[str]]:
    if (torch := sys.modules.get("torch")) is None:
        return {}
    return {
        "torch.get_default_dtype()": [str(torch.get_default_dtype())],
        "torch.get_autocast_dtype()": [str(torch.get_autocast_dtype(kind)) for kind in ("cpu", "cuda")],
    }


def _assigned_variables(function: FunctionType) -> Iterator[str]:
    """Yield `MODULE.NAME` for each global that a function assigns, also as `config.step = 1` or `config.step += 1`."""
    home = function.__globals__
    yield from (f"{home.get('__name__')}.{name}" for name in bytecode_operands(function.__code__, "STORE_GLOBAL"))
    yield from (f"torch.get_{name[4:]}()" for name in code_names(function.__code__) if name.startswith("set_"))
    by_last_name = {module.__name__.rpartition(".")[2]: module for module in reached_user_modules(function)}
    for code in nested_code(function.__code__):
        steps = instructions(code)
        for load, second, third in zip(steps, steps[1:], steps[2:], strict=False):
            if load.opname not in ("LOAD_GLOBAL", "LOAD_FAST", "LOAD_ATTR"):
                continue
            module = (home if load.opname == "LOAD_GLOBAL" else by_last_name).get(load.argval)
            if not isinstance(module, ModuleType):
                continue
            if second.opname == "STORE_ATTR":
                yield f"{module.__name__}.{second.argval}"
            elif (second.opname, third.opname) == ("COPY", "LOAD_ATTR"):
                yield f"{module.__name__}.{third.argval}"


def _settings(holder: Any, names: list[str]) -> dict[str, Any]:
    """Return the numbers and texts among the fields `names` of a namespace, or of the user's class or its object."""
    kind = holder if isinstance(holder, type) else type(holder)
    is_users_data = not is_library(kind.__module__) and (kind is holder or not callable(holder))
    if not (is_users_data or kind.__name__ in ("Namespace", "SimpleNamespace")):
        return {}
    values = {name: inspect.getattr_static(holder, name, None) for name in names}
    return {name: value for name, value in values.items() if type(value) in _SETTING_TYPES}


def _used_variables(function: FunctionType) -> Iterator[tuple[str, str, Any]]:
    """Yield the module, name and value of each variable of the user's modules that a function may use."""
    code, home = function.__code__, function.__globals__
    read = bytecode_operands(code, "LOAD_GLOBAL", "LOAD_NAME")
    spaces = [(home, list(home) if "globals" in read else read)]
    for space in map(vars, reached_user_modules(function)):
        spaces.append((space, list(space) if {"getattr", "vars"} & {*read} else code_names(code)))
    if {"import_module", "__import__"} & {*code_names(code)}:
        loaded = [module for name, module in list(sys.modules.items()) if not is_library(name)]
        spaces += [(vars(module), list(vars(module))) for module in loaded if isinstance(module, ModuleType)]
    for space, names in spaces:
        module = space.get("__name__", "")
        if is_users(top_level_name(module)):
            yield from ((module, name, space.get(name)) for name in names if name[:2] != "__")


def _constant_parts(value: Any, module: str) -> list[Any]:
    """Return a number or a text, or the code of a module's own function or class; else nothing."""
    if type(value) in _SETTING_TYPES:
        return [value]
    if isinstance(value, FunctionType):
        return [value.__code__, [part for part in value.__defaults__ or () if type(part) in _SETTING_TYPES]]
    members = class_attributes(value).values() if isinstance(value, type) and value.__module__ == module else ()
    return [member.__code__ for member in members if isinstance(member, FunctionType)]
