"""Classifiers that end in a sigmoid or a softmax, whose outputs the built-in losses and metrics need as logits."""

from __future__ import annotations

import re
from typing import Final

from psgdsim.models.pytorch.tensors import Tensor, torch

_RESHAPES: Final = re.compile(r"((Unsafe)?View|Reshape(Alias)?|(Uns|S)queeze|Select|Slice|Clone|ToCopy)Backward\d")
"""The steps of autograd that leave the values as they are."""

_SUM_TOLERANCE: Final = 0.02
"""A softmax in bfloat16 adds up to 1 only roughly."""

_FLOAT32_SUM_ERROR: Final = 2e-6


def _last_step(outputs: Tensor) -> str:
    """Return autograd's name of the step that computed the outputs; empty if they have no gradient."""
    step = outputs.grad_fn
    while step is not None and _RESHAPES.fullmatch(step.name()):
        step = step.next_functions[0][0]
    return "" if step is None else str(step.name())


def ends_in_sigmoid(outputs: Tensor) -> bool:
    """Return whether outputs with a gradient come from a sigmoid."""
    return _last_step(outputs).startswith("SigmoidBackward")


def are_probabilities(outputs: Tensor) -> bool:
    """Return whether outputs with a gradient come from a sigmoid, or from a softmax over each sample's classes."""
    if not _last_step(outputs).startswith("SoftmaxBackward"):
        return ends_in_sigmoid(outputs)
    if outputs.shape[-1] == 1:  # as in `softmax(x)[:, 1]`
        return True
    sums = outputs.detach().sum(-1)
    return bool(torch.allclose(sums, torch.ones_like(sums), atol=_SUM_TOLERANCE))


def logits_of(outputs: Tensor) -> Tensor:
    """Return a batch's logits for several classes; outputs that are distributions become their logarithms."""
    # Only rounding is allowed for, because the logits of a small batch often add up to about 1 by chance.
    tolerance = max(torch.finfo(outputs.dtype).eps, _FLOAT32_SUM_ERROR)
    are_distributions = (outputs >= 0).all() & ((outputs.float().sum(-1) - 1).abs() < tolerance).all()
    return torch.where(are_distributions, to_logits(outputs), outputs)


def to_logits(probabilities: Tensor) -> Tensor:
    """Return logits for probabilities; like `BCELoss`, this keeps the logarithm of 0 finite.

    The cross-entropy then divides the sigmoids of several classes by their sum.
    """
    tiny = torch.finfo(probabilities.dtype).tiny
    logits = probabilities.clamp(min=tiny).log()
    if probabilities.shape[-1] == 1:
        return logits - (1 - probabilities).clamp(min=tiny).log()
    return logits
