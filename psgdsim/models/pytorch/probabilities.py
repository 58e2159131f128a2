"""Classifiers that end in a sigmoid or a softmax, whose outputs the built-in losses and metrics need as logits."""

from __future__ import annotations

import re
from typing import Final

from psgdsim.models.pytorch.tensors import Tensor, torch

_RESHAPES: Final = re.compile(r"(View|UnsafeView|Reshape|ReshapeAlias|Squeeze|Unsqueeze|Select|Clone|ToCopy)Backward\d")
"""The steps of autograd that leave the values as they are."""


def are_probabilities(outputs: Tensor) -> bool:
    """Return whether outputs with a gradient come from a sigmoid, or if a sample has several, from their softmax."""
    step = outputs.grad_fn
    while step is not None and _RESHAPES.fullmatch(step.name()):
        step = step.next_functions[0][0]
    if step is None:
        return False
    if outputs.shape[-1] == 1:
        return bool(step.name().startswith("SigmoidBackward"))
    sums = outputs.detach().sum(-1)
    return bool(step.name().startswith("SoftmaxBackward") and torch.allclose(sums, torch.ones_like(sums), atol=0.02))


def to_logits(probabilities: Tensor) -> Tensor:
    """Undo a sigmoid or a softmax; like `BCELoss`, this keeps the logarithm of 0 finite."""
    tiny = torch.finfo(probabilities.dtype).tiny
    logits = probabilities.clamp(min=tiny).log()
    if probabilities.shape[-1] == 1:
        return logits - (1 - probabilities).clamp(min=tiny).log()
    return logits
