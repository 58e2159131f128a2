"""Convert arrays to flat tensors and back without copying; arrays on an accelerator use DLPack."""

from __future__ import annotations

import math
from typing import Any, Final, Literal, NamedTuple

from psgdsim.base.arrays.tensors import to_numpy
from psgdsim.base.lazy import jax, np
from psgdsim.base.state.copies import sent_tensor_class
from psgdsim.base.types import Array
from psgdsim.base.xla import host_arrays
from psgdsim.core.wire.layout import DTYPES, dtype_from_code
from psgdsim.models.pytorch.tensors import Tensor, tensor_view, torch
from psgdsim.real import fingerprint

SUMMED_AS: Final = {
    **{name: name for name in ("float16", "bfloat16", "float32", "float64", "int8", "uint8", "int32", "int64")},
    "uint32": "int32",
    "uint64": "int64",
}
"""Maps each summable dtype to a dtype that both backends add with the same bits. Others travel as bytes."""


class ArrayLayout(NamedTuple):
    """The metadata of an array.

    Attributes:
        dtype: the name of the dtype.
        shape: the array's shape.
        kind: whether the array is on an accelerator, stands for a user's tensor, or is any other array.
    """

    dtype: str
    shape: tuple[int, ...]
    kind: Literal["device", "tensor", "host"]

    @classmethod
    def from_array(cls, array: Array) -> ArrayLayout:
        """Return the layout of an array."""
        if isinstance(array, jax.Array) and not fingerprint.is_on_host():
            return cls(array.dtype.name, array.shape, "device")
        return cls(array.dtype.name, array.shape, "tensor" if type(array) is sent_tensor_class() else "host")

    @property
    def nbytes(self) -> int:
        """The size of the array [byte]."""
        return math.prod(self.shape) * int(_dtype_from_name(self.dtype).itemsize)

    @property
    def transport_dtype(self) -> str:
        """The dtype name of the array's flat tensor."""
        return SUMMED_AS.get(self.dtype, "uint8")


def flat_tensor(array: Array) -> Tensor:
    """Return a tensor `(n,)` in the memory of an array, even of a read-only one."""
    layout = ArrayLayout.from_array(array)
    if layout.kind == "device":
        return torch.from_dlpack(array.reshape(-1).view(_dtype_from_name(layout.transport_dtype)))
    numbers = np.ascontiguousarray(array, _dtype_from_name(layout.dtype))
    return tensor_view(numbers.reshape(-1).view(_dtype_from_name(layout.transport_dtype)))


def copy_to_device(flat: Tensor, device: str) -> Tensor:
    """Return a copy of a flat tensor; on the CPU in reused memory, because fresh pages can cost as much as a sum."""
    if device != "cpu" or not len(flat):
        return flat.to(device, copy=True)
    return tensor_view(host_arrays.empty_pooled(flat.nbytes)).view(flat.dtype).copy_(flat)


def tensor_to_array(flat: Tensor, layout: ArrayLayout) -> Array:
    """Return an array with the bits of a flat tensor, on jax's device if that is where both are."""
    flat = flat.contiguous().view(getattr(torch, layout.transport_dtype))
    if layout.kind == "device" and flat.device.type == _jax_device():
        return jax.dlpack.from_dlpack(_ensure_aligned(flat)).view(_dtype_from_name(layout.dtype)).reshape(layout.shape)
    array = to_numpy(flat).view(_dtype_from_name(layout.dtype)).reshape(layout.shape)
    return array.view(sent_tensor_class()) if layout.kind == "tensor" else array


def _ensure_aligned(flat: Tensor) -> Tensor:
    """Return a tensor, or a copy of a slice that XLA would refuse; jaxlib makes that copy only on the CPU."""
    return flat.clone() if flat.data_ptr() % host_arrays.ALIGNMENT else flat


def _jax_device() -> str:
    """Return PyTorch's name of the kind of device that jax computes on."""
    backend = fingerprint.jax_backend()
    return "cuda" if backend == "gpu" else backend


def _dtype_from_name(name: str) -> Any:
    return dtype_from_code(DTYPES.index(name))
