"""The losses and metrics that the watcher reads from a script."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import torch
from torch.utils._python_dispatch import _disable_current_modes

from psgdsim.scripts.record import JsonNumber, to_json_number
from psgdsim.scripts.watcher.costs import collect_tensors
from psgdsim.scripts.watcher.fake.tensors import is_fake
from psgdsim.scripts.watcher.patches import Wrapper, wrap_function


def local_part(tensor: torch.Tensor) -> torch.Tensor:
    """Return this rank's part of a DTensor, whose whole would need a collective."""
    return getattr(tensor, "_local_tensor", tensor)


def to_float(value: Any) -> float:
    """Return a number or the element of a tensor, unseen by the watcher."""
    if isinstance(value, str | bytes):
        raise TypeError("text")
    if not isinstance(value, torch.Tensor):
        return float(value.item() if hasattr(value, "item") else value)
    with _disable_current_modes():
        return float(local_part(value).detach())


class LossTracker:
    """The scalars that `backward` was called on since an optimizer's last step."""

    def __init__(self) -> None:
        self._losses: list[torch.Tensor | float] = []
        self._is_averaged = False
        self._scaler: Any = None
        wrap_function(torch.amp.GradScaler, "scale")(self._patched_scale)

    @property
    def has_any(self) -> bool:
        """Whether any loss is pending."""
        return bool(self._losses)

    def _patched_scale(self, original: Wrapper, scaler: Any, *args: Any, **kwargs: Any) -> Any:
        self._scaler = scaler
        return original(scaler, *args, **kwargs)

    def add(self, tensors: Any, grad_outputs: Any, *, is_averaged: bool) -> None:
        """Keep the losses among the arguments of `backward`; reading is deferred, so that a GPU need not wait.

        Args:
            tensors: the values that are differentiated.
            grad_outputs: the gradients with respect to `tensors`, which a loss does not need.
            is_averaged: whether the step divides the gradients by the number of losses, as PyTorch's pipelines do.
        """
        if collect_tensors([grad_outputs], []):
            return
        scale = getattr(self._scaler, "_scale", None)
        self._scaler = None
        self._is_averaged = is_averaged
        with _disable_current_modes(), torch.no_grad():
            for loss in map(local_part, collect_tensors([tensors], [])):
                if loss.numel() == 1 and is_fake(loss):  # only the fact that this rank has a loss is of use
                    self._losses.append(float("nan"))
                elif loss.numel() == 1:
                    self._losses.append(loss.detach() / (1.0 if scale is None else scale))

    def put_back(self, totals: Iterable[JsonNumber | None]) -> None:
        """Restore losses that `pop_total` has returned."""
        self._losses += [float(loss) for loss in totals if loss is not None]

    def pop_total(self) -> JsonNumber | None:
        """Return and clear the loss whose gradient the optimizer has used; None if there is no loss."""
        numbers = [to_float(loss) for loss in self._losses]
        self._losses = []
        if not numbers:
            return None
        return to_json_number(sum(numbers) / (len(numbers) if self._is_averaged else 1))
