"""Codecs in numpy or PyTorch, with Python state, which run uncompiled.

Programs treat states as values that can be kept, shared among several peers, and saved. So a state is a snapshot
of the object's attributes, and a single object takes on each state for the time of a call.
"""

from __future__ import annotations

import sys
import zlib
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cached_property
from typing import Any, Final, Literal

from psgdsim.base.arrays import trees
from psgdsim.base.arrays.tensors import is_tensor, tensor_copy, to_numpy
from psgdsim.base.errors import CodecError, error_location
from psgdsim.base.lazy import jax, jnp, np
from psgdsim.base.randomness.factory_rng import seeded_if_imported
from psgdsim.base.state.serialiser import UnsavableValueError
from psgdsim.base.state.snapshots import ObjectSnapshotter
from psgdsim.base.types import Array, Key, Payload, PyTree
from psgdsim.base.user_code.origins import remembers_call
from psgdsim.base.user_code.reach import StatefulAdapter
from psgdsim.base.xla.host_arrays import fetch
from psgdsim.codecs.base import Codec
from psgdsim.codecs.in_numpy import taking_numpy

REQUIRED_METHODS: Final = "encode(self, update) and decode(self, payload, like)"

ON_HOST_ADVICE: Final = (
    f"to run it uncompiled, write a class with {REQUIRED_METHODS}, "
    "and return psgdsim.codecs.flat(psgdsim.codecs.on_host(MyCodec))"
)
"""The advice for a codec that cannot be compiled."""


@remembers_call
def on_host(make: Callable[[], Any], *, arrays: Literal["numpy", "torch"] = "numpy") -> Codec:
    """Create a codec from a class in numpy or PyTorch, which runs uncompiled and may keep state in its attributes.

    Each sender has its own object, and each receiver has one for each sender. The methods may change their arguments.
    The global generators of numpy, PyTorch (CPU) and Python are seeded anew for each message. All receivers of a
    message draw the same numbers in `decode`, and all objects draw the same in `__init__`.

    Attributes may hold numbers, text, arrays, tensors, seeded generators, and containers of these. Create other
    objects, such as a module and its optimizer, in `__init__`. Each call copies the attributes, so keep large
    constants in a global variable.

    Wire size: that of the payload, which may differ from message to message.

    Args:
        make: a class, or a function without arguments that returns a new object. The object's method `encode(update)`
            returns a payload: arrays, numbers and text, in dicts, lists and tuples. `decode(payload, like)` returns the
            update; `like` is zeros of the update's shapes.
        arrays: whether the methods get numpy arrays, or PyTorch's tensors on the CPU. The methods may return either.

    Raises:
        CodecError: `make` or `arrays` is not valid.

    Example:
        >>> class Positive:
        ...     def encode(self, update):
        ...         return np.flatnonzero(update > 0), update[update > 0]
        ...
        ...     def decode(self, payload, like):
        ...         like[payload[0]] = payload[1]
        ...         return like
        >>> from psgdsim.codecs import flat
        >>> flat(on_host(Positive)).is_on_host
        True
    """
    if not callable(make) or (hasattr(make, "encode") and not isinstance(make, type)):
        name = type(make).__name__
        raise CodecError(f"on_host: expected a class or a function; got a {name}: write on_host(lambda: {name}(...))")
    if arrays not in ("numpy", "torch"):
        raise CodecError(f"on_host: arrays: expected 'numpy' or 'torch'; got {arrays!r}")
    adapter = HostFunctions(make, is_torch=arrays == "torch")
    return taking_numpy(Codec(adapter.init, adapter.encode, adapter.decode, is_ragged=True, is_on_host=True))


class HostFunctions(StatefulAdapter):
    """An adapter that gives a user's numpy or PyTorch class the functions `init`, `encode` and `decode`."""

    def __init__(self, make: Callable[[], Any], *, is_torch: bool) -> None:
        self.make, self._is_torch = make, is_torch

    @cached_property
    def _instance_and_snapshots(self) -> tuple[Any, ObjectSnapshotter]:
        pairs = []
        for _ in range(2):
            # Both ends draw the same numbers.
            with jax.ensure_compile_time_eval(), _user_call_scope("__init__", seed=0):
                instance = self.make()
                if not all(hasattr(instance, name) for name in ("encode", "decode", "__dict__")):
                    raise CodecError(
                        f"expected an object with {REQUIRED_METHODS}, and without __slots__; got {instance!r:.60}"
                    )
                pairs.append((instance, ObjectSnapshotter(instance)))
        if pairs[0][0] is pairs[1][0] or not np.array_equal(pairs[0][1].first, pairs[1][1].first):
            raise CodecError(
                "on_host: expected a new and equal object each time, as in each process of a real run; if it creates "
                "a generator, give that a seed, or draw from the global ones, such as np.random.rand()"
            )
        return pairs[0]

    def init(self, _like: PyTree) -> Array:
        """Return the snapshot of a new object."""
        return self._instance_and_snapshots[1].first

    def encode(self, update: PyTree, state: Array, key: Key) -> tuple[Payload, Array]:
        """Encode an update, with generators that are seeded from the key."""
        update_copy = self._copy_for_user(update)
        key_data = key if type(key) is np.ndarray else _concrete_array(jax.random.key_data(key))
        seed = int.from_bytes(key_data.tobytes(), "little")
        return self._call("encode", state, seed, _to_wire_types, update_copy)

    def decode(self, payload: Payload, state: Array, like: PyTree) -> tuple[PyTree, Array]:
        """Decode a payload, with generators that are seeded from the payload's checksum."""
        zeros = jax.tree.map(lambda leaf: np.zeros(leaf.shape, leaf.dtype), like)
        args = self._copy_for_user((payload, zeros))
        update, state = self._call(
            "decode", state, _checksum(payload), lambda result: _conform_update(result, like), *args
        )
        is_in_numpy = all(type(leaf) is np.ndarray for leaf in jax.tree.leaves(like))
        return jax.tree.map(_read_only if is_in_numpy else jnp.asarray, update), state

    def _call(self, name: str, state: Array, seed: int, convert: Callable[[Any], Any], *args: Any) -> tuple[Any, Any]:
        (instance, snapshots), before = self._instance_and_snapshots, _concrete_array(state)
        with _user_call_scope(name, seed):
            snapshots.restore(before)
            return convert(getattr(instance, name)(*args)), snapshots.take()

    def _copy_for_user(self, tree: PyTree) -> Any:
        def copy_leaf(leaf: Any) -> Any:
            array = _concrete_array(leaf)
            return tensor_copy(array) if self._is_torch else np.array(array, order="C")

        return jax.tree.map(lambda leaf: copy_leaf(leaf) if hasattr(leaf, "dtype") else leaf, tree)


def _read_only(array: Array) -> Array:
    """Return an array that the receivers of a message can share."""
    array.flags.writeable = False
    return array


@contextmanager
def _user_call_scope(name: str, seed: int) -> Iterator[None]:
    """Run a user's method alone, with the same random numbers and rounding in every process.

    jax's arrays must have been read before: their computation may wait for the generators.
    """
    with seeded_if_imported(seed, "codec"), _one_torch_thread():
        try:
            yield
        except (CodecError, UnsavableValueError) as error:
            raise CodecError(f"{name}: {error}") from None
        except Exception as error:  # user code may raise anything
            message = f"{type(error).__name__}: {error}".splitlines()[0]
            raise CodecError(f"{name} fails: {message}{error_location(error)}") from error


@contextmanager
def _one_torch_thread() -> Iterator[None]:
    torch: Any = sys.modules.get("torch")
    if torch is None or (num_threads := torch.get_num_threads()) == 1:
        yield
        return
    torch.set_num_threads(1)
    try:
        yield
    finally:
        torch.set_num_threads(num_threads)


def _concrete_array(array: Array) -> Any:
    if isinstance(array, jax.core.Tracer):
        raise CodecError(
            "a codec on the host cannot be compiled; a codec that contains it must say so, as in "
            "Codec(init, encode, decode, is_on_host=inner.is_on_host), and call it outside jax.jit and jax.vmap"
        )
    return np.asarray(array)


def _checksum(payload: Payload) -> int:
    """Return a seed that all receivers of a message agree on."""
    crc = 0
    for leaf in jax.tree.leaves(payload):
        crc = zlib.crc32(np.asarray(leaf).tobytes(), crc)
    return crc


def _to_wire_types(value: Any) -> Payload:
    """Return a copy of a payload in the types of the wire format."""
    if value is None or type(value) in (bool, int, float, str):
        return value
    if isinstance(value, dict) and all(type(key) is str for key in value):
        return {key: _to_wire_types(value[key]) for key in sorted(value)}
    if isinstance(value, list | tuple):
        return (list if isinstance(value, list) else tuple)(map(_to_wire_types, value))
    if is_tensor(value):
        value = to_numpy(value)
    if isinstance(value, np.ndarray | np.generic | jax.Array) and value.dtype.kind not in "OSU":
        return np.array(value, order="C")
    advice = ": write np.frombuffer(data, np.uint8)" if isinstance(value, bytes | bytearray) else ""
    raise CodecError(
        "expected a payload of arrays, numbers and text, in lists, tuples and dicts with text as keys; "
        f"got a {type(value).__name__}, {value!r:.40}{advice}"
    )


def _conform_update(update: Any, like: PyTree) -> Any:
    """Return a copy of a decoded update in the dtypes of `like`; numpy often computes in float64."""
    if type(update) is type(like) is np.ndarray and update.shape == like.shape:  # the usual case needs no names
        return np.array(update, like.dtype)
    decoded = jax.tree.map(lambda leaf: np.asarray(to_numpy(leaf) if is_tensor(leaf) else leaf), update)
    actual, expected = ({name: list(leaf.shape) for name, leaf in trees.named_leaves(tree)} for tree in (decoded, like))
    if actual != expected:
        raise CodecError(f"expected an update with the shapes {expected}; got {actual}")
    arrays = dict(trees.named_leaves(decoded))
    return trees.map_named(lambda name, leaf: np.array(arrays[name], leaf.dtype), like)


def uncompiled(function: Callable[..., Any], *, in_numpy: bool = False) -> Callable[..., Any]:
    """Return a function of a codec that `is_on_host`, ready to be called in place of a compiled function.

    The codecs around and beside the host codec get jax arrays, as in compiled code. Arrays of 64
    bits stay numpy's, because jax would truncate them to 32 bits. `in_numpy` is for a codec that `takes_numpy`.
    """

    def convert(leaf: Any) -> Any:
        if isinstance(leaf, np.ndarray):
            stays = in_numpy or jax.dtypes.canonicalize_dtype(leaf.dtype) != leaf.dtype
            return leaf if stays else jax.device_put(leaf)
        if isinstance(leaf, jax.core.Tracer):
            raise CodecError("a codec on the host needs values; this strategy or engine has only shapes")
        return fetch(leaf) if in_numpy and isinstance(leaf, jax.Array) else leaf

    return lambda *arguments: function(*jax.tree.map(convert, arguments))
