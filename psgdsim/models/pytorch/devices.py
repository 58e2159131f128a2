"""PyTorch's device, threads and random numbers, all independent of jax's device."""

from __future__ import annotations

import contextlib
import copy
import os
from collections.abc import Iterator, Mapping, MutableMapping
from typing import Any

from psgdsim.models.host import is_only_checking
from psgdsim.models.pytorch.tensors import torch


def num_threads() -> int:
    """Return PyTorch's thread count, which affects rounding and so ignores the process's share of cores."""
    requested = os.environ.get("OMP_NUM_THREADS", "")
    return max(1, int(requested)) if requested.isdecimal() else 1


def usable_accelerator() -> Any:
    """Return the accelerator that PyTorch can use; None if there is none, or if the model is only checked."""
    if is_only_checking():  # even the question starts the GPU's driver
        return None
    return torch.accelerator.current_accelerator() if torch.accelerator.is_available() else None


def choose_device(requested: Any, module: Any) -> Any:
    """Return the device that was asked for, or else the accelerator that a module is on, or else the best one.

    A model that is only checked gets the CPU.

    Raises:
        ValueError: PyTorch cannot use that device.
    """
    if is_only_checking():
        _check_name(requested)
        return torch.device("cpu")
    if requested is None:
        used = (param.device for param in module.parameters() if param.device.type not in ("cpu", "meta"))
        return next(used, None) or _default_device()
    try:
        torch.empty(0, device=requested)
    except Exception as error:  # each backend has its own
        available = ", ".join(repr(str(device)) for device in ("cpu", usable_accelerator()) if device)
        reason = str(error).partition("\n")[0].partition(". ")[0]
        raise ValueError(f"device: PyTorch cannot use {requested!r} ({reason}); it has {available}") from None
    return torch.device(requested)


def _default_device() -> Any:
    """Return the accelerator, but the CPU on a Mac: MPS lacks float64 and some ops, and is unused by jax."""
    device = usable_accelerator()
    return torch.device("cpu") if device is None or device.type == "mps" else device


def _check_name(requested: Any) -> None:
    """Raise `ValueError` for a device that no machine has."""
    if requested is None or isinstance(requested, int):  # a number needs an accelerator to become a device
        return
    try:
        torch.device(requested)
    except (RuntimeError, TypeError):
        raise ValueError(f"device: expected one of PyTorch, such as 'cpu' or 'cuda:1'; got {requested!r}") from None


def device_name(device: Any) -> str:
    """Return a device's name for the user, such as `cuda (NVIDIA A100)`."""
    describe = getattr(getattr(torch, device.type, None), "get_device_name", None)
    return str(device) if describe is None else f"{device} ({describe(device)})"


def move_to_device(batch: Any, device: Any) -> Any:
    """Return a batch with all tensors, and other objects with a `to` method, moved to a device."""
    if callable(getattr(batch, "to", None)):
        return batch.to(device)
    if isinstance(batch, Mapping):
        result = copy.copy(batch) if isinstance(batch, MutableMapping) else {}
        result.update({key: move_to_device(item, device) for key, item in batch.items()})
        return result
    if isinstance(batch, list | tuple):
        return getattr(batch, "_make", type(batch))([move_to_device(item, device) for item in batch])
    return batch


@contextlib.contextmanager
def torch_scope(seed: int, device: Any = None) -> Iterator[None]:
    """Give a block exclusive use of PyTorch, with the same random numbers and settings in every thread and process."""
    from psgdsim.base.randomness.global_rng import seeded

    kind = "cpu" if device is None else device.type
    with seeded(seed), contextlib.ExitStack() as stack:
        stack.callback(torch.set_num_threads, torch.get_num_threads())
        torch.set_num_threads(num_threads())
        if kind != "meta" and torch.is_autocast_enabled(kind):  # it would reach only the thread that started the run
            stack.enter_context(torch.autocast(kind, enabled=False))
        if kind in _autocast_dtypes:
            stack.callback(torch.set_autocast_dtype, kind, torch.get_autocast_dtype(kind))
            torch.set_autocast_dtype(kind, _autocast_dtypes[kind])
        torch.clear_autocast_cache()  # it has the parameters of the previous call
        if kind not in ("cpu", "meta"):
            _make_repeatable(device, seed, stack)
        yield


_autocast_dtypes: dict[str, Any] = {}


def keep_autocast_dtypes() -> None:
    """Let every `torch_scope` have this thread's default dtypes of autocast, which PyTorch keeps for each thread."""
    _autocast_dtypes.update({kind: torch.get_autocast_dtype(kind) for kind in ("cpu", "cuda")})


def reseed(seed: int, device: Any) -> None:
    """Within `torch_scope`, draw from here on as a new block with this seed would."""
    from psgdsim.base.randomness.global_rng import seed_all

    seed_all(seed)
    torch.clear_autocast_cache()
    if device.type not in ("cpu", "meta"):
        torch.get_device_module(device.type).manual_seed(seed)


def _make_repeatable(device: Any, seed: int, stack: contextlib.ExitStack) -> None:
    """Seed an accelerator and fix cuDNN's choice of kernels, until the stack is closed."""
    backend, cudnn = torch.get_device_module(device.type), torch.backends.cudnn
    if device.index is not None and hasattr(backend, "device"):
        stack.enter_context(backend.device(device))
    stack.callback(backend.set_rng_state, backend.get_rng_state(device), device)
    backend.manual_seed(seed)
    for name, value in (("deterministic", True), ("benchmark", False)):
        stack.callback(setattr, cudnn, name, getattr(cudnn, name))
        setattr(cudnn, name, value)
