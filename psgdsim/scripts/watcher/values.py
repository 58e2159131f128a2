"""The numbers that the watcher reads from a script: its losses and metrics."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import torch
from torch.utils._python_dispatch import _disable_current_modes

from psgdsim.scripts.record import Number, as_number
from psgdsim.scripts.watcher.costs import tensors_in
from psgdsim.scripts.watcher.fake.tensors import is_fake
from psgdsim.scripts.watcher.patches import Wrapper, around


def local_part(tensor: torch.Tensor) -> torch.Tensor:
    """Return this rank's part of a DTensor, whose whole would need a collective."""
    return getattr(tensor, "_local_tensor", tensor)


def number_of(value: Any) -> float:
    """Return a number or the element of a tensor, unseen by the watcher."""
    if isinstance(value, str | bytes):
        raise TypeError("text")
    if not isinstance(value, torch.Tensor):
        return float(value.item() if hasattr(value, "item") else value)
    with _disable_current_modes():
        return float(local_part(value).detach())


class Losses:
    """The scalars that `backward` was called on since an optimizer's last step."""

    def __init__(self) -> None:
        self._kept: list[torch.Tensor | float] = []
        self._is_averaged = False
        self._scaler: Any = None
        around(torch.amp.GradScaler, "scale")(self._scale)

    @property
    def has_any(self) -> bool:
        """Whether any loss is pending."""
        return bool(self._kept)

    def _scale(self, original: Wrapper, scaler: Any, *args: Any, **kwargs: Any) -> Any:
        self._scaler = scaler
        return original(scaler, *args, **kwargs)

    def add(self, tensors: Any, slopes: Any, *, is_averaged: bool) -> None:
        """Keep the losses among the arguments of `backward`; they are read later, so that a GPU need not wait.

        Args:
            tensors: the values that are differentiated.
            slopes: their own gradients, which a loss does not need.
            is_averaged: whether the step divides the gradients by their number, as PyTorch's pipelines do.
        """
        if tensors_in([slopes], []):
            return
        scale = getattr(self._scaler, "_scale", None)
        self._scaler = None
        self._is_averaged = is_averaged
        with _disable_current_modes(), torch.no_grad():
            for loss in map(local_part, tensors_in([tensors], [])):
                if loss.numel() == 1 and is_fake(loss):  # only the fact that this rank has a loss is of use
                    self._kept.append(float("nan"))
                elif loss.numel() == 1:
                    self._kept.append(loss.detach() / (1.0 if scale is None else scale))

    def put_back(self, taken: Iterable[Number | None]) -> None:
        """Restore losses that `pop_total` has returned."""
        self._kept += [float(loss) for loss in taken if loss is not None]

    def take(self) -> Number | None:
        """Return the loss whose gradient the optimizer has used, and forget it; None if there is none."""
        numbers = [number_of(loss) for loss in self._kept]
        self._kept = []
        if not numbers:
            return None
        return as_number(sum(numbers) / (len(numbers) if self._is_averaged else 1))
