"""The attributes of a Python object as one array of bytes, which programs can hold and save.

A snapshot has only data. Classes, functions and the like are stored as indices into a list of the constants that the
new object had, so loading a snapshot can neither import nor call anything else.
"""

from __future__ import annotations

import functools
import itertools
import sys
from collections import deque
from collections.abc import Iterator, Sequence
from logging import Logger
from types import MethodType, SimpleNamespace
from typing import Any, Final

import msgspec

from psgdsim.base.arrays.tensors import is_instance_lazy, is_tensor, tensor_copy, to_numpy
from psgdsim.base.lazy import jax, np
from psgdsim.base.randomness.generators import generator_state, is_global_generator
from psgdsim.base.state.containers import COLLECTIONS, CONTAINERS
from psgdsim.base.state.serialiser import KNOWN_CLASSES, StateReader, StateWriter, UnsavableValueError
from psgdsim.base.types import Array

_ATOMS: Final = (type(None), bool, float, str, bytes)
_GENERATORS: Final = (("numpy.random", "Generator"), ("numpy.random", "RandomState"), ("random", "Random"))
_BIT_GENERATORS: Final = ("MT19937", "PCG64", "PCG64DXSM", "Philox", "SFC64")


class ObjectSnapshotter:
    """Takes and restores the snapshots of one object.

    Args:
        root: the new object.
        shared: objects that `root` refers to, but that are not part of the state. Views of shared tensors are shared
            too.

    Attributes:
        first: the snapshot of the new object.
    """

    def __init__(self, root: object, shared: Sequence[object] = ()) -> None:
        self._root = root
        self._constants: list[Any] = [root, *shared]
        self.first = _SnapshotWriter(self._constants, is_new=True).snapshot(root)

    def take(self) -> Array:
        """Return the object's present state; raise `UnsavableValueError` for an attribute that cannot be saved."""
        return _SnapshotWriter(self._constants, is_new=False).snapshot(self._root)

    def restore(self, snapshot: Array) -> None:
        """Give the object new attributes, which share no memory with the snapshot."""
        attributes = _SnapshotReader(self._constants).read(msgspec.msgpack.decode(snapshot.data))
        vars(self._root).clear()
        vars(self._root).update(attributes)


class _SnapshotWriter(StateWriter):
    """Writes attributes with their arrays; a value that occurs again is written as a reference."""

    def __init__(self, constants: list[Any], *, is_new: bool) -> None:
        self._constants, self._is_new = constants, is_new
        self._places = {id(value): place for place, value in enumerate(constants)}
        self._shared_memory = {
            _storage_address(constant) for constant in constants if is_new and is_tensor(constant)
        } - {0}
        self._seen: dict[int, tuple[int, object]] = {}  # it holds each value, so that no other gets its id
        self._arrays: list[tuple[str, Any]] = []

    def snapshot(self, root: object) -> Array:
        data = msgspec.msgpack.encode(self.write(vars(root), "self", is_attributes=True))
        if len(self._arrays) > 1:
            self._check_separate()
        return np.frombuffer(data, np.uint8)

    def _check_separate(self) -> None:
        by_address = sorted(self._arrays, key=lambda named: (named[1].ctypes.data, named[0]))
        for (path, array), (other, neighbour) in itertools.pairwise(by_address):
            if np.shares_memory(array, neighbour):
                raise UnsavableValueError(
                    f"{other} shares memory with {path}; expected separate arrays: keep a copy of one"
                )

    def write(self, value: Any, path: str, *, is_attributes: bool = False) -> Any:  # noqa: PLR0911 - one per kind
        if type(value) in _ATOMS:
            return value
        if type(value) is int:
            return ["int", f"{value:x}"]  # a generator's state has more than 64 bits
        if id(value) in self._places:
            return ["constant", self._places[id(value)]]
        if (plain := self._write_immutable(value, path)) is not None:
            return plain
        if id(value) in self._seen:
            return ["again", self._seen[id(value)][0]]
        number = len(self._seen)
        self._seen[id(value)] = number, value
        if type(value) in CONTAINERS:
            return ["new", number, *self._write_container(type(value), value, path, is_attributes=is_attributes)]
        node = (
            self._write_array_node(value, path) or self._write_generator(value, path) or self._write_object(value, path)
        )
        return ["new", number, *node] if node else self._write_constant(value, path)

    def _write_factory(self, factory: Any, path: str, /) -> Any:
        is_constant = self._is_new or id(factory) in self._places
        if not is_constant and factory in KNOWN_CLASSES.values():
            return super()._write_factory(factory, path)
        return self.write(factory, path)

    def _write_immutable(self, value: Any, path: str) -> list[Any] | None:  # noqa: PLR0911 - one per kind
        kind = type(value)
        if kind in COLLECTIONS:
            return self._write_container(kind, value, path)
        if isinstance(value, tuple) and hasattr(value, "_fields"):
            return ["named", self.write(kind, path), self.write(tuple(value), path)]
        if kind in (slice, range):
            return [kind.__name__, self.write((value.start, value.stop, value.step), path)]
        if kind is MethodType:
            return ["method", self.write(value.__func__, path), self.write(value.__self__, path)]
        if isinstance(value, np.generic):
            return ["scalar", _write_array(np.asarray(value))]
        if isinstance(value, np.dtype):
            return ["dtype", _dtype_name(value)]
        if is_instance_lazy(value, "torch", "Size", "dtype", "device"):
            return [f"torch.{kind.__name__}", list(value) if isinstance(value, tuple) else str(value)]
        return None

    def _write_array_node(self, value: Any, path: str) -> list[Any] | None:
        if isinstance(value, jax.Array) and not jax.numpy.issubdtype(value.dtype, jax.dtypes.prng_key):
            return ["jax", _write_array(np.asarray(value))]
        is_own_tensor = is_tensor(value) and _storage_address(value) not in self._shared_memory
        if not (is_own_tensor or type(value) is np.ndarray):
            return None
        array = to_numpy(value) if is_tensor(value) else value
        if array.dtype.hasobject or array.dtype.names:
            raise UnsavableValueError(f"{path}: expected an array of numbers; got the dtype {array.dtype}")
        self._arrays.append((path, array))
        if array is value:
            return ["array", _write_array(array)]
        is_trained = value.is_leaf and value.requires_grad
        gradient = self.write(value.grad if is_trained else None, f"{path}.grad")
        is_parameter = is_instance_lazy(value, "torch.nn", "Parameter")
        return ["tensor", _write_array(array), str(value.device), is_parameter, is_trained, gradient]

    def _write_generator(self, value: Any, path: str) -> list[Any] | None:
        state = generator_state(value)
        if state is None or is_global_generator(value):
            return None
        if is_tensor(state):
            return ["torch.Generator", _write_array(to_numpy(state)), str(value.device)]
        kind = next(kind for module, kind in _GENERATORS if is_instance_lazy(value, module, kind))
        return [kind, self.write(state, path)]

    def _write_object(self, value: Any, path: str) -> list[Any] | None:
        kind: Any = type(value)
        is_plain = kind.__new__ is object.__new__ or kind is SimpleNamespace
        if not is_plain or not hasattr(value, "__dict__") or isinstance(value, Logger):
            return None
        return ["object", self.write(kind, path), self.write(vars(value), path, is_attributes=True)]

    def _write_constant(self, value: Any, path: str) -> list[Any]:
        name = (value if isinstance(value, type) else type(value)).__name__
        has_hidden_state = isinstance(value, Iterator | bytearray | list | deque | dict | set | np.ndarray)
        if has_hidden_state or not self._is_new:
            advice = "" if has_hidden_state else "; an object of another class must be created in __init__"
            raise UnsavableValueError(
                f"{path}: expected numbers, text, arrays, tensors, random generators, or containers of these, which a "
                f"checkpoint can hold; got a {name}{advice}"
            )
        self._places[id(value)] = len(self._constants)
        self._constants.append(value)
        return ["constant", self._places[id(value)]]


def _storage_address(tensor: Any) -> int:
    """Return the address of a tensor's storage, or 0 without storage."""
    return 0 if tensor.is_sparse else int(tensor.untyped_storage().data_ptr())


@functools.lru_cache  # numpy takes longer for a name than for the bytes of a small array
def _dtype_name(dtype: Any) -> str:
    return str(dtype.str if dtype.kind in "SU" else dtype.name)


def _write_array(array: Any) -> list[Any]:
    return [_dtype_name(array.dtype), array.shape, array.tobytes()]


def _read_array(written: list[Any]) -> Any:
    dtype, shape, data = written
    return np.frombuffer(bytearray(data), dtype).reshape(shape)


class _SnapshotReader(StateReader):
    """The inverse of `_SnapshotWriter`."""

    def __init__(self, constants: list[Any]) -> None:
        super().__init__()
        self._constants = constants
        self._seen: dict[int, Any] = {}

    def _read_value(self, node: list[Any]) -> Any:
        match node:
            case ["constant", place]:
                return self._constants[place]
            case ["again", number]:
                return self._seen[number]
            case ["new", number, *rest]:
                value = self._seen[number] = self._create_value(rest)
                self._fill_children(value, rest)
                return value
        return self._read_immutable(node)

    def _read_immutable(self, node: list[Any]) -> Any:  # noqa: PLR0911 - one per kind
        torch: Any = sys.modules.get("torch")
        match node:
            case ["named", kind, items]:
                return tuple.__new__(self.read(kind), self.read(items))
            case ["slice" | "range" as kind, bounds]:
                return (slice if kind == "slice" else range)(*self.read(bounds))
            case ["method", function, owner]:
                return MethodType(self.read(function), self.read(owner))
            case ["scalar", array]:
                return _read_array(array)[()]
            case ["dtype", name]:
                return np.dtype(name)
            case ["torch.device", name]:
                return torch.device(name)
            case ["torch.dtype", name]:
                return {str(dtype): dtype for dtype in vars(torch).values() if type(dtype) is torch.dtype}[name]
        return super()._create_value(node)

    def _create_value(self, node: list[Any]) -> Any:
        match node:
            case ["object", kind, _]:
                return (cls := self.read(kind)).__new__(cls)
            case ["array" | "jax" as kind, array]:
                return _read_array(array) if kind == "array" else jax.numpy.asarray(_read_array(array))
            case ["tensor", array, device, is_parameter, is_trained, _]:
                tensor = tensor_copy(_read_array(array)).to(device).requires_grad_(is_trained)
                return sys.modules["torch.nn"].Parameter(tensor, is_trained) if is_parameter else tensor
            case ["torch.Generator", state, device]:
                return sys.modules["torch"].Generator(device).set_state(tensor_copy(_read_array(state)))
            case ["Generator" | "RandomState" | "Random" as kind, state]:
                return _restore_generator(kind, self.read(state))
        return super()._create_value(node)

    def _fill_children(self, value: Any, node: list[Any]) -> None:
        if node[0] == "object":
            vars(value).update(self.read(node[-1]))
        elif node[0] == "tensor":
            value.grad = self.read(node[-1])
        else:
            super()._fill_children(value, node)


def _restore_generator(kind: str, state: Any) -> Any:
    if kind == "Random":
        generator = sys.modules["random"].Random(0)
        generator.setstate(state)
        return generator
    bits = {name: getattr(np.random, name) for name in _BIT_GENERATORS}[state["bit_generator"]](0)
    if kind == "Generator":
        bits.state = state
        return np.random.Generator(bits)
    generator = np.random.RandomState(bits)
    generator.set_state(state)
    return generator
