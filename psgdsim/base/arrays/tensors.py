"""Recognize tensors without importing PyTorch, and convert to and from numpy arrays bit for bit."""

from __future__ import annotations

import sys
from importlib import import_module
from typing import Any, Final

from psgdsim.base.lazy import np
from psgdsim.base.types import Array

_NOT_IN_NUMPY: Final = ("bfloat", "float8")
"""The dtypes that come from ml_dtypes, which PyTorch does not convert."""


def is_instance_lazy(value: object, module: str, *class_names: str) -> bool:
    """Return whether a value is an instance of a module's named classes, without importing the module."""
    imported = sys.modules.get(module)
    return imported is not None and isinstance(value, tuple(getattr(imported, name) for name in class_names))


def is_tensor(value: object) -> bool:
    """Return whether a value is one of PyTorch's tensors."""
    return isinstance(value, getattr(sys.modules.get("torch"), "Tensor", ()))


def to_numpy(tensor: Any) -> Array:
    """Return a tensor as a numpy array; a CPU tensor is not copied."""
    name = str(tensor.dtype).removeprefix("torch.")
    if not name.startswith(_NOT_IN_NUMPY):
        return tensor.numpy(force=True)
    bits = getattr(sys.modules["torch"], f"int{8 * tensor.element_size()}")
    return tensor.detach().view(bits).numpy(force=True).view(getattr(import_module("ml_dtypes"), name))


def tensor_copy(array: Array) -> Any:
    """Return a copy in memory that PyTorch allocates; alignment decides the kernels' order of addition."""
    torch = import_module("torch")
    array = np.asarray(array, order="C")
    if not array.dtype.name.startswith(_NOT_IN_NUMPY):
        return torch.tensor(array)
    return torch.tensor(array.view(f"i{array.itemsize}")).view(getattr(torch, array.dtype.name))
