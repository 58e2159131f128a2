"""The built-in losses in PyTorch, for modules without a user-defined loss."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from psgdsim.base.errors import format_value
from psgdsim.base.lazy import jax
from psgdsim.base.types import Array
from psgdsim.models import layers
from psgdsim.models.pytorch.probabilities import ends_in_sigmoid, logits_of
from psgdsim.models.pytorch.tensors import Tensor, Tensors, torch

IGNORE_INDEX: Final = -100
"""The target that PyTorch's cross-entropy leaves out."""


def binary_loss(outputs: Array, targets: Array) -> Any:
    """Return the cross-entropy of each sample, given one logit and a target of 0 or 1."""
    return jax.nn.softplus(outputs[:, 0] * (1 - 2 * targets.reshape(-1)))


def has_right_sign(outputs: Array, targets: Array) -> Any:
    """Return for each sample whether the logit's sign matches the target."""
    return (outputs[:, 0] > 0) == (targets.reshape(-1) == 1)


def _cross_entropy(outputs: Tensor, targets: Tensor) -> Tensor:
    return torch.nn.functional.cross_entropy(outputs.flatten(0, -2), targets.flatten().long())


def _binary_cross_entropy(outputs: Tensor, targets: Tensor) -> Tensor:
    return torch.nn.functional.binary_cross_entropy_with_logits(outputs.flatten(), targets.flatten().to(outputs.dtype))


def _half_squared_error(outputs: Tensor, targets: Tensor) -> Tensor:
    return 0.5 * (outputs - targets.reshape(outputs.shape)).square().sum(-1).mean()


TORCH_MEAN_LOSSES: Final[dict[Any, Callable[[Tensor, Tensor], Tensor]]] = {
    layers.cross_entropy: _cross_entropy,
    layers.token_loss: _cross_entropy,
    binary_loss: _binary_cross_entropy,
    layers.half_squared_error: _half_squared_error,
}
"""The means of jax's losses in PyTorch. Any other loss is computed in jax, at the price of a second forward pass."""


def make_pair_loss(predict: str) -> Callable[[Any, Any], Tensors]:
    """Return the loss of a `predict` for batches that a `collate_fn` makes."""

    def loss(module: Any, batch: Any) -> Tensors:
        if not (isinstance(batch, tuple | list) and len(batch) == 2 and isinstance(batch[1], torch.Tensor)):
            raise ValueError(
                f"expected batches (inputs, targets) from collate_fn; got {format_value(batch)}; give loss="
            )
        result, targets = module(batch[0]), batch[1]
        outputs = getattr(result, "logits", result)
        if isinstance(outputs, torch.Tensor) and predict == "number" and outputs.numel() == targets.numel():
            return {"loss": _half_squared_error(outputs.reshape(len(targets), -1), targets)}
        are_logits = isinstance(outputs, torch.Tensor) and outputs.shape[:-1] == targets.shape and outputs.shape[-1] > 1
        if predict == "number" or not are_logits or targets.is_floating_point():
            raise ValueError(
                f"the outputs and targets do not fit predict={predict!r}; give from_torch another predict=, or a loss="
            )
        if predict == "class":
            if ends_in_sigmoid(outputs):  # an evaluation has no gradient, and so could not tell them from logits
                raise ValueError(
                    "expected logits or a softmax with collate_fn; got sigmoids: remove them, or give loss="
                )
            outputs = logits_of(outputs)
        is_correct = (outputs.argmax(-1) == targets)[targets != IGNORE_INDEX]
        return {"loss": _cross_entropy(outputs, targets), "accuracy": is_correct.float().mean()}

    return loss
