"""`worker.state` as bytes, so that it can be saved and sent without pickle."""

from __future__ import annotations

import io
from collections.abc import Mapping
from typing import Any

import msgspec

from psgdsim.base.errors import shown
from psgdsim.base.io.treedef import filled, outline
from psgdsim.base.lazy import np
from psgdsim.models.pytorch.tensors import torch

_KEPT = "tensors, numpy arrays, numbers and texts, also in dicts, lists and tuples"


def packed(state: Any) -> np.ndarray:
    """Return a state as a vector of bytes, which is empty for an empty state.

    Raises:
        ValueError: it has a value that cannot be saved.
    """
    if not isinstance(state, dict):
        raise ValueError(f"worker.state: expected a dict; got {shown(state)}")
    if not state:
        return np.zeros(0, np.uint8)
    _check(state, "worker.state")
    plain, arrays = outline(state)
    return np.frombuffer(msgspec.msgpack.encode([plain, [_described(each) for each in arrays]]), np.uint8)


def unpacked(data: np.ndarray, device: Any = "cpu") -> dict[Any, Any]:
    """Return the state that `packed` was given; tensors that were on an accelerator go to `device`."""
    if not len(data):
        return {}
    plain, arrays = msgspec.msgpack.decode(np.ascontiguousarray(data).data)
    state: dict[Any, Any] = filled(plain, [_restored(device, *each) for each in arrays])
    return state


def _check(value: Any, path: str) -> None:
    if isinstance(value, dict | list | tuple):
        for key, child in value.items() if isinstance(value, Mapping) else enumerate(value):
            _check(key, path)
            _check(child, f"{path}[{key!r}]")
    elif hasattr(value, "state_dict"):
        raise ValueError(
            f"{path}: expected {_KEPT}; got a {type(value).__name__}. Keep its state_dict(), and give that to "
            "load_state_dict in the next round"
        )
    elif not (type(value) in (bool, int, float, str, type(None)) or _is_array(value)):
        raise ValueError(f"{path}: expected {_KEPT}; got {shown(value)}")


def _is_array(value: Any) -> bool:
    if isinstance(value, np.ndarray | np.generic):
        return not value.dtype.hasobject
    return isinstance(value, torch.Tensor) and value.layout == torch.strided


def _described(array: Any) -> list[Any]:
    """Return the contents of an array, and what else is needed to restore it."""
    if isinstance(array, torch.Tensor):
        data = array.detach().cpu().contiguous().reshape(-1).view(torch.uint8).numpy().data
        is_leaf = array.requires_grad and array.is_leaf
        return [data, "tensor", str(array.dtype).removeprefix("torch."), [*array.shape], array.is_cpu, is_leaf]
    file = io.BytesIO()
    np.save(file, array, allow_pickle=False)
    return [file.getbuffer(), "array" if isinstance(array, np.ndarray) else "number"]


def _restored(device: Any, data: bytes, kind: str, *about: Any) -> Any:
    if kind != "tensor":
        array = np.load(io.BytesIO(data), allow_pickle=False)
        return array if kind == "array" else array[()]
    dtype, shape, is_cpu, requires_grad = about
    tensor = torch.empty(shape, dtype=getattr(torch, dtype))
    tensor.reshape(-1).view(torch.uint8).numpy()[:] = np.frombuffer(data, np.uint8)
    return tensor.to("cpu" if is_cpu else device).requires_grad_(requires_grad)
