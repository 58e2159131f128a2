"""Conversions between arrays and PyTorch's tensors."""

from __future__ import annotations

import re
from types import SimpleNamespace
from typing import Any, Final

from psgdsim.base.errors import format_value
from psgdsim.base.lazy import LazyModule, np

torch: Any = LazyModule("torch")

Tensor = Any
Tensors = dict[str, Tensor]

SHARED_NBYTES: Final = 4 << 20
"""From this size, PyTorch shares jax's memory; smaller arrays are copied to guard against mutation."""

ALIGNMENT: Final = 64
"""The alignment of PyTorch's tensors [byte]; kernels may add in another order at other addresses."""


def to_tensor(array: Any) -> Tensor:
    """Return a copy of an array as a tensor; floats that numpy lacks become float32."""
    array = np.asarray(array)
    return torch.tensor(array.astype(np.float32) if array.dtype.kind == "V" else array)


def tensor_view(array: Any) -> Tensor:
    """Return a tensor that shares an array's memory; a tensor is returned unchanged."""
    if not isinstance(array, np.ndarray):
        return array
    if array.dtype.kind == "V":
        return tensor_view(array.view(np.int16)).view(torch.bfloat16)
    if not array.flags.writeable:  # PyTorch has no read-only tensors, and warns
        interface = array.__array_interface__
        array = np.asarray(
            SimpleNamespace(__array_interface__=interface | {"data": (interface["data"][0], False)}, base=array)
        )
    return torch.from_numpy(array)


def to_input_tensor(array: Any) -> Tensor:
    """Return an input of a `Call` as a tensor for a module."""
    tensor = tensor_view(array)
    is_writable = isinstance(array, np.ndarray) and array.flags.writeable
    is_shared = (is_writable or array.nbytes >= SHARED_NBYTES) and tensor.data_ptr() % ALIGNMENT == 0
    return tensor if is_shared else tensor.clone()


def channels_first(images: Tensor) -> Tensor:
    """Convert `(samples, height, width)` or `(samples, height, width, channels)` to PyTorch's layout."""
    moved = images[:, None] if images.ndim == 3 else images.permute(0, 3, 1, 2)
    # With one channel, `contiguous` would keep strides that convolutions take for channels-last.
    return moved.clone(memory_format=torch.contiguous_format)


def cast_like(tensor: Tensor, other: Tensor) -> Tensor:
    """Cast to the device and dtype of `other`; round for integers, as a mean of equal counters can fall short."""
    is_rounded = tensor.is_floating_point() and not other.is_floating_point()
    return (tensor.round() if is_rounded else tensor).to(other.device, other.dtype)


def to_scalar_tensor(function: str, name: Any, value: Any) -> Tensor:
    """Return a named number that a user's function has returned, as a tensor without axes.

    Raises:
        ValueError: the value is not a number, or the name is not a valid column name.
    """
    if not isinstance(name, str) or not re.fullmatch(r"[A-Za-z0-9_]+", name):
        raise ValueError(f"{function}: expected names of letters, digits and underscores; got {name!r}")
    if isinstance(value, int | float | np.number | np.ndarray):
        value = torch.tensor(np.asarray(value, float))
    if not isinstance(value, torch.Tensor) or value.numel() != 1:
        got = f"shape {tuple(value.shape)}; take its mean" if isinstance(value, torch.Tensor) else format_value(value)
        raise ValueError(f"{function}: expected one number for {name!r}; got {got}")
    return value.reshape(())
