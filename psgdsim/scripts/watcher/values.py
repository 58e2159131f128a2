"""The losses and metrics that the watcher reads from a script.

A step's loss is without `GradScaler`'s factor. For PyTorch's pipelines it is the mean over the micro-batches.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import torch
from torch.utils._python_dispatch import _disable_current_modes

from psgdsim.scripts.record import JsonNumber, to_json_number
from psgdsim.scripts.watcher.fake.tensors import is_fake
from psgdsim.scripts.watcher.tensors import collect_tensors, local_part


def to_float(value: Any) -> float:
    """Return a number or the element of a tensor, unseen by the watcher."""
    if isinstance(value, str | bytes):
        raise TypeError("text")
    if not isinstance(value, torch.Tensor):
        return float(value.item() if hasattr(value, "item") else value)
    with _disable_current_modes():
        return float(local_part(value).detach())


class LossTracker:
    """The scalars that `backward` was called on since an optimizer's last step.

    Attributes:
        next_scale: the factor in the next loss that only keeps float16 gradients in range.
    """

    def __init__(self) -> None:
        self._losses: list[torch.Tensor | float] = []
        self._is_averaged = False
        self.next_scale: torch.Tensor | None = None

    @property
    def has_any(self) -> bool:
        """Whether any loss is pending."""
        return bool(self._losses)

    def add(self, tensors: Any, grad_outputs: Any, *, is_averaged: bool) -> None:
        """Keep the losses among the arguments of `backward`; reading is deferred, so that a GPU need not wait.

        Args:
            tensors: the values that are differentiated.
            grad_outputs: the gradients with respect to `tensors`, which a loss does not need.
            is_averaged: whether the step divides the gradients by the number of losses, as PyTorch's pipelines do.
        """
        if collect_tensors([grad_outputs], []):
            return
        scale, self.next_scale = self.next_scale, None
        self._is_averaged = is_averaged
        with _disable_current_modes(), torch.no_grad():
            for loss in map(local_part, collect_tensors([tensors], [])):
                if loss.numel() == 1 and is_fake(loss):  # only the fact that this rank has a loss is of use
                    self._losses.append(float("nan"))
                elif loss.numel() == 1:
                    self._losses.append(loss.detach() / (1.0 if scale is None else scale))

    def replace_last(self, loss: Any) -> None:
        """Put a loss in the place of the one that `backward` has just got, which was scaled."""
        if self._losses and isinstance(loss, torch.Tensor):
            self._losses.pop()
            self.add(loss, None, is_averaged=self._is_averaged)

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
