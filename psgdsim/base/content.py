"""A hash of a Python object's code and values, which is the same in every process that makes an equal object."""

from __future__ import annotations

import dataclasses
import dis
import hashlib
import importlib
import inspect
import math
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from types import BuiltinFunctionType, CodeType, FunctionType, MethodType, ModuleType
from typing import Any, Final

from psgdsim.base.edits import is_users
from psgdsim.base.generators import is_global_generator
from psgdsim.base.lazy import np
from psgdsim.base.sources import top_of

MAX_NBYTES: Final = 2**30
"""Of a larger array, evenly spaced rows of about this size are hashed."""

_ATOMS: Final = frozenset({type(None), bool, int, float, complex, str, bytes})
_OF_THE_PROCESS: Final = frozenset({"Random", "RandomState", "Logger"})
"""Classes whose objects differ between processes: the generator behind `random.randint`, and a script's logger."""


def content_digest(root: object) -> str:
    """Return a hash of all that an object refers to: attributes, arrays, and the user's code with its globals.

    Functions and classes of installed libraries count by name. Files that the object reads do not count.

    Example:
        >>> def scale(factor):
        ...     return lambda x: factor * x
        >>> [content_digest(scale(factor)) == content_digest(scale(2)) for factor in (2, 3)]
        [True, False]
    """
    return _digest(root, _parts)


def factory_digest(factory: object) -> tuple[str, list[FunctionType]]:
    """Return a hash of a factory that has no file, and the user's functions that it refers to.

    This is stricter than `content_digest`, whose hashes are in stored runs and must not change. A notebook's variable
    counts only if the code reads it, and not because an attribute has its name. The names of arguments count, as do
    the attributes of functions and the user's modules that a function imports.
    """
    functions = []

    def parts_of(value: Any) -> list[Any]:
        if isinstance(value, FunctionType) and not is_library(value.__globals__.get("__name__", "")):
            functions.append(value)
            return _of_own_function(value)
        return _parts(value) + _details(value)

    return _digest(factory, parts_of), functions


def _digest(root: object, parts_of: Callable[[Any], list[Any]]) -> str:
    found, todo = hashlib.sha256(), [root]
    seen: dict[int, tuple[int, object]] = {}  # it holds each object, so that no other gets its id
    while todo:
        value = todo.pop()
        if type(value) in _ATOMS:
            found.update(f"{value:x},".encode() if type(value) is int else f"{value!a},".encode())
        elif id(value) in seen:
            found.update(f"@{seen[id(value)][0]},".encode())
        else:
            if type(value) not in (tuple, frozenset):  # whether equal constants are one object is up to Python
                seen[id(value)] = len(seen), value
            parts = parts_of(value)
            found.update(f"{type(value).__qualname__}({len(parts)}".encode())
            todo += parts
    return found.hexdigest()


def _parts(value: Any) -> list[Any]:
    """Return the values that determine an object; for one that does not reveal its state, its attributes."""
    with suppress(Exception):  # the object's own code may raise anything
        return _of_code(value) or _of_array(value) or _of_values(value)
    with suppress(Exception):
        return [type(value), dict(vars(value))]
    return []


def _of_code(value: Any) -> list[Any]:
    """Return the parts of a module, class or function, without the user's file names and lines; else nothing."""
    if isinstance(value, ModuleType | BuiltinFunctionType):
        return [value.__name__]
    if isinstance(value, CodeType):
        return [value.co_code, value.co_consts, value.co_names]
    if isinstance(value, type):
        return _of_class(value)
    if isinstance(value, FunctionType):
        return _of_function(value)
    if isinstance(value, property):
        return [value.fget]
    is_wrapper = isinstance(value, classmethod) or (callable(value) and not isinstance(value, MethodType))
    return _wrapped(value) if is_wrapper else []


def _wrapped(wrapper: Any) -> list[Any]:
    """Return the function that a wrapper holds, such as that of `jax.jit` without its cache; else nothing."""
    is_plain = inspect.unwrap(wrapper) is wrapper  # it raises for a proxy that makes up attributes without end
    return [] if is_plain else [wrapper.__wrapped__]


def _of_class(kind: type) -> list[Any]:
    if is_library(kind.__module__):
        return [kind.__module__, kind.__qualname__]
    defined = _as_defined(kind).items()
    own = [(name, each) for name, each in defined if isinstance(each, FunctionType) or name[:2] != "__"]
    return [kind.__qualname__, kind.__bases__, *own]


def _as_defined(kind: type) -> dict[str, Any]:
    """Return a class's attributes, without the wrapper that PyTorch gives an optimizer's `step` at its first use."""
    attributes = dict(vars(kind))
    step = attributes.get("step")
    original = _unhooked(step)
    if original is step:
        return attributes
    if any(_unhooked(vars(base).get("step")) is original for base in kind.__mro__[1:]):
        del attributes["step"]
    else:
        attributes["step"] = original
    return attributes


def _unhooked(step: Any) -> Any:
    is_hooked = isinstance(step, FunctionType) and "hooked" in vars(step)
    return getattr(step, "__wrapped__", step) if is_hooked else step


def _of_function(function: FunctionType) -> list[Any]:
    parts = [function.__qualname__, *_closure(function)]
    if is_library(function.__globals__.get("__name__", "")):
        return parts
    names = [name for name in dict.fromkeys(code_names(function.__code__)) if name[:2] != "__"]
    spaces = [function.__globals__]
    for space in spaces:  # it grows by the user's modules, for `nets.UNet`
        for value in (space[name] for name in names if name in space):
            parts.append(value)
            is_own = isinstance(value, ModuleType) and not is_library(value.__name__)
            if is_own and all(vars(value) is not each for each in spaces):
                spaces.append(vars(value))
    return [*parts, function.__code__, function.__defaults__, function.__kwdefaults__]


def _closure(function: FunctionType) -> Iterator[Any]:
    for cell in function.__closure__ or ():
        with suppress(ValueError):  # not assigned yet
            yield cell.cell_contents


def _of_own_function(function: FunctionType) -> list[Any]:
    """Return the parts of a user's function for `factory_digest`."""
    code, space = function.__code__, function.__globals__
    read = _operands(code, "LOAD_GLOBAL", "LOAD_NAME")
    values = [*_closure(function), *((name, space[name]) for name in read if name in space and name[:2] != "__")]
    modules = [*_closure(function), *map(space.get, read), *map(_imported, _operands(code, "IMPORT_NAME"))]
    values += _attributes(modules, list(dict.fromkeys(code_names(code))))
    return [*values, code, function.__defaults__, function.__kwdefaults__, dict(vars(function))]


def _operands(code: CodeType, *operations: str) -> list[str]:
    """Return the names that some operations use in a function and in those within it."""
    names = [each.argval for each in dis.get_instructions(code) if each.opname in operations]
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            names += _operands(constant, *operations)
    return list(dict.fromkeys(names))


def _imported(name: str) -> ModuleType | None:
    """Return a user's module that a function imports; the hash must be the same before and after its first call."""
    with suppress(Exception):  # the function will report it
        return importlib.import_module(name) if is_users(top_of(name)) else None
    return None


def _attributes(values: list[Any], names: list[str]) -> list[Any]:
    """Return the attributes with some names of the user's modules among some values, and of their submodules."""
    found, seen, todo = [], set(), list(values)
    while todo:
        module = todo.pop()
        if isinstance(module, ModuleType) and module not in seen and is_users(top_of(module.__name__)):
            seen.add(module)
            attributes = [vars(module)[name] for name in names if name in vars(module) and name[:2] != "__"]
            found += attributes
            todo += attributes
    return found


def _details(value: Any) -> list[Any]:
    """Return the parts that only `factory_digest` covers."""
    if isinstance(value, CodeType):
        return [value.co_varnames, value.co_freevars, value.co_exceptiontable]
    if type(value).__name__ in ("custom_jvp", "custom_vjp"):  # jax keeps the rules beside the wrapped function
        return [getattr(value, name, None) for name in ("jvp", "fwd", "bwd")]
    if type(value).__name__ in ("Random", "RandomState") and not is_global_generator(value):
        with suppress(Exception):
            return _state(value)
    return []


def code_names(code: CodeType) -> Iterator[str]:
    """Yield the names of globals and attributes in a function and in those within it."""
    yield from code.co_names
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from code_names(constant)


def _of_array(value: Any) -> list[Any]:
    """Return the parts of an array or a tensor; else nothing."""
    if isinstance(value, np.generic):
        return [value.tobytes()]
    if isinstance(value, np.ndarray) and value.dtype.hasobject:
        return [value.tolist()]
    if isinstance(value, np.ndarray):
        rows = np.ascontiguousarray(_rows(value)).reshape(-1).view(np.uint8)
        return [str(value.dtype), value.shape, hashlib.sha256(rows.data).digest()]
    if (torch := sys.modules.get("torch")) is not None and isinstance(value, torch.Tensor):
        flat = _rows(value.detach()).cpu().contiguous().reshape(-1).view(torch.uint8)
        return [str(value.dtype), tuple(value.shape), value.requires_grad, hashlib.sha256(flat.numpy()).digest()]
    return []


def _of_values(value: Any) -> list[Any]:
    kind = type(value)
    if kind in (list, tuple, dict):
        return list(value.items() if kind is dict else value)
    if isinstance(value, set | frozenset):  # the order of texts differs between processes
        return sorted(repr(each) for each in value if type(each) in (*_ATOMS, tuple))
    if dataclasses.is_dataclass(kind) and is_library(kind.__module__):  # without what it has cached
        return [kind, *(getattr(value, each.name) for each in dataclasses.fields(kind))]
    return [] if kind.__name__ in _OF_THE_PROCESS else _state(value)


def _rows(array: Any) -> Any:
    return array if array.nbytes <= MAX_NBYTES else array[:: math.ceil(array.nbytes / MAX_NBYTES)]


def _state(value: Any) -> list[Any]:
    """Return what `copy.copy` would make a copy from."""
    state = value.__reduce_ex__(4)
    return [state] if isinstance(state, str) else [list(each) if isinstance(each, Iterator) else each for each in state]


def is_library(module: str) -> bool:
    """Whether a module is part of psgdsim, of Python or of an installed package."""
    if module.partition(".")[0] in ("psgdsim", *sys.stdlib_module_names):
        return True
    found = None if module == "__main__" else sys.modules.get(module) or sys.modules.get(module.partition(".")[0])
    return found is not None and "-packages" in (vars(found).get("__file__") or "-packages")
