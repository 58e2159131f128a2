"""Recognize PyTorch's tensors without importing it, and convert them to numpy's arrays and back, bit for bit."""

from __future__ import annotations

import sys
from importlib import import_module
from typing import Any, Final

from psgdsim.base.lazy import np
from psgdsim.base.types import Array

_NOT_IN_NUMPY: Final = ("bfloat", "float8")
"""The dtypes that come from ml_dtypes, which PyTorch does not convert."""


def is_instance_lazy(value: object, module: str, *class_names: str) -> bool:
    """Return whether a value is an instance of the named classes of a module, without importing it."""
    imported = sys.modules.get(module)
    return imported is not None and isinstance(value, tuple(getattr(imported, name) for name in class_names))


def is_tensor(value: object) -> bool:
    """Return whether a value is one of PyTorch's tensors."""
    return isinstance(value, getattr(sys.modules.get("torch"), "Tensor", ()))


def to_numpy(tensor: Any) -> Array:
    """Return a tensor as a numpy array, without a copy if it is on the CPU."""
    name = str(tensor.dtype).removeprefix("torch.")
    if not name.startswith(_NOT_IN_NUMPY):
        return tensor.numpy(force=True)
    bits = getattr(sys.modules["torch"], f"int{8 * tensor.element_size()}")
    return tensor.detach().view(bits).numpy(force=True).view(getattr(import_module("ml_dtypes"), name))


def tensor_copy(array: Array) -> Any:
    """Return a copy in PyTorch's own memory, whose alignment decides the order in which its kernels add."""
    torch = import_module("torch")
    array = np.asarray(array, order="C")
    if not array.dtype.name.startswith(_NOT_IN_NUMPY):
        return torch.tensor(array)
    return torch.tensor(array.view(f"i{array.itemsize}")).view(getattr(torch, array.dtype.name))
