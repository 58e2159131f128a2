"""Build a PyTorch model on the CPU in a check-only process, whatever device the user's code names."""

from __future__ import annotations

import functools
import re
from collections.abc import Callable
from contextlib import AbstractContextManager
from dataclasses import replace
from typing import Any, Final

from psgdsim.models.base import Model
from psgdsim.models.host import only_checking
from psgdsim.models.pytorch import devices
from psgdsim.models.pytorch.tensors import torch

_GPU_ERROR: Final = re.compile(r"cuda|gpu|nvidia|triton", re.IGNORECASE)


def build_on_cpu_if_possible(build: Callable[[], Model]) -> Model:
    """Build a model on the CPU; if that fails, as with kernels that only a GPU has, on this machine's accelerator.

    Raises:
        ValueError: the model fails on both, or there is no accelerator.
    """
    try:
        with redirect_to_cpu():
            return build()
    except ValueError as error:
        reason = str(error)
        with only_checking(is_on=False):
            has_accelerator = devices.usable_accelerator() is not None
        if not has_accelerator and _GPU_ERROR.search(reason):
            advice = "this process checks the model on the CPU; if the model cannot run there, start it beside a GPU"
            raise ValueError(f"{reason}; {advice}") from error.__cause__
        if not has_accelerator:
            raise
    with only_checking(is_on=False):
        model = build()
    warning = f"this process holds it on an accelerator only to check it, because it fails on the CPU: {reason}"
    return replace(model, setup=replace(model.setup, warnings=(*model.setup.warnings, warning)))


def redirect_to_cpu() -> AbstractContextManager[Any]:
    """Within a block of this thread, keep on the CPU each tensor that is meant for an accelerator."""
    return _mode_class()()  # type: ignore[no-any-return]


def _redirect_device(device: Any) -> Any:
    """Return the CPU for an argument that names an accelerator, and any other argument unchanged."""
    if type(device) is int:
        return "cpu"
    if isinstance(device, str | torch.device) and torch.device(device).type not in ("cpu", "meta"):
        return "cpu"
    return device


@functools.cache
def _mode_class() -> Any:
    moves = torch.Tensor.to, torch._C._nn._parse_to  # noqa: SLF001 (`Module.to` reads its arguments with it)
    copies = torch.Tensor.cuda, torch.Tensor.pin_memory

    class OnCpu(torch.overrides.TorchFunctionMode):  # type: ignore[misc]
        def __torch_function__(self, function: Any, _types: Any, args: Any = (), kwargs: Any = None) -> Any:
            if function in copies:
                return args[0]
            if function in moves:
                args = [_redirect_device(arg) for arg in args]
            keywords = dict(kwargs or {})
            if "device" in keywords:
                keywords["device"] = _redirect_device(keywords["device"])
            keywords.pop("pin_memory", None)
            return function(*args, **keywords)

    return OnCpu
