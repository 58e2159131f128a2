"""Serialize `worker.state` and its like to bytes, for saving and sending without pickle."""

from __future__ import annotations

import io
from collections import OrderedDict
from typing import Any

import msgspec

from psgdsim.base.errors import format_value
from psgdsim.base.lazy import np
from psgdsim.base.state.serialiser import TreeWriter, from_outline
from psgdsim.models.pytorch.server import ClientUpdate
from psgdsim.models.pytorch.tensors import torch


def pack_state(state: Any, name: str = "worker.state") -> np.ndarray:
    """Return a state as a vector of bytes, which is empty for an empty state; errors begin with `name`.

    Raises:
        ValueError: the state has a value that cannot be saved.
    """
    if not isinstance(state, dict):
        raise ValueError(f"{name}: expected a dict; got {format_value(state)}")
    if not state:
        return np.zeros(0, np.uint8)
    writer = _WorkerStateWriter()
    outline = writer.write(state, name)
    return np.frombuffer(msgspec.msgpack.encode([outline, [_encode_array(array) for array in writer.arrays]]), np.uint8)


def unpack_state(data: np.ndarray, device: Any = "cpu") -> dict[Any, Any]:
    """Return the state that `pack_state` was given; tensors that were on an accelerator go to `device`."""
    if not len(data):
        return {}
    plain, arrays = msgspec.msgpack.decode(np.ascontiguousarray(data).data)
    state: dict[Any, Any] = from_outline(plain, [_decode_array(device, *each) for each in arrays])
    return state


class _WorkerStateWriter(TreeWriter):
    """Also writes the types of tuples, which no initial state could supply."""

    def write(self, value: Any, path: str) -> Any:
        if type(value) is int and not -(2**63) <= value < 2**64:  # the range of msgpack
            return ["int", f"{value:x}"]
        if isinstance(value, torch.Size):
            return ["torch.Size", list(value)]
        if isinstance(value, tuple) and hasattr(value, "_fields"):
            return ["namedtuple", type(value).__name__, value._fields, super().write(value, path)]
        # A `state_dict` is a dict, as in a message.
        if type(value) is ClientUpdate or (type(value) is OrderedDict and hasattr(value, "_metadata")):
            value = dict(value)
        return super().write(value, path)

    def _is_array(self, value: Any) -> bool:
        if isinstance(value, np.ndarray | np.generic):
            return not value.dtype.hasobject
        return isinstance(value, torch.Tensor) and value.layout == torch.strided


def _encode_array(array: Any) -> list[Any]:
    """Return the contents of an array, and the metadata needed to restore the array."""
    if isinstance(array, torch.Tensor):
        data = array.detach().cpu().contiguous().reshape(-1).view(torch.uint8).numpy().data
        is_leaf = array.requires_grad and array.is_leaf
        return [data, "tensor", str(array.dtype).removeprefix("torch."), [*array.shape], array.is_cpu, is_leaf]
    file = io.BytesIO()
    np.save(file, array, allow_pickle=False)
    return [file.getbuffer(), "array" if isinstance(array, np.ndarray) else "number"]


def _decode_array(device: Any, data: bytes, kind: str, *about: Any) -> Any:
    if kind != "tensor":
        array = np.load(io.BytesIO(data), allow_pickle=False)
        return array if kind == "array" else array[()]
    dtype, shape, is_cpu, requires_grad = about
    tensor = torch.empty(shape, dtype=getattr(torch, dtype))
    tensor.reshape(-1).view(torch.uint8).numpy()[:] = np.frombuffer(data, np.uint8)
    return tensor.to("cpu" if is_cpu else device).requires_grad_(requires_grad)
