"""Keep PyTorch from choosing an accelerator on which the ranks cannot work.

Where a script names no back end or no mesh, PyTorch takes the accelerator that it was built for. pip's usual build for
Linux names CUDA even without a GPU. The macOS build names MPS, which has no collectives.
"""

from __future__ import annotations

from typing import Any

import torch

from psgdsim.base.libraries import torch_versions


def hide_all() -> None:
    """Make PyTorch answer like a CPU build; unlike CUDA, MPS cannot be hidden by an environment variable."""
    _default_to_cpu()
    _stub_core_function("_mps_is_available", False)
    _stub_core_function("_xpu_getDeviceCount", 0)
    torch.backends.mps.is_available.cache_clear()


def hide_unusable() -> None:
    """Make the CPU the default unless there is an accelerator with collectives; a script may still name MPS."""
    if not torch.accelerator.is_available() or torch.accelerator.current_accelerator().type == "mps":
        _default_to_cpu()


def _default_to_cpu() -> None:
    cpu = torch.device("cpu")
    _stub_core_function("_get_accelerator", cpu)
    _stub_core_function("_accelerator_getAccelerator", cpu if torch_versions.is_before((2, 7)) else None)
    _stub_core_function("_accelerator_deviceCount", 0)


def _stub_core_function(name: str, value: Any) -> None:
    """Replace a function of PyTorch's core, if in this build; modules import the public functions by name."""
    if hasattr(torch._C, name):
        setattr(torch._C, name, lambda *_, **__: value)
