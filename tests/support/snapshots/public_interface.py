"""Print the public names, signatures, flags and scenario keys, one per line.

After an intended change, run this script and redirect its output to `public_interface.txt` in this folder.
"""

from __future__ import annotations

import importlib
import inspect
import re
from collections.abc import Iterator
from types import ModuleType
from typing import Any

import typer
from pydantic import BaseModel

import psgdsim
from psgdsim.cli.app import app
from psgdsim.scenario.catalogue import ParameterRow, catalogue_rows, key_rows

SUBMODULES = (
    *psgdsim._MODULES,
    "errors",
    "real.launch",
    "testing.programs",
    "testing.schedules",
)


def format_signature(function: Any) -> str:
    """Return the parameters with their simple defaults; annotations are left out, because they name internal types."""
    parameters = []
    for parameter in inspect.signature(function).parameters.values():
        default = parameter.default
        if default is not parameter.empty and not isinstance(default, str | int | float | None):
            default = ...
        parameters.append(parameter.replace(annotation=parameter.empty, default=default))
    return str(inspect.Signature(parameters)).replace("Ellipsis", "...")


def class_members(cls: type) -> dict[str, Any]:
    """Return the public methods and attributes that psgdsim gives a class, including those set by its constructor."""
    members = {}
    for base in reversed(cls.__mro__):
        if not base.__module__.startswith("psgdsim."):
            continue
        constructor = getattr(vars(base).get("__init__"), "__code__", None)
        if constructor is not None and constructor.co_filename.endswith(".py"):
            members |= dict.fromkeys(re.findall(r"self\.(\w+)(?=[^(\n]* = )", inspect.getsource(constructor)))
        members |= dict.fromkeys(inspect.get_annotations(base)) | dict(vars(base))
    return {
        name: member for name, member in members.items() if not name.startswith("_") and name not in vars(BaseModel)
    }


def object_lines(name: str, value: Any) -> Iterator[str]:
    if isinstance(value, classmethod | staticmethod):
        value = value.__func__
    if inspect.isfunction(value):
        yield name + format_signature(value)
    elif inspect.isclass(value) and value.__module__.startswith("psgdsim."):
        has_constructor = inspect.isfunction(value.__init__) or issubclass(value, tuple)
        has_signature = has_constructor and not issubclass(value, BaseModel)
        yield name + format_signature(value) if has_signature else name
        for member_name, member in sorted(class_members(value).items()):
            yield from object_lines(f"{name}.{member_name}", member)
    else:
        yield name


def module_lines(module: ModuleType) -> Iterator[str]:
    for name in sorted(module.__all__):
        yield from object_lines(f"{module.__name__}.{name}", getattr(module, name))


def command_lines(name: str, command: Any) -> Iterator[str]:
    yield f"command {name}"
    for parameter in command.params:
        yield f"command {name} {', '.join(parameter.opts + parameter.secondary_opts)}"
    for subname, subcommand in sorted(getattr(command, "commands", {}).items()):
        yield from command_lines(f"{name} {subname}", subcommand)


def format_key(row: ParameterRow) -> str:
    return row.name if row.is_required else f"{row.name}={row.default!r}"


def interface_lines() -> Iterator[str]:
    yield from module_lines(psgdsim)
    for name in sorted(SUBMODULES):
        yield from module_lines(importlib.import_module(f"psgdsim.{name}"))
    yield from command_lines("psgdsim", typer.main.get_command(app))
    for row in key_rows():
        yield f"key {format_key(row)}"
    for part in catalogue_rows():
        yield f"part {part.family} {part.kind}({', '.join(map(format_key, part.parameters))})"


if __name__ == "__main__":
    print("\n".join(interface_lines()))
